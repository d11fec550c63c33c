"""The entry point of the echo system."""

from typing import Final

from simharness.system import System

SYSTEM: Final = System(kinds={"echo": "simharness.systems.echo.kind:KIND"})
