"""Re-export the architecture-specific definitions for the host's CPU.

Both `x86_64.py` and `aarch64.py` define these names, and `x86_64.py` documents them.
"""

from typing import TYPE_CHECKING, Final, TypeAlias

from simharness.processes.containment import confinement
from simharness.processes.tracer.abi import aarch64, x86_64

IS_ARM: Final = confinement.ARCHITECTURE == aarch64.ARCHITECTURE
# A type checker needs one fixed module to resolve the aliases below.
if TYPE_CHECKING:
    from simharness.processes.tracer.abi import x86_64 as _host
else:
    _host = aarch64 if IS_ARM else x86_64

ARCHITECTURE: Final = _host.ARCHITECTURE
CALL_NUMBERS: Final = _host.CALL_NUMBERS
CALL_NAMES: Final = {number: name for name, number in CALL_NUMBERS.items()}

Registers: Final = _host.Registers
NUMBER: Final = _host.NUMBER
ARGUMENTS: Final = _host.ARGUMENTS
RESULT: Final = _host.RESULT
NEXT_NUMBER: Final = _host.NEXT_NUMBER
NEXT_ARGUMENTS: Final = _host.NEXT_ARGUMENTS
INSTRUCTION: Final = _host.INSTRUCTION
STACK: Final = _host.STACK
CLONE_PARENT_TID: Final = _host.CLONE_PARENT_TID
CLONE_CHILD_TID: Final = _host.CLONE_CHILD_TID
EXTENDED_STATE: Final[tuple[int, ...]] = _host.EXTENDED_STATE

SYSCALL: Final = _host.SYSCALL
MAX_INSTRUCTION_BYTES: Final = _host.MAX_INSTRUCTION_BYTES
can_step = _host.can_step
comparable = _host.comparable
SCRATCH_ADDRESS: Final = _host.SCRATCH_ADDRESS
O_LARGEFILE: Final = _host.O_LARGEFILE

Stat: TypeAlias = _host.Stat
SemidDs: TypeAlias = _host.SemidDs
EpollEvent: TypeAlias = _host.EpollEvent
