"""What the echo system adds to the harness."""

from typing import Final

from simharness.system import System

SYSTEM: Final = System(kinds={"echo": "simharness.systems.echo.kind:KIND"})
