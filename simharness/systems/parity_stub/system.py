"""The entry point of the parity stub."""

from typing import Final

from simharness.system import System

SYSTEM: Final = System(kinds={"parity_stub": "simharness.systems.parity_stub.kind:KIND"})
