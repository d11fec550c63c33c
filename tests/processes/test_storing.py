"""Files of a program: what outlives a kill, and a loss of power."""

import pytest

from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from tests.processes.running import S, run

RESTART = (PeerKill(at_ns=S, peer="a"), PeerResurrect(at_ns=2 * S, peer="a"))


@pytest.mark.slow
def test_files_outlive_a_kill() -> None:
    ran = run("storing:stores", mutations=RESTART)
    files = "{'lazy.txt': '1', 'mapped.txt': 'abcd', 'renamed.txt': 'new', 'synced.txt': '1?'}"
    assert ran.printed() == ["{}", "(1,)", files, "(2,)"], ran.failures()


@pytest.mark.usefixtures("monitored")
def test_a_loss_of_power_leaves_what_was_synced() -> None:
    ran = run("storing:stores", mutations=RESTART, power_loss=True)
    files = "{'lazy.txt': '', 'mapped.txt': 'ab..', 'renamed.txt': 'new', 'synced.txt': '1'}"
    assert ran.printed() == ["{}", "(1,)", files, "(2,)"], ran.failures()


@pytest.mark.usefixtures("monitored")
def test_file_times_are_virtual() -> None:
    """They survive a restart and a loss of power."""
    restart = (PeerKill(at_ns=50 * S, peer="a"), PeerResurrect(at_ns=60 * S, peer="a"))
    for power_loss in (False, True):
        ran = run("storing:reads_file_times", mutations=restart, power_loss=power_loss, seconds=61)
        assert ran.failures() == []
        assert ran.printed() == [
            "[3.0, 1.0, 1.0, 1.0] [3.0, 1.0, 1.0]",
            "3.0 3.0",
            "5.0 6000000000",
            "0.0 0.0 3.0 3.0",
            "after the restart 60.0",
        ]


def test_time_and_random_numbers_of_the_system_are_virtual() -> None:
    """Also in SQL."""
    ran = run("storing:asks_the_system")
    assert ran.failures() == []
    elapsed, _, row, times, _ = ran.printed()
    assert elapsed == "827681.662159879 3e-06"
    assert row == "(1, '2026-01-01 00:00:01', '2026-01-02')"
    assert times == "('2026-01-01 00:00:01', '00:00:01', '1767225601', 2461041.5, '1970-01-01 00:00:00')"
    assert run("storing:asks_the_system").printed() == ran.printed()
    assert run("storing:asks_the_system", seed=2).printed()[1] != ran.printed()[1]


def test_directories_have_an_order() -> None:
    (line,) = run("storing:lists").printed()
    assert line.startswith("['apple', 'mango', 'zebra'] ['apple', 'mango', 'zebra'] ./tmp")


@pytest.mark.parametrize("entry", ["spawns", "forks", "spawns_async", "spawns_a_python", "asks_a_fork_server"])
def test_a_program_starts_no_other_process(entry: str) -> None:
    (failure,) = run(f"storing:{entry}").of("a", "ProgramFailed")
    assert 'is one process. Run it with `kind = "executable"`' in failure["error"]


def test_a_library_with_its_own_sockets_is_refused() -> None:
    (failure,) = run("storing:needs_zmq").of("a", "ProgramFailed")
    assert failure["error"].startswith("ImportError: zmq is not simulated: its C code opens real sockets")


def test_exit_at_once() -> None:
    ran = run("storing:exits")
    assert [event for _, _, event in ran.events] == [
        {
            "kind": "ProgramFailed",
            "error": "the program ended itself with status 4",
            "signature": "exit status 4",
            "traceback": "",
            "tolerate": "exit status 4",
            "is_exit": True,
            "is_refusal": True,
        },
        {"kind": "ProgramEnded", "status": 4},
    ]


def test_output_comes_in_lines() -> None:
    assert run("storing:prints_parts").printed() == ["one line", "rest"]


def test_what_is_written_to_a_standard_descriptor_is_recorded() -> None:
    """Also without `print`: nothing of a program reaches the terminal or the output of a command."""
    assert run("storing:writes_to_descriptors").printed() == ["\\xff\x1b[2J", "to standard error"]


def test_subinterpreters_are_refused() -> None:
    assert "subinterpreters are not simulated" in run("storing:needs_subinterpreters").failures()[0]


def test_a_lock_of_sqlite_is_awaited_in_virtual_time() -> None:
    """Another thread releases it twice. The third time the timeout passes."""
    ran = run("storing:waits_for_a_database")
    assert ran.printed() == ["(4,) 1.0", "database is locked 2.0"], ran.failures()


def test_rename_accepts_keywords() -> None:
    assert run("storing:renames_by_keyword").printed() == ["True"]
