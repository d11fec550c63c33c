"""`simharness run --exec`, `--export` and `--stacks`."""

import os
import re
import subprocess
from pathlib import Path

import pytest

import simharness as sim
from simharness.cli.main import main
from simharness.processes.executable.stopped_run import stopped_run
from simharness.processes.report.stacks import stacks_in
from simharness.simulator.engine.execution import DEFAULT_LIMITS
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario_files.emit import emit
from tests.cli.support import run_process
from tests.processes import test_debugger
from tests.processes.executable.support import needs, python, scenario_of, shell
from tests.processes.running import S

pytestmark = pytest.mark.slow
COUNTER = "for n in 1 2 3 4 5 6 7 8 9; do echo $n >>ticks; echo tick $n; sleep 1; done"
DEADLOCK = """
import asyncio, threading, time
first, second = threading.Lock(), threading.Lock()
def transfer(one, other):
    with one:
        time.sleep(0.1)
        other.acquire()
async def wait_for_order():
    await asyncio.Event().wait()
threading.Thread(target=transfer, args=(first, second)).start()
threading.Thread(target=transfer, args=(second, first)).start()
asyncio.run(wait_for_order())
"""
JAVA_DEADLOCK = """
public class Bank {
    static void transfer(Object one, Object other) {
        synchronized (one) {
            try { Thread.sleep(100); } catch (InterruptedException e) { }
            synchronized (other) { }
        }
    }
    public static void main(String[] arguments) {
        Object first = new Object(), second = new Object();
        new Thread(() -> transfer(first, second), "teller").start();
        transfer(second, first);
    }
}
"""


def at(scenario, seconds):
    return stopped_run(scenario, KINDS, round(seconds * S), DEFAULT_LIMITS)


def output_of(run, peer, line):
    pieces = []
    end = run.run_command(peer, ["/bin/sh", "-c", line], lambda _, data: pieces.append(data), lambda: False)
    return b"".join(pieces).decode(), end.status


def saved(folder, scenario):
    folder.joinpath("saved.toml").write_text(emit(scenario))
    return str(folder / "saved.toml")


def test_the_run_is_the_saved_one_up_to_the_moment():
    scenario = scenario_of({"a": shell(COUNTER), "b": shell(COUNTER)})
    expected = [record for record in sim.simulate(scenario).records if record.virtual_time_ns <= 3.5 * S]
    with at(scenario, 3.5) as run:
        assert run.sink.records == expected
        assert output_of(run, "a", "cat ticks; sleep 2; tail -1 ticks; exit 7") == ("1\n2\n3\n4\n6\n", 7)
        assert {record.event["text"][:4] for record in run.sink.records[len(expected) :]} == {"tick"}


def test_a_command_has_the_network_with_its_faults_also_after_the_end():
    cut = sim.fault.Partition(at_ns=3 * S, peers_a=("a",), peers_b=("b",))
    scenario = scenario_of(
        {"a": shell("sleep 100"), "b": python("-m", "http.server", "80")}, mutations=(cut, sim.fault.Heal(at_ns=6 * S))
    )
    ask = "python -c 'import socket; socket.create_connection((\"b\", 80), 1)' 2>/dev/null"
    with at(scenario, 2) as run:
        statuses = [output_of(run, "a", f"{ask}; status=$?; sleep {pause}; exit $status")[1] for pause in (1, 10, 0)]
        assert (statuses, run.end_ns) == ([0, 1, 0], 10 * S)
        assert not [
            record for record in run.sink.records if getattr(record, "event", {}).get("kind") == "ProgramFailed"
        ]


def test_a_dead_peer_shows_the_disk_that_its_next_start_finds():
    """The look itself changes nothing: the damage is done once, and is recorded when the peer starts."""
    writer = "cat data lost; [ -f data ] || { echo aaaa >data; sync data .; echo unsynced >lost; echo x >/tmp/x; }; sleep 100"
    corruption = sim.fault.DiskCorruption(at_ns=2 * S, peer="a", duration_ns=2 * S, file=0, position_ppm=0)
    scenario = scenario_of({"a": shell(writer, power_loss=True)}, mutations=(corruption,))
    expected = [record for record in sim.simulate(scenario).records if record.virtual_time_ns <= 5 * S]
    printed = [
        record.event["text"]
        for record in expected
        if record.virtual_time_ns >= 4 * S and "text" in getattr(record, "event", {})
    ]
    with at(scenario, 3) as run:
        assert run.why_offline("a") == "is powered off"
        assert output_of(run, "a", "cat data lost")[0].splitlines() == printed
        assert output_of(run, "a", "ls /tmp; head -c 4 data; sleep 2") == ("`aaa", 0)
        assert (run.why_offline("a"), run.sink.records) == ("", expected)


