"""The command line, `simharness`.

Start with `main.py`, which parses the arguments and turns errors into exit codes. Each command has a module in
`commands/`.
"""
