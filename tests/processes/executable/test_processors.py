"""What depends on the processor. `.ci/arm64` runs this on arm64."""

import subprocess
from pathlib import Path

import pytest

import simharness as sim
from simharness.processes.tracer.abi import aarch64
from simharness.processes.tracer.abi.auxvec import AT_HWCAP, AT_HWCAP2
from simharness.processes.tracer.abi.native import CALL_NUMBERS, IS_ARM
from simharness.report.failure_text import PropertyFailedError
from simharness.search import session_options
from simharness.search.options import FIX, Options
from tests.documents import ROOT
from tests.processes.executable.support import needs, python, run
from tests.processes.executable.test_copies import ColdRun
from tests.processes.running import MS
from tests.services.apps import counters

pytestmark = pytest.mark.slow
HEAD = f"import ctypes, os, sys, time\nsys.path.append({str(ROOT / 'tests/processes/apps')!r})\nfrom processor import function\n"


def test_the_counter_runs_in_virtual_time() -> None:
    """EX11."""
    code = "read = function('counter')\nfirst = read()\ntime.sleep(3)\nprint(read() - first)"
    code += "\nprint(function('frequency')())" if IS_ARM else ""
    counts, *frequency = map(int, run({"a": python("-S", "-c", HEAD + code)}).printed())
    assert 6_000_000_000 < counts < 6_001_000_000
    assert frequency == [2_000_000_000] * IS_ARM


def test_a_restarted_call_keeps_its_registers_in_a_snapshot() -> None:
    """On arm64, the result replaces the first argument, and the tracer sees a wrong x7 after the call."""
    code = f"""
reading, writing = os.pipe()
if not os.fork():
    time.sleep(1), time.sleep(1), os.write(writing, b'abc'), os._exit(0)
buffer = ctypes.create_string_buffer(9)
print(function('call')(reading, ctypes.addressof(buffer), 9, {CALL_NUMBERS["read"]}))
"""
    cold = ColdRun({"a": python("-S", "-c", HEAD + code)})
    assert cold.ran.printed() == [str(3 + 77)]
    assert cold.check_branches(cold.first_after(900 * MS)) == []


if not IS_ARM:

    @needs("c++")
    def test_the_random_device_of_cpp_is_seeded(tmp_path: Path) -> None:
        """EX13."""
        source = (
            '#include <cstdio>\n#include <random>\nint main() { std::random_device r; printf("%u\\n%u\\n", r(), r()); }'
        )
        subprocess.run(["c++", "-o", tmp_path / "draw", "-x", "c++", "-"], input=source, text=True, check=True)
        peers = {"a": {"command": ["./draw"], "files": {"draw": str(tmp_path / "draw")}}}
        first, again, other = (run(peers, seed=seed).printed() for seed in (1, 1, 2))
        assert (first == again, len({*first, *other})) == (True, 4)


if IS_ARM:  # a skip would fail under `--sim-no-skip`

    def test_random_numbers_of_the_processor_are_hidden() -> None:
        code = f"import ctypes\nprint(*map(ctypes.CDLL(None).getauxval, ({AT_HWCAP}, {AT_HWCAP2})))"
        first, second = map(int, run({"a": python("-S", "-c", code)}).printed()[0].split())
        assert (first != 0, first & aarch64.HWCAP_CPUID, second & aarch64.HWCAP2_RNG) == (True, 0, 0)

    def test_return_addresses_are_not_signed() -> None:
        code = "print(function('signed')(4096))"
        assert run({"a": python("-S", "-c", HEAD + code)}).printed() == ["4096"]


@pytest.mark.parametrize(
    "test",
    [
        pytest.param(counters.in_redis, marks=needs("redis-server", packages=("redis",))),
        pytest.param(counters.in_postgres, marks=needs("postgres", packages=("psycopg",))),
    ],
)
def test_a_planted_bug_is_found_and_has_one_digest(test) -> None:
    with (
        session_options.using(Options(profile=FIX)),
        pytest.raises(PropertyFailedError) as raised,
    ):
        test()
    runs = [sim.simulate(raised.value.failure.scenario) for _ in range(5)]
    assert len({run.digest for run in runs}) == 1
    (failure,) = runs[0].trace.of_kind("ProgramFailed")
    assert "written twice" in failure.event["error"], failure.event["traceback"]
