"""Code that runs inside a program's process and patches its threads, clock, files and network.

`bootstrap.py` installs the patches, and `program.py` runs the user's code on top of them.
Code that an executable needs too belongs in `processes/guest/`.
"""
