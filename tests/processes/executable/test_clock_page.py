"""Clock reads without a stop. The oracle is the same program with a system call for each read."""

import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from simharness.processes.faults.delays import Stall
from simharness.processes.tracer import clock_page, vdso
from simharness.processes.tracer.abi.native import IS_ARM
from simharness.processes.tracer.dispatcher import CALL_NS, SLICE_CALLS
from simharness.processes.tracer.symbols import functions_of
from simharness.simulator.scenario.faults.peers import ClockOffset
from tests.documents import ROOT
from tests.processes.executable.support import needs, run
from tests.processes.executable.test_branches import branched
from tests.processes.running import MS, S

pytestmark = [pytest.mark.slow, needs("cc")]
Peers = Callable[..., dict[str, Any]]
YEAR = 365 * 86_400 * S


@pytest.fixture(scope="module")
def peers(tmp_path_factory: pytest.TempPathFactory) -> Peers:
    """Return a function that describes a peer with `clock_reads.c`."""
    program = tmp_path_factory.mktemp("clocks") / "clocks"
    subprocess.run(["cc", "-O2", "-pthread", "-o", program, ROOT / "tests/processes/apps/clock_reads.c"], check=True)
    common = {"files": {"clocks": str(program)}, "env": {"CLOCK_PAGE": str(clock_page.ADDRESS)}}
    return lambda *words, **config: {"a": {"command": ["./clocks", *words], **common, **config}}


def timed_lines(peers: dict[str, Any], **options: Any) -> list[tuple[int, str]]:
    ran = run(peers, **options)
    assert not ran.failures()
    return [(at_ns, event["text"]) for at_ns, _, event in ran.events if event["kind"] == "ProgramPrinted"]


@pytest.mark.parametrize("jump_ns", [0, -400 * MS, 250 * YEAR])
def test_each_clock_gives_the_time_of_the_system_call(peers: Peers, jump_ns: int) -> None:
    mutations = (ClockOffset(at_ns=500 * MS, peer="a", offset_ns=jump_ns),) if jump_ns else ()
    lines = timed_lines(peers("all", "vdso"), mutations=mutations)
    assert lines == timed_lines(peers("all", "call"), mutations=mutations)
    assert len(lines) == 3


@pytest.mark.parametrize("order", ["first", "drawn"])
@pytest.mark.parametrize("mutations", [(), (Stall(at_ns=5 * MS, peer="a", duration_ns=10 * MS, delay_ns=MS),)])
def test_busy_threads_advance_and_are_preempted_as_with_system_calls(peers: Peers, order: str, mutations: Any) -> None:
    lines = timed_lines(peers("busy", "vdso", thread_order=order), mutations=mutations)
    assert lines == timed_lines(peers("busy", "call", thread_order=order), mutations=mutations)
    assert len(lines) == 2


def test_a_snapshot_keeps_the_page(peers: Peers) -> None:
    ran, connection = branched(peers("busy", "vdso"), 10 * MS, 50 * MS)
    assert (connection.refusals, len(connection.snapshots)) == ([], 2)
    assert ran.digest == run(peers("busy", "vdso")).digest


def test_a_signal_handler_unwinds_through_a_read(peers: Peers) -> None:
    assert run(peers("unwind", "vdso")).printed() == ["unwound"]


@pytest.mark.nightly
def test_the_clock_does_not_go_back_after_a_spin(peers: Peers) -> None:
    assert run(peers("spin", "vdso")).printed() == ["0"]


if not IS_ARM:  # there, every read stops. A skip would fail under `--sim-no-skip`

    def test_a_guest_that_overwrites_its_page_deceives_only_itself(peers: Peers) -> None:
        """The fake time also proves that reads come from the page."""
        *lines, last = [text for _, text in timed_lines(peers("overwrite", "vdso"))]
        assert (len(lines), last) == (5, "done")
        for line in lines:
            fake_ns, passed_ns = map(int, line.split())
            assert fake_ns == 42
            assert CALL_NS <= passed_ns <= (SLICE_CALLS + 1) * CALL_NS

    @needs("objcopy")
    def test_the_machine_code_is_that_of_its_source(tmp_path: Path) -> None:
        compiled = tmp_path / "vdso.o"
        code = tmp_path / "vdso.bin"
        subprocess.run(["cc", "-c", "-o", compiled, Path(vdso.__file__).with_suffix(".s")], check=True)
        subprocess.run(["objcopy", "-O", "binary", "-j", ".text", compiled, code], check=True)
        assert code.read_bytes().hex() == vdso.CODE.hex()
        text_offset = compiled.read_bytes().index(vdso.CODE)
        functions = [function._replace(offset=function.offset - text_offset) for function in functions_of(compiled)]
        assert sorted(functions) == sorted(vdso.FUNCTIONS)


def elf_hash(name: str) -> int:
    """The function of the System V ABI, chapter 5."""
    value = 0
    for byte in name.encode():
        value = (value << 4) + byte
        value = (value ^ (value & 0xF000_0000) >> 24) & 0x0FFF_FFFF
    return value


def test_the_hashes_of_the_version_names() -> None:
    assert {name: elf_hash(name) for name in vdso._NAME_HASHES} == vdso._NAME_HASHES
