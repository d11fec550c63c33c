"""The headers of the system are the oracle for each number and layout of `abi/`. A C compiler checks them as static assertions."""

import ctypes
import errno
import importlib
import pkgutil
import subprocess
from collections.abc import Iterable, Iterator
from types import ModuleType, SimpleNamespace

import pytest

from simharness.processes.containment.call_numbers import numbers_on
from simharness.processes.tracer import (
    abi,
    dispatcher,  # noqa: F401  # `dispatcher` registers the handlers
)
from simharness.processes.tracer.abi import aarch64, c_types, native, socket_names, x86_64
from simharness.processes.tracer.abi.c_types import INT, Struct
from simharness.processes.tracer.abi.socket import IoVec
from simharness.processes.tracer.calls.handler import HANDLERS
from simharness.processes.tracer.calls.table import CALLS, Runner
from tests.processes.executable.support import needs

OTHER = "x86_64" if native.IS_ARM else "aarch64"
MODULES = sorted({module.name for module in pkgutil.iter_modules(abi.__path__)} - {"c_types", "errno", "native", OTHER})
"""No installed header has the errors that restart a call. `.ci/arm64` checks the module of the other processor."""
C_NAMES = {
    "LINUX_CAPABILITY_VERSION_3": "_LINUX_CAPABILITY_VERSION_3",
    "LINUX_CAPABILITY_U32S_3": "_LINUX_CAPABILITY_U32S_3",
    "NEW_UTS_LEN": "__NEW_UTS_LEN",
    "WALL": "__WALL",
    "WCLONE": "__WCLONE",
    "WNOTHREAD": "__WNOTHREAD",
}
"""In Python, an underscore would make these private."""
IN_NO_HEADER = {
    *("SOCK_TYPE_MASK", "ST_VALID"),
    *("NUMBER", "RESULT", "INSTRUCTION", "STACK", "NEXT_NUMBER", "FIRST_ARGUMENT"),
    *("STOP_DIRECTION", "ZERO_REGISTER", "READ_FREQUENCY"),
    *("CLONE_PARENT_TID", "CLONE_CHILD_TID", "SCRATCH_ADDRESS"),
    *("_FEATURES_IN_USE_AT", "_TILE_DATA", "MAX_INSTRUCTION_BYTES"),
}
"""Names inside the kernel, and our own."""
RECENT = {"PR_SET_VMA", "SO_NETNS_COOKIE", "SO_PASSPIDFD", "SO_PEERPIDFD"}
"""The headers of Linux 5.6 lack these."""
FIRST_RECENT_CALL = 436
GENERIC_OPTIONS = ("RENAMEAT", "NEW_STAT", "SET_GET_RLIMIT", "SYS_CLONE3", "MEMFD_SECRET")
"""ARM64 has the generic table of calls, with these options."""


def mismatches(headers: Iterable[str], lines: Iterable[str], *options: str) -> str:
    """Return the compiler's errors for these lines of C."""
    source = "\n".join([*[f"#include <{header}>" for header in ("stddef.h", *headers)], *lines, ""])
    command = ["cc", "-fsyntax-only", "-w", "-D_GNU_SOURCE", *options, "-x", "c", "-"]
    return subprocess.run(command, input=source, capture_output=True, text=True, check=False).stderr


def equal(expression: str, value: int) -> str:
    return f'_Static_assert(({expression}) == {value}, "{expression} is not {value}");'


def if_defined(name: str, value: int) -> str:
    return f"#ifdef {name}\n{equal(name, value)}\n#endif"


def assertions(module: ModuleType) -> Iterator[str]:
    for name, value in vars(module).items():
        if isinstance(value, int) and name not in IN_NO_HEADER:
            yield (if_defined if name in RECENT else equal)(C_NAMES.get(name, name), value)
        elif isinstance(value, type) and issubclass(value, Struct) and value.__module__ == module.__name__:
            yield equal(f"sizeof({value.C_TYPE})", value.SIZE)
            for field, kind in value._fields_:  # type: ignore[attr-defined]
                if not field.startswith("_"):
                    yield equal(f"offsetof({value.C_TYPE}, {value.C_PREFIX}{field})", value.offset(field))
                    yield equal(f"sizeof((({value.C_TYPE} *) 0)->{value.C_PREFIX}{field})", ctypes.sizeof(kind))


@pytest.fixture(scope="module")
def _kernel_headers() -> None:
    if mismatches(["linux/version.h"], []):
        pytest.skip("needs the headers of Linux and of the C library")


@needs("cc")
@pytest.mark.usefixtures("_kernel_headers")
class TestHeaders:
    @pytest.mark.parametrize("name", MODULES)
    def test_constants_and_structs(self, name: str) -> None:
        module = importlib.import_module(f"{abi.__name__}.{name}")
        assert mismatches(module.HEADERS, assertions(module)) == ""

    def test_the_names_for_refused_socket_calls(self) -> None:
        """Older headers lack some of the names."""
        tables = [socket_names.FAMILY_NAMES, socket_names.IP_PROTOCOL_NAMES, socket_names.NETLINK_FAMILY_NAMES]
        tables += socket_names.OPTION_NAMES_BY_LEVEL.values()
        lines = [if_defined(name, number) for table in tables for number, name in table.items()]
        assert mismatches(socket_names.HEADERS, lines) == ""

    def test_the_size_of_the_registers(self) -> None:
        count = aarch64.NUMBER if native.IS_ARM else len(x86_64.Registers())
        size = equal("sizeof(struct user_regs_struct)", count * c_types.LONG.size)
        assert mismatches(["sys/user.h"], [size]) == ""

    @pytest.mark.parametrize(
        ("architecture", "header"), [(native.ARCHITECTURE, "asm/unistd.h"), ("aarch64", "asm-generic/unistd.h")]
    )
    def test_the_numbers_of_calls(self, architecture: str, header: str) -> None:
        numbers = numbers_on(architecture)
        lines = [
            (equal if number < FIRST_RECENT_CALL else if_defined)(f"__NR_{name}", number)
            for name, number in numbers.items()
        ]
        lines += [if_defined(f"__NR_{name}", -1) for name in x86_64.CALL_NUMBERS if name not in numbers]
        assert mismatches([header], lines, *[f"-D__ARCH_WANT_{option}" for option in GENERIC_OPTIONS]) == ""

    def test_a_wrong_value_and_a_wrong_layout_are_seen(self) -> None:
        @c_types.c_struct("struct iovec", "iov_")
        class Swapped(Struct):
            len: c_types.ULong
            base: c_types.Pointer

        module = ModuleType(__name__)
        vars(module).update(MSG_PEEK=3, Swapped=Swapped)
        errors = mismatches(["sys/socket.h"], assertions(module))
        assert ("MSG_PEEK is not 3" in errors, "iov_len) is not 0" in errors) == (True, True)


def test_the_table_and_the_handlers_agree() -> None:
    """A handler without a row would be missing on the page. One whose row has no stop would never run."""
    handled = {handler.name for handler in HANDLERS.values()} - {"request"}
    assert handled == {name for name, call in CALLS.items() if call.runner is Runner.HANDLER} & set(native.CALL_NUMBERS)
    assert set(CALLS) <= set(x86_64.CALL_NUMBERS)


def test_a_value_across_the_end_of_a_mapping_is_a_bad_address() -> None:
    memory = SimpleNamespace(read=lambda _address, size: bytes(size - 1))
    for read in (INT.read, IoVec.read, lambda memory, address: IoVec.read_array(memory, address, 2)):
        with pytest.raises(OSError, match=rf"Errno {errno.EFAULT}\]"):
            read(memory, 1)
