"""What the parity stub adds to the harness."""

from typing import Final

from simharness.system import System

SYSTEM: Final = System(kinds={"parity_stub": "simharness.systems.parity_stub.kind:KIND"})
