"""The names that `x86_64.py` and `aarch64.py` both have, with the values for this machine."""

from typing import TYPE_CHECKING, Final, TypeAlias

from simharness.processes.containment import confinement
from simharness.processes.tracer.abi import aarch64, x86_64

IS_ARM: Final = confinement.ARCHITECTURE == aarch64.ARCHITECTURE
if TYPE_CHECKING:
    from simharness.processes.tracer.abi import x86_64 as _own
else:
    _own = aarch64 if IS_ARM else x86_64

ARCHITECTURE: Final = _own.ARCHITECTURE
CALL_NUMBERS: Final = _own.CALL_NUMBERS
CALL_NAMES: Final = {number: name for name, number in CALL_NUMBERS.items()}

Registers: Final = _own.Registers
NUMBER, ARGUMENTS, RESULT = _own.NUMBER, _own.ARGUMENTS, _own.RESULT
NEXT_NUMBER, NEXT_ARGUMENTS = _own.NEXT_NUMBER, _own.NEXT_ARGUMENTS
INSTRUCTION, STACK = _own.INSTRUCTION, _own.STACK
CLONE_PARENT_TID, CLONE_CHILD_TID = _own.CLONE_PARENT_TID, _own.CLONE_CHILD_TID
EXTENDED_STATE: Final[tuple[int, ...]] = _own.EXTENDED_STATE

SYSCALL: Final = _own.SYSCALL
MAX_INSTRUCTION_BYTES: Final = _own.MAX_INSTRUCTION_BYTES
can_step, comparable = _own.can_step, _own.comparable
SCRATCH_ADDRESS: Final = _own.SCRATCH_ADDRESS
O_LARGEFILE: Final = _own.O_LARGEFILE

Stat: TypeAlias = _own.Stat
SemidDs: TypeAlias = _own.SemidDs
EpollEvent: TypeAlias = _own.EpollEvent
