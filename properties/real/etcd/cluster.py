"""Start three real members of etcd on the loopback interface, for the scripts that confirm the findings."""

import json
import subprocess
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple
from urllib.request import urlopen

HOSTS = ("127.0.43.1", "127.0.43.2", "127.0.43.3")


class Member(NamedTuple):
    host: str
    process: subprocess.Popen
    log: Path

    def post(self, path, **body):
        with urlopen(f"http://{self.host}:2379/v3/{path}", json.dumps(body).encode(), timeout=2) as reply:
            return json.load(reply)

    def is_leader(self):
        status = self.post("maintenance/status")
        return status["leader"] == status["header"]["member_id"]


def start(host, directory, stack):
    client, peer = f"http://{host}:2379", f"http://{host}:2380"
    command = [
        *("etcd", f"--name={host}", f"--data-dir={directory}/{host}"),
        *(f"--listen-client-urls={client}", f"--advertise-client-urls={client}"),
        *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
        "--initial-cluster=" + ",".join(f"{each}=http://{each}:2380" for each in HOSTS),
    ]
    log = Path(directory, f"{host}.log")
    process = stack.enter_context(subprocess.Popen(command, stderr=stack.enter_context(log.open("w"))))
    stack.callback(process.kill)
    return Member(host, process, log)


@contextmanager
def cluster():
    """Yield the members, with the leader last."""
    with TemporaryDirectory() as directory, ExitStack() as stack:
        members = [start(host, directory, stack) for host in HOSTS]
        time.sleep(8)  # etcd refuses a removal until the members have been connected for 5 s
        yield sorted(members, key=Member.is_leader)
