"""Start ranks quickly, by forking them from *templates*: processes that have already imported their libraries.

The templates form a tree. Its root imports torch. Each child sets the variables of one rank and then
imports the script's other libraries, since a library such as Lightning reads `RANK` on import.

A template says `ready` on its channel, and then reads the messages of `requests.py`. It answers
`StartRank` with the process id, and later with the exit status. It runs one rank at a time.
"""

import _socket
import atexit
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Hashable, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Final

import msgspec

from simharness.support.child_process import ChildProcess
from simharness.support.errors import OutsideError
from simharness.systems.training.pytorch.records import Import
from simharness.systems.training.pytorch.runner.requests import MAX_MESSAGE_BYTES, AddTemplate, StartRank

_MODULE: Final = "simharness.systems.training.pytorch.guest.template"
_QUOTED_BYTES: Final = 2000


class Template:
    """The runner's end of a template's channel.

    Args:
        channel: A socket of the C module, because pytest-socket replaces `socket.socket` during a test.
        output: The file to which the template prints.
    """

    def __init__(self, channel: Any, output: int) -> None:
        self.channel = channel
        self.output = output

    def send(self, request: AddTemplate | StartRank, descriptors: Sequence[int]) -> None:
        """Send a request.

        Raises:
            OutsideError: If the template has ended.
        """
        try:
            socket.send_fds(self.channel, [msgspec.json.encode(request)], descriptors)
        except ConnectionError:
            raise self._ended() from None

    def receive(self) -> bytes:
        """Wait for the next answer. It raises as `send` does."""
        try:
            answer: bytes = self.channel.recv(MAX_MESSAGE_BYTES)
        except ConnectionError:
            answer = b""
        if not answer:
            raise self._ended()
        return answer

    def _ended(self) -> OutsideError:
        start = max(0, os.fstat(self.output).st_size - _QUOTED_BYTES)
        printed = os.pread(self.output, _QUOTED_BYTES, start).decode(errors="replace")
        return OutsideError(f"the process that imports the libraries of the job has ended. It printed:\n{printed}")


class Templates:
    """All templates of this process. They are started on first use, and kept until `close`."""

    def __init__(self) -> None:
        self._by_key: dict[Hashable, Template] = {}
        self._resources = ExitStack()
        atexit.register(self.close)

    def get(
        self, env: Mapping[str, str], project: Path, rank_env: dict[str, str], imports: tuple[Import, ...]
    ) -> Template:
        """Return the template that has imported torch under `env`, and then `imports` under `rank_env`."""
        # pytest changes one of its variables for each test.
        root_env = {name: value for name, value in {**os.environ, **env}.items() if name != "PYTEST_CURRENT_TEST"}
        if search_path := root_env.get("PYTHONPATH"):
            root_env["PYTHONPATH"] = os.pathsep.join(str(project / entry) for entry in search_path.split(os.pathsep))
        root_key = tuple(sorted(root_env.items()))
        if root_key not in self._by_key:
            self._by_key[root_key] = self._start_root(root_env)
        key = (root_key, tuple(sorted(rank_env.items())), imports)
        if key not in self._by_key:
            self._by_key[key] = self._add_child(self._by_key[root_key], AddTemplate(env=rank_env, imports=imports))
        return self._by_key[key]

    def close(self) -> None:
        """End all templates, and with them their ranks."""
        self._by_key.clear()
        self._resources.close()

    def _start_root(self, env: Mapping[str, str]) -> Template:
        # A library may create a file on import, and nothing guards the project yet.
        directory = self._resources.enter_context(tempfile.TemporaryDirectory(prefix="simharness-"))
        output = self._resources.enter_context(tempfile.TemporaryFile())  # noqa: SIM115  # the stack closes it
        template, their_end = self._new_channel(output.fileno())
        with closing(their_end):
            command = (sys.executable, "-P", "-u", "-m", _MODULE, str(their_end.fileno()))
            streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            process = ChildProcess(command, env=env, cwd=directory, pass_fds=[their_end.fileno()], **streams)
            self._resources.enter_context(process)
        template.receive()
        return template

    def _add_child(self, root: Template, request: AddTemplate) -> Template:
        template, their_end = self._new_channel(root.output)
        with closing(their_end):
            root.send(request, [their_end.fileno()])
        template.receive()
        return template

    def _new_channel(self, output: int) -> tuple[Template, Any]:
        our_end, their_end = _socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._resources.callback(our_end.close)
        return Template(our_end, output), their_end


TEMPLATES: Final = Templates()
