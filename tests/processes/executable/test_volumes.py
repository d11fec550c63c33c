"""Peers that list the same volume share one directory, and nothing else."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from simharness import fault
from simharness.support.errors import InputError, OutsideError
from tests.documents import ROOT
from tests.processes.executable.support import python, run, scenario_of, shell
from tests.processes.executable.test_copies import PAUSE_NS, ColdRun
from tests.processes.running import MS, S

SHARED: dict[str, Any] = {"volumes": ["/shared"]}


def sharing(*arguments: str) -> dict[str, Any]:
    return python("-S", str(ROOT / "tests/processes/apps/sharing.py"), *arguments, **SHARED)


@pytest.mark.slow
def test_only_peers_that_list_a_volume_see_it_and_each_run_starts_empty() -> None:
    status = "stat -c '%d %i %y' /shared/link /shared/d/file - < /shared/link"
    peers = {
        "a": shell(
            f"ls /shared; cd /shared; mkdir d; echo 42 > d/file; ln -s /shared/d/file link; {status}; sleep 9", **SHARED
        ),
        "b": shell(
            f"touch own; sleep 1; {status}; cat /shared/d/../link; cd /shared; pwd -P; ls /other || :", **SHARED
        ),
        "c": shell("sleep 1; ls /other; test ! -e /shared", volumes=["/other"]),
    }
    first = run(peers)
    second = run(peers)
    assert first.printed("b")[:5] == [*first.printed("a"), "42", "/shared"]
    assert "No such file" in first.printed("b")[5]
    assert (first.printed("c"), first.failures(), first.digest) == ([], [], second.digest)


def test_a_volume_is_a_mount_point() -> None:
    script = """
        touch own /m/x/file
        for call in "link own /m/x/new" "link /m/x/file /m/y/new" "rmdir /m/y" "mv /m/y /m/z"; do $call; done 2>&1
        stat -c %d own /m/x/file | uniq | wc -l
        find /m
    """
    ran = run({"a": shell(script, volumes=["/m/x", "/m/y"])})
    errors = ["Invalid cross-device link"] * 2 + ["Device or resource busy"] * 2
    assert [line.rpartition(": ")[2] for line in ran.printed()] == [*errors, "2", "/m", "/m/x", "/m/x/file", "/m/y"]


@pytest.mark.parametrize("is_relative", [True, False])
def test_a_volume_in_the_project_hides_the_real_files(tmp_path: Path, is_relative: bool) -> None:
    (tmp_path / "saved").mkdir()
    (tmp_path / "saved/real").touch()
    volumes = ["./saved/", "out/new"] if is_relative else [f"{tmp_path}/saved", f"{tmp_path}/out/new"]
    config = {"directory": str(tmp_path), "volumes": volumes}
    writer = shell("mkdir -p saved out/new; touch saved/one out/new/two out/own; cd saved; touch ../own", **config)
    ran = run({"a": writer, "b": shell("sleep 1; find . -type f; mv out moved 2>&1 | wc -l", **config)})
    assert (ran.printed("b"), ran.failures()) == (["./out/new/two", "./saved/one", "1"], [])
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["real", "saved"]


@pytest.mark.parametrize(
    "faults",
    [
        (fault.Restart(at_ns=S, peers=("a",), down_ns=S, keeps="nothing"),),
        (fault.DiskCorruption(at_ns=S, peer="a", duration_ns=S),),
    ],
    ids=["power cut", "corruption"],
)
def test_a_fault_that_damages_the_disk_spares_the_volume(faults: tuple[fault.Mutation, ...]) -> None:
    script = "cat /shared/log; exec 3>> /shared/log; echo a >&3; sleep 9"
    peers = {
        "a": shell(f"touch /shared/log; {script}", **SHARED),
        "b": shell("sleep .5; echo b >> /shared/log", **SHARED),
    }
    assert run(peers, mutations=faults).printed() == ["a", "b"]


def test_a_disk_fault_hits_the_calls_of_its_peer() -> None:
    script = "sleep 1; touch /shared/$PEER && echo x | cat > /shared/$PEER && sync /shared/$PEER && echo saved; sleep 9"
    faults = (
        fault.DiskFull(at_ns=0, peer="a", duration_ns=5 * S),
        fault.SlowDisk(at_ns=0, peer="b", delay_ns=2 * S, duration_ns=5 * S),
    )
    ran = run(dict.fromkeys("abc", shell(script, **SHARED)), mutations=faults)
    assert "No space left" in ran.printed("a")[0]
    assert [(peer, at_ns // S) for at_ns, peer, event in ran.events if event.get("text") == "saved"] == [
        ("c", 1),
        ("b", 3),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("call", ["flock", "lockf"])
def test_a_lock_passes_to_another_peer_after_an_unlock_or_a_kill(call: str) -> None:
    peers = dict.fromkeys("abc", sharing("lock", call))
    cold = ColdRun(peers)
    locks = [(at_ns // S, peer) for at_ns, peer, event in cold.ran.events if event.get("text") == "locked"]
    assert [second for second, _ in locks] == [0, 2, 4]
    assert cold.check_branches(cold.first_after(PAUSE_NS)) == []

    ran = run(peers, mutations=(fault.PeerKill(at_ns=1_200 * MS, peer=locks[0][1]),))
    assert [at_ns // S for at_ns, _, event in ran.events if event.get("text") == "locked"] == [0, 1, 3]


@pytest.mark.slow
def test_a_branch_does_not_see_the_writes_of_another_branch() -> None:
    cold = ColdRun(dict.fromkeys("ab", sharing("append")))
    assert (len(cold.ran.printed("b")), cold.ran.failures()) == (6, [])
    assert cold.check_branches(cold.first_after(S), cold.first_after(2 * S)) == []


@pytest.mark.slow
def test_a_mapped_file_can_be_read_but_not_copied() -> None:
    cold = ColdRun({"a": sharing("map_for_reading")})
    (reason,) = cold.check_branches(cold.first_after(PAUSE_NS))
    assert (cold.ran.printed(), reason.endswith("maps /shared/data, which is on a volume")) == (["b'old'"], True)


@pytest.mark.slow
def test_features_of_one_machine_are_refused() -> None:
    failures = run({"a": sharing("use_one_machine_features")}).of("a", "ProgramFailed")
    features = ["inotify", "a named pipe or socket", "a Unix socket", "a shared memory map of a writable file"]
    assert [event["signature"].removesuffix(" on a volume") for event in failures] == features


@pytest.mark.slow
def test_setup_may_not_write_to_a_volume(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert run({"a": shell("ls /shared", setup=[["mkdir", "-p", "/shared"]], **SHARED)}).failures() == []
    with pytest.raises(OutsideError, match="the volume /shared starts empty in each run"):
        run({"a": shell("true", setup=[["touch", "/shared/file"]], **SHARED)})


@pytest.mark.slow
def test_other_processes_repeat_a_run() -> None:
    code = f"from {__name__} import *; print(run(dict.fromkeys('ab', sharing('append'))).digest)"
    digests = [subprocess.check_output([sys.executable, "-c", code], cwd=ROOT, text=True) for _ in range(2)]
    assert digests[0] == digests[1]


@pytest.mark.parametrize(
    ("config", "words"),
    [
        ({"volumes": ["./data:/data"]}, "use `files`"),
        ({"volumes": ["../data"]}, "without `..`"),
        ({"volumes": ["/dev/shm/x"]}, "outside of /proc"),  # noqa: S108  # a path of the guest
        ({"volumes": [""]}, "its own /peer"),
        ({"volumes": ["/"]}, "its own /peer"),
        ({"volumes": [str(ROOT)], "directory": str(ROOT / "tests")}, "each peer has its own"),
        ({"volumes": ["x" * 300]}, "too long"),
        ({"volumes": ["data"], "files": {"data/x": ""}}, "starts empty"),
        ({"volumes": ["data"], "files": {"data": ""}, "directory": str(ROOT)}, "starts empty"),
        ({"volumes": [str(ROOT / "docs/x")], "writable": [str(ROOT / "docs")]}, "of `writable`"),
    ],
)
def test_a_wrong_volume_is_refused(config: dict[str, Any], words: str) -> None:
    with pytest.raises(AssertionError, match=words):
        scenario_of({"a": shell("true", **config)})


def test_a_volume_inside_another_is_refused() -> None:
    with pytest.raises(InputError, match="/shared/x is inside the volume /shared"):
        run({"a": shell("true", **SHARED), "b": shell("true", volumes=["/shared/x"])})
