"""The entry point of the parity stub."""

from typing import Final

from simharness.extension import Plugin

SYSTEM: Final = Plugin(kinds={"parity_stub": "simharness.systems.parity_stub.kind:KIND"})
