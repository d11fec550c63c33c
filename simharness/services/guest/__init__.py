"""Code that runs only inside the test peer. Start with `runner.py`, which calls the test function with a `World`.

Its clocks, threads and sockets are simulated, and it reaches the engine only through `peer_channel.py`.
Only guest code and the public names may import it. What the engine's process needs too belongs in `shared/`.
"""