def test_a_paused_peer_stays_paused_and_a_crash_ends_the_command():
    faults = (
        sim.fault.PeerPause(at_ns=S + S // 2, peer="a", duration_ns=3 * S),
        sim.fault.PeerKill(at_ns=6 * S, peer="a"),
    )
    with at(scenario_of({"a": shell(COUNTER)}, mutations=faults), 2) as run:
        assert output_of(run, "a", "sleep 2; cat ticks; sleep 1") == ("1\n2\n", 0)
        assert (output_of(run, "a", "sleep 100"), run.now_ns) == (("", None), 6 * S)


def test_a_command_can_look_at_a_peer_that_has_exited():
    with at(scenario_of({"a": shell("echo done >result")}), 2) as run:
        assert output_of(run, "a", "cat result") == ("done\n", 0)
        assert output_of(run, "a", "mkfifo pipe; cat pipe") == ("", 137), "nothing could ever open the pipe"


def test_a_program_has_its_files_its_network_and_its_stacks():
    faults = (
        sim.fault.Partition(at_ns=4 * S, peers_a=("a",), peers_b=("b",)),
        sim.fault.DiskCorruption(at_ns=8 * S, peer="a", duration_ns=S, file=0, position_ppm=0),
    )
    scenario = scenario_of(
        {peer: {"entry": "tests.processes.apps.file_server:main"} for peer in "ab"}, mutations=faults
    )
    ask = "python -c 'import sys, urllib.request as u; print(u.urlopen(sys.argv[1], timeout=1).read().decode())' 2>/dev/null"
    with at(scenario, 1) as run:
        lines = [f"{ask} http://{host}:8000/name" for host in ("localhost", "a", "b")]
        assert output_of(run, "a", "; ".join(["cat name", *lines, "rm name", "sleep 3.5"])) == ("aa\na\nb\n", 0)
        assert output_of(run, "a", "; ".join(lines)) == ("a\na\n", 1), "b is cut off, and `rm` has only hit a copy"
        assert any("main (file_server.py" in stack.calls[0] for stack in stacks_in(*run.stacks("a")))
    with at(scenario, 8.5) as run:
        assert [Path(os.fsdecode(entry.real)).read_text() for entry in run.files("a")[1:]] == ["`"]
        assert output_of(run, "a", "cat name; sleep 1") == ("`", 0)
        assert output_of(run, "a", lines[0]) == ("`\n", 0), "the start does not flip the bit again"


def test_no_command_changes_a_real_file(tmp_path):
    for name in ("project", "writable"):
        tmp_path.joinpath(name).mkdir()
        tmp_path.joinpath(name, "file").write_text("real")
    config = shell(
        "exec 3>>$OUT/file; sleep 100",
        directory=str(tmp_path / "project"),
        writable=[str(tmp_path / "writable")],
        env={"OUT": str(tmp_path / "writable")},
    )
    with at(scenario_of({"a": config}), 1) as run:
        assert output_of(run, "a", "echo mine >file; cat file; rm file") == ("mine\n", 0)
        for line in (
            "echo x >$OUT/file",
            "rm $OUT/file",
            "touch $OUT/new",
            "ln -s $OUT/file link; echo x >link",
            "touch /usr/x",
        ):
            output, status = output_of(run, "a", line)
            assert (status != 0, "Read-only file system" in output) == (True, True), line
    assert {str(path.relative_to(tmp_path)): path.read_text() for path in tmp_path.glob("*/*")} == {
        "project/file": "real",
        "writable/file": "real",
    }


def test_an_export_has_the_paths_of_the_peer_and_no_link_that_leads_out_of_it(tmp_path):
    script = "mkdir -m 700 db; echo 1 >db/wal; ln -s /peer/db/wal current; "
    script += "echo 2 >/tmp/pid; echo 3 >/shared/x; mkfifo pipe; sleep 2; rm -r db"
    file = saved(tmp_path, scenario_of({"a": shell(script, volumes=["/shared"])}))
    disk = tmp_path / "new" / "disk"
    assert main(["run", file, "--at", "1", "--export", "a", str(disk)]) == 0
    files = {str(path.relative_to(disk)): path.read_text() for path in disk.rglob("*") if not path.is_dir()}
    assert files == {"peer/db/wal": "1\n", "peer/current": "1\n", "tmp/pid": "2\n", "shared/x": "3\n"}
    assert (str(disk.joinpath("peer/current").readlink()), disk.joinpath("peer/db").stat().st_mode & 0o777) == (
        "db/wal",
        0o700,
    )


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--exec c -- ls", "'c' is no peer that runs a process: a"),
        ("--exec a -- no-such-program", "'no-such-program' is not installed"),
        ("--exec a --at 1 -- ./missing", "a cannot run ./missing: No such file or directory"),
        ("--exec a --at 10.5 -- ls", "the run lasts at most 10.000 s"),
        ("--exec a --at=-1 -- ls", "must be a decimal number of seconds"),
        ("--exec a -- echo \udcff", "must be UTF-8"),
        ("--exec a --stacks a", "cannot be combined"),
        ("--exec a --out x", "does nothing with --exec"),
        ("--export a .", "exists; name a new directory"),
        ("--export a x --at 11", "the run lasts at most"),
        ("--stacks a --at 9.5", "a has no process at 9.500 s"),
        ("--at 1", "needs --exec"),
    ],
)
def test_bad_input_gets_one_error_and_leaves_nothing(tmp_path, monkeypatch, capsys, arguments, message):
    monkeypatch.chdir(tmp_path)
    saved(tmp_path, scenario_of({"a": shell(COUNTER)}))
    assert main(["run", "saved.toml", *arguments.split()]) == 2
    output = capsys.readouterr()
    assert (output.out, message in output.err, len(output.err.splitlines())) == ("", True, 3), output.err
    assert os.listdir(tmp_path) == ["saved.toml"]  # noqa: PTH208  # only names


