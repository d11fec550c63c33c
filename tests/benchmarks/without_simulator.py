"""Runs a service test for real and without faults, and prints the processor seconds of its start and of its workload.

`python -m tests.benchmarks.without_simulator FOLDER ARGUMENTS` needs `unshare` and `ip`. `ARGUMENTS` is JSON. Each peer has a
network namespace of its own, inside new namespaces that have no way out and that end with this process.
"""

import importlib
import json
import os
import shutil
import socket
import subprocess
import sys
import time
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

from simharness.processes.executable import command
from simharness.services import scenarios
from simharness.services.guest.attempts import growing_pauses
from simharness.services.guest.world import World
from simharness.services.system.definitions import ServiceSystem
from simharness.services.system.ready_line import ReadyLine
from tests.benchmarks.timed_search import family_clock

_UNSHARE: Final = ("unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")
_DISKS: Final = Path("/run/disks")
_USER: Final = {"PGUSER": "user"}  # the name of the user in the simulator


class WorldWithoutFaults(World):
    def faults(self, *_kinds, **_options):
        return nullcontext()


def shell(line: str) -> None:
    subprocess.run(["sh", "-ec", line], check=True)


def connect_peers(system: ServiceSystem) -> None:
    """Give each peer an address and its names."""
    shell(
        "mount -t tmpfs tmpfs /run; ip link set lo up; ip link add hub up type bridge; ip address add 10.0.0.1/24 dev hub"
    )
    hosts = ["127.0.0.1 localhost"]
    names = [(name, peer) for name in system.services for peer in system.peers(name)]
    for number, (name, peer) in enumerate(names, 2):
        shell(
            f"ip netns add {peer}; ip link add to{number} up master hub type veth peer eth0 netns {peer};"
            f"ip -n {peer} address add 10.0.0.{number}/24 dev eth0; ip -n {peer} link set eth0 up; ip -n {peer} link set lo up"
        )
        hosts.append(f"10.0.0.{number} {peer} {name}")
    Path("/run/hosts").write_text("\n".join(hosts))
    shell("mount --bind /run/hosts /etc/hosts")


def launch(peer: str, words: list[str], config: dict[str, Any]) -> subprocess.Popen:
    """Start a command of a peer. It is not root there, because PostgreSQL refuses that."""
    program = command.find_program(words[0], config)
    env = command.environment(program, config) | {"PEER": peer, "HOME": str(_DISKS / peer), **_USER}
    del env["PYTHONDONTWRITEBYTECODE"]
    inside = [
        "ip",
        "netns",
        "exec",
        peer,
        "sh",
        "-c",
        'mount -t tmpfs tmpfs /tmp; exec unshare --map-user=1 "$@"',
        "sh",
    ]
    with (_DISKS / f"{peer}.log").open("w") as log:
        arguments = command.arguments_of(program, words, config)
        return subprocess.Popen([*inside, *arguments], cwd=_DISKS / peer, env=env, stdout=log, stderr=log)


def wait_until_ready(peer: str, ready: Any) -> None:
    log = _DISKS / f"{peer}.log"
    for pause in growing_pauses(600):
        with suppress(OSError):
            if isinstance(ready, int):
                socket.create_connection((peer, ready), timeout=1).close()
                return
            if ready is None or (ready in log.read_text() if isinstance(ready, str) else ready(peer)):
                return
        time.sleep(pause)
    sys.exit(f"{peer} is not ready:\n{log.read_text()}")


def measure(arguments: dict[str, Any]) -> dict[str, float]:
    """Run the only test of the working directory."""
    sys.path.insert(0, str(Path.cwd()))
    module = importlib.import_module(next(Path().glob("test_*.py")).stem)
    test = next(value.service_test for name, value in vars(module).items() if name.startswith("test_"))
    system = test.system
    configs = {
        peer: {"files": {}, "setup": [], **config}
        for peer, config in scenarios._resolve_test(test).configs.items()
        if peer in system.by_peer
    }
    connect_peers(system)
    for peer, config in configs.items():
        (_DISKS / peer).mkdir(parents=True)
        for target, source in config["files"].items():
            shutil.copy(source, _DISKS / peer / target)
        for words in config["setup"]:
            assert launch(peer, words, config).wait() == 0, (_DISKS / f"{peer}.log").read_text()
    clock = family_clock()
    for peer, service in system.by_peer.items():  # these systems name a service after those that it needs
        launch(peer, configs[peer]["command"], configs[peer])
        wait_until_ready(peer, service.ready.text if isinstance(service.ready, ReadyLine) else service.ready)
    before = -1.0
    while clock() - before > 0.1:  # a service may still import modules when it looks ready
        before = clock()
        time.sleep(2)
    world = WorldWithoutFaults(system)
    patch("simharness.services.guest.world._record_retry").start()  # there is no engine to tell
    if system.prepare is not None:
        world.prepared = system.prepare(world)
    start_s = clock()
    test.function(world, **arguments)
    return {"start_s": start_s, "workload_s": clock() - start_s}


if __name__ == "__main__":
    if os.getpid() != 1:
        os.execvp(_UNSHARE[0], [*_UNSHARE, sys.executable, "-m", __spec__.name, *sys.argv[1:]])  # noqa: S606
    os.chdir(sys.argv[1])
    os.environ |= _USER
    sys.stdout.write(f"{json.dumps(measure(json.loads(sys.argv[2])))}\n")
