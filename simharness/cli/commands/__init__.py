"""One module for each command. `check_command.py` is a short example."""
