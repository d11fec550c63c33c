"""A thread that spins without system calls gives way."""

import subprocess
import sys
import sysconfig
from collections.abc import Callable
from typing import Any

import pytest

from simharness.processes.tracer.abi.native import IS_ARM
from simharness.support.errors import EngineAbort
from tests.documents import ROOT
from tests.processes.executable.support import needs, python, run, shell
from tests.processes.executable.test_branches import branched
from tests.processes.running import Ran, S

pytestmark = [pytest.mark.slow, needs("cc")]
Peers = Callable[..., dict[str, Any]]
DELAY_US = 30_000
python_spin = pytest.mark.xfail(
    sys.version_info[:2] == (3, 13) and "-D_Py_TIER2" in sysconfig.get_config_var("PY_CORE_CFLAGS"),
    reason="if Python 3.13 is built with the JIT, even a disabled one, each loop decrements and reads a counter",
    raises=EngineAbort,
    strict=True,
)


@pytest.fixture(scope="module")
def peers(tmp_path_factory: pytest.TempPathFactory) -> Peers:
    """Return a function that describes a peer with `spins.c`."""
    program = tmp_path_factory.mktemp("spins") / "spins"
    subprocess.run(["cc", "-O2", "-pthread", "-o", program, ROOT / "tests/processes/apps/spins.c"], check=True)
    return lambda *words, **config: {"a": {"command": ["./spins", *words], "files": {"spins": str(program)}, **config}}


def numbers(ran: Ran) -> list[int]:
    """Return the microseconds that the loop has taken, and its two counters."""
    assert not ran.failures()
    (line,) = ran.printed()
    return [int(word) for word in line.split()]


@pytest.mark.parametrize("loop", ["flag", "process", "signal", "sum", *["lock"] * (not IS_ARM)])
def test_a_spin_ends_and_repeats(peers: Peers, loop: str) -> None:
    first, second = run(peers(loop)), run(peers(loop))
    assert DELAY_US <= numbers(first)[0] < (2 * DELAY_US if loop != "lock" else 10**6)
    assert first.digest == second.digest


if not IS_ARM:  # there, an increment loads its counter. A skip would fail under `--sim-no-skip`

    @pytest.mark.parametrize("order", ["first", "drawn"])
    def test_counters_do_not_depend_on_real_time(peers: Peers, order: str) -> None:
        first = run(peers("mutex", thread_order=order))
        busy = [subprocess.Popen([sys.executable, "-S", "-c", "while True: pass"]) for _ in range(2)]
        try:
            under_load = run(peers("mutex", thread_order=order))
        finally:
            for process in busy:
                process.kill()
                process.wait()
        _, once, twice = numbers(first)
        assert (twice, under_load.digest) == (2 * once, first.digest)

    def test_a_loop_that_ends_by_itself_is_neither_preempted_nor_changed(peers: Peers) -> None:
        microseconds, *counters = numbers(run(peers("finite")))
        assert (microseconds < 100, counters) == (True, [2**26, 2**26])

    def test_a_trial_value_raises_no_signal(peers: Peers) -> None:
        with pytest.raises(EngineAbort, match="has not waited for 3 s"):
            run(peers("division", turn_seconds=3))


if IS_ARM:

    def test_a_loop_with_an_exclusive_store_is_named(peers: Peers) -> None:
        """Under single steps the store always fails, and its retry would look like a spin."""
        with pytest.raises(EngineAbort, match=r"has not waited for 5 s .* thread 'waiter', in main \("):
            run(peers("exclusive", turn_seconds=5))


def test_a_snapshot_holds_a_spinning_thread(peers: Peers) -> None:
    ran, connection = branched(peers("flag", "long"), S)
    assert (connection.refusals, numbers(ran)[0] > 2 * 10**6) == ([], True)
    assert ran.digest == run(peers("flag", "long")).digest


@python_spin
def test_python_gives_up_its_lock_in_a_spin() -> None:
    code = "import threading\ndone = []\nthreading.Timer(0.03, done.append, [1]).start()\nwhile not done: pass\nprint('done')"
    first, second = (run({"a": python("-c", code)}) for _ in range(2))
    assert (first.printed(), first.digest) == (["done"], second.digest)


@pytest.mark.parametrize(("loop", "at_s"), [("alone", 0), ("forgotten", 59)])
def test_an_endless_spin_is_named(peers: Peers, loop: str, at_s: int) -> None:
    with pytest.raises(EngineAbort, match=r"spins forever: .* thread 'waiter', in wait_for_flag \(spins\+0x") as raised:
        run(peers(loop), seconds=100)
    assert (raised.value.rule, raised.value.at_ns // S) == ("program-does-not-wait", at_s)


@python_spin(raises=AssertionError)  # the run aborts, but with another message
def test_an_endless_spin_of_python_is_named_with_its_line() -> None:
    with pytest.raises(EngineAbort, match=r"spins forever: .* at <command>:2 in <module>"):
        run({"a": python("-c", "import os\nwhile True: pass")})


def test_the_end_of_a_run_shows_a_spin(peers: Peers) -> None:
    (event,) = run(peers("forgotten"), seconds=1).of("a", "ProgramWaiting")
    assert "spins in a spin" in event["places"]


def test_a_loop_that_reads_its_counter_is_named(peers: Peers) -> None:
    with pytest.raises(EngineAbort, match=r"has not waited for 2 s .* thread 'waiter', in count_in_register \("):
        run(peers("register", turn_seconds=2))


def test_an_endless_loop_during_our_own_imports_is_aborted() -> None:
    """These imports take no virtual time, and a user's module can shadow one of them."""
    shadow = "printf 'import time\nwhile True: time.monotonic()' > logging.py"
    with pytest.raises(EngineAbort, match="has not waited for 2 s"):
        run({"a": shell(f"{shadow}; PYTHONPATH=$PWD {sys.executable} -c pass; true", turn_seconds=2)})


@python_spin
def test_a_spin_of_python_is_inspected_at_the_end() -> None:
    code = "import threading, time\nthreading.Thread(target=time.sleep, args=[9]).start()\ntime.sleep(0.1)\nwhile True: pass"
    ran = run({"a": python("-c", code)}, seconds=1)
    (event,) = ran.of("a", "ProgramWaiting")
    assert (ran.failures(), any("<command>:4" in place for place in event["places"])) == ([], True), event
