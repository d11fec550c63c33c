"""Code that runs only inside the test peer: it sends requests and reads the state. Start with `block.py`.

Only guest code may import it. It judges nothing itself, and exchanges the messages of `script.py` with the engine's process.
"""
