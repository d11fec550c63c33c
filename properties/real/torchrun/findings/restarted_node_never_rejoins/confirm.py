"""Run two real `torchrun` nodes, kill the second, and start it again. No simulator is involved."""

import ctypes
import fcntl
import os
import socket
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

# Like a real worker, this one fails when the other node is lost. In the next round it succeeds.
WORKER = "[ -e lost ] && exit 0; touch running-$RANK; until [ -e lost ]; do sleep 0.2; done; exit 1"


def enter_private_network():
    """The store of torchrun listens on all interfaces, so give this process only a loopback interface."""
    clone_newuser, clone_newnet, siocsifflags, iff_up = 0x10000000, 0x40000000, 0x8914, 1
    assert ctypes.CDLL(None).unshare(clone_newnet if os.getuid() == 0 else clone_newuser | clone_newnet) == 0
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, siocsifflags, struct.pack("16sH22x", b"lo", iff_up))


def statuses_after_restart(port, **env):
    with tempfile.TemporaryDirectory() as directory:

        def start_node(is_host):
            command = [sys.executable, "-m", "torch.distributed.run", "--nnodes=2", "--max-restarts=3", "--rdzv-id=job"]
            command += ["--rdzv-backend=c10d", f"--rdzv-endpoint=127.0.0.1:{port}", f"--rdzv-conf=is_host={is_host}"]
            command += ["--local-addr=127.0.0.1", "--no-python", "sh", "-c", WORKER]
            return subprocess.Popen(command, cwd=directory, env=os.environ | env, stderr=subprocess.DEVNULL)

        first, second = start_node(1), start_node(0)
        while len(list(Path(directory).glob("running-*"))) < 2:
            assert (first.poll(), second.poll()) == (None, None), "a node has ended before the job began"
            time.sleep(0.2)
        second.kill()
        second.wait()
        Path(directory, "lost").touch()
        second = start_node(0)
        statuses = first.wait(), second.wait()
    print(f"{env or 'default'}: the nodes exit with {statuses}")
    return statuses


enter_private_network()
assert statuses_after_restart(29400, TORCH_DISABLE_SHARE_RDZV_TCP_STORE="1") == (0, 0)  # the control
assert statuses_after_restart(29401) == (1, 1)
