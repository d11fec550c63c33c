"""The command server, which runs a peer's `commands` on request, as `docker compose exec` does.

    POST /renew HTTP/1.1         HTTP/1.1 503 Service Unavailable
                                 Return-Code: 1
    ["--dry-run"]                Stdout-Length: 0

                                 another run holds the lock

The request's body lists words to append to the command. The response's body is the standard output,
followed by the standard error. Any other request gets 404.

This file runs as a script, at each start of its peer. To start fast, it runs without `site`, and
imports neither the simharness package nor `http.server`. It is a *sidecar*: see `command_outcome.py`.
"""

import json
import os
import select
import shlex
import signal
import socket
from contextlib import suppress
from io import BufferedReader
from threading import Thread
from typing import TYPE_CHECKING

if TYPE_CHECKING or __name__ != "__main__":
    from simharness.processes.tracer.shared.guest_script import request
else:
    from guest_script import request  # the file beside this script

SETTINGS_VARIABLE = "SIMHARNESS_COMMAND_SERVER"
"""Holds the arguments of `serve`, as a JSON object."""
RETURN_CODE_HEADER = "Return-Code"
"""The exit status, or the negated number of the signal that ended the command."""
STDOUT_LENGTH_HEADER = "Stdout-Length"
_CANNOT_RUN = 127
"""A shell's exit status for a program that it cannot start."""
_STDOUT = 1
_STDERR = 2
_CHUNK_BYTES = 65_536


def serve(port: int, commands: dict[str, list[str]], env: dict[str, str]) -> None:
    """Answer requests forever, each in its own thread. `env` is the environment of the commands."""
    listener = socket.create_server(("", port))
    while True:
        with suppress(ConnectionError):
            connection, _ = listener.accept()
            Thread(target=_answer, args=(connection, commands, env)).start()


def _answer(connection: socket.socket, commands: dict[str, list[str]], env: dict[str, str]) -> None:
    # A readiness probe sends nothing, and a fault may cut the connection at any time.
    with suppress(EOFError, ConnectionError, TimeoutError), connection, connection.makefile("rb") as stream:
        method, path, body = _read_request(stream)
        name = path.removeprefix("/")
        if method != "POST" or name not in commands:
            connection.sendall(_response("404 Not Found", {}, b""))
            return
        return_code, stdout, stderr = _run(_with_extra_words(commands[name], json.loads(body)), env)
        headers = {RETURN_CODE_HEADER: return_code, STDOUT_LENGTH_HEADER: len(stdout)}
        connection.sendall(_response(_status_of(return_code), headers, stdout + stderr))


def _read_request(stream: BufferedReader) -> tuple[str, str, bytes]:
    """Return the method, the path and the body. Raise EOFError if the request is incomplete."""
    method, path, _version = _read_line(stream).split()
    body_length = 0
    while header := _read_line(stream):
        name, _, value = header.partition(":")
        if name.lower() == "content-length":
            body_length = int(value)
    body = stream.read(body_length)
    if len(body) < body_length:
        raise EOFError
    return method, path, body


def _read_line(stream: BufferedReader) -> str:
    line = stream.readline()
    if not line.endswith(b"\n"):
        raise EOFError
    return line.decode("latin-1").strip()


def _status_of(return_code: int) -> str:
    if return_code == 0:
        return "200 OK"
    if return_code > 0:
        # The command may have refused to run, as under `flock -n`. Its caller can try again.
        return "503 Service Unavailable"
    return "500 Internal Server Error"


def _response(status: str, headers: dict[str, int], body: bytes) -> bytes:
    lines = [f"HTTP/1.1 {status}", "Connection: close", f"Content-Length: {len(body)}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


def _with_extra_words(words: list[str], extra_words: list[str]) -> list[str]:
    """Append words to a command. For a shell line, append them to the line, as `npm run` does."""
    match words:
        case [program, "-c", line] if extra_words and program.endswith("/sh"):
            return [program, "-c", f"{line.rstrip()} {shlex.join(extra_words)}"]
    return [*words, *extra_words]


def _run(words: list[str], env: dict[str, str]) -> tuple[int, bytes, bytes]:
    """Run a command to its end. Return its return code, its standard output and its standard error."""
    stdout = _Output(_STDOUT, "stdout")
    stderr = _Output(_STDERR, "stderr")
    redirections = [(os.POSIX_SPAWN_DUP2, output.writer, output.descriptor) for output in (stdout, stderr)]
    ignored_by_python = (signal.SIGPIPE, signal.SIGXFSZ)
    try:
        # The command gets a new process group, so its signals to that group cannot hit this server.
        # The Python of conda lacks `setsid=True`.
        pid = os.posix_spawn(words[0], words, env, file_actions=redirections, setpgroup=0, setsigdef=ignored_by_python)
    except OSError as error:
        stdout.close_reader()
        stderr.close_reader()
        return _CANNOT_RUN, b"", os.fsencode(f"cannot run {words[0]}: {error.strerror}\n")
    finally:
        os.close(stdout.writer)
        os.close(stderr.writer)

    open_outputs = {output.reader: output for output in (stdout, stderr)}
    while open_outputs:
        readable, _, _ = select.select(open_outputs, [], [])
        for reader in readable:
            if not open_outputs[reader].read():
                open_outputs.pop(reader).close_reader()
    _, status = os.waitpid(pid, 0)
    return os.waitstatus_to_exitcode(status), stdout.data, stderr.data


class _Output:
    """A pipe that captures a command's standard output or error.

    The tracer also records what is written to it as the peer's output. See `tracer/output.py`.
    """

    def __init__(self, descriptor: int, stream: str) -> None:
        self.descriptor = descriptor
        self.reader, self.writer = os.pipe()
        self.data = b""
        request("capture_pipe", self.reader, stream)

    def read(self) -> bool:
        """Read what the pipe holds, and return whether more may follow."""
        chunk = os.read(self.reader, _CHUNK_BYTES)
        self.data += chunk
        return bool(chunk)

    def close_reader(self) -> None:
        """Stop capturing."""
        request("release_pipe", self.reader)
        os.close(self.reader)


if __name__ == "__main__":
    serve(**json.loads(os.environ[SETTINGS_VARIABLE]))
