"""What the test, the consistency check and a service's command server agree on.

A *command* is a program that a service runs on demand, such as a cron job. `world.run` starts one with an HTTP
request to the *command server* in the service's peer, so a check can race, hold, crash and retry it like any request.
"""

from typing import Final

# Below the ephemeral ports, and not the default of a well-known server.
COMMAND_PORT: Final = 29170


def command_name(request: bytes) -> str:
    """Return the name of the command that an HTTP request to `COMMAND_PORT` runs."""
    _method, path, _rest = request.split(b" ", 2)
    return path.decode("latin-1").removeprefix("/")