def test_the_shell_keeps_its_directory_and_variables_and_reads_a_pipe(tmp_path):
    file = saved(tmp_path, scenario_of({"a": shell(COUNTER), "b": shell(COUNTER)}))
    lines = "mkdir d; cd d; X='a b'\nif\necho $X $PWD\nsleep 3\npeer b\necho $PEER; tail -1 ticks\nfalse\n"
    done = run_process(tmp_path, "run", file, "--at=0.5", "--exec=a", input=lines)
    assert (done.returncode, done.stdout) == (1, "a b /peer/d\nb\n4\n")
    assert "Syntax error" in done.stderr


def test_the_prompt_shows_the_time(tmp_path, monkeypatch):
    monkeypatch.setattr(test_debugger, "PROMPT", b" s $ ")
    file = saved(tmp_path, scenario_of({"a": shell(COUNTER)}))
    command = ("simharness", "run", file, "--at=1", "--exec=a")
    status, screen = test_debugger.at_terminal(tmp_path, command, "sleep 2\n", "peer c\n", "exit\n")
    assert (status, re.findall(r"a at (\d\.\d)\d+ s \$", screen)) == (0, ["1.0", "3.0", "3.0"])
    assert "is no peer" in screen


def test_the_stacks_of_python_have_threads_and_tasks():
    with at(scenario_of({"a": python("-c", DEADLOCK), "b": shell("sleep 100; true")}), 2) as run:
        (dump,) = run.stacks("a")
        assert [each.text for each in run.stacks("b")] == ["sh in wait4\n", "sleep in clock_nanosleep\n"]
    calls = [stack.calls[0] for stack in stacks_in(dump)]
    assert sum(call.startswith("transfer (") for call in calls) == 2
    assert any("wait_for_order" in call for call in calls)


@needs("etcd")
def test_the_stacks_of_go_are_taken_even_if_its_output_goes_to_a_file():
    with at(scenario_of({"a": shell("exec etcd 2>log")}), 1) as run:
        (dump,) = run.stacks("a")
    assert any("main.main" in stack.calls[-1] for stack in stacks_in(dump))


@pytest.mark.nightly
@needs("java", "javac")
def test_the_stacks_of_the_jvm_show_a_deadlock(tmp_path: Path):
    tmp_path.joinpath("Bank.java").write_text(JAVA_DEADLOCK)
    subprocess.run(["javac", "Bank.java"], cwd=tmp_path, check=True)
    config = {"command": ["java", "Bank"], "files": {"Bank.class": str(tmp_path / "Bank.class")}}
    with at(scenario_of({"a": config}), 3) as run:
        (dump,) = run.stacks("a")
    blocked = [stack for stack in stacks_in(dump) if stack.waits_for_lock]
    assert [stack.calls[0] for stack in blocked] == ["Bank.transfer (Bank.java:6)"] * 2
