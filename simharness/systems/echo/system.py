"""The entry point of the echo system."""

from typing import Final

from simharness.extension import Plugin

SYSTEM: Final = Plugin(kinds={"echo": "simharness.systems.echo.kind:KIND"})
