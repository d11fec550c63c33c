"""Engine-side code that presents a real process as a host. Programs and executables share it.

Start with `process_host.py`.
"""
