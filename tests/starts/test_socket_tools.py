"""`ss`, `lsof` and `netstat` show a peer's sockets with their processes."""

import re

import pytest

from tests.processes.executable.support import needs, run, shell

pytestmark = [pytest.mark.slow, pytest.mark.nightly, needs("redis-server", "redis-cli", "ss", "lsof", "netstat")]
START = """
redis-server --bind 0.0.0.0 --unixsocket /tmp/redis.sock >/dev/null & echo $!
sleep 1; redis-cli blpop list 0 &
sleep 1
"""
EXPECTED_LINES = {
    "ss -Hnltp": [r'LISTEN .* 0.0.0.0:6379 .*"redis-server",pid=SERVER,'],
    "ss -Hntp": [r'ESTAB .*:6379 .*"redis-server",pid=SERVER,', r'ESTAB .*:6379 .*"redis-cli"'],
    "ss -Hlxp": [r'u_str LISTEN .* /tmp/redis.sock .*"redis-server",pid=SERVER,'],
    "ss -Hanu": [],
    "lsof -Pnl -i :6379 | tail -n +2": [
        r"redis-ser +SERVER .* \*:6379 \(LISTEN\)",
        r"redis-ser +SERVER .*:6379->.* \(ESTABLISHED\)",
        r"redis-cli .*->127.0.0.1:6379 \(ESTABLISHED\)",
    ],
    "netstat -nltp | tail -n +3": [r"tcp .* 0.0.0.0:6379 .* LISTEN +SERVER/redis"],
}
"""A pattern for each line of a command's output. `SERVER` stands for the server's process id."""


@pytest.mark.parametrize("command", EXPECTED_LINES)
def test_a_tool_lists_exactly_the_sockets_of_the_peer(command: str) -> None:
    ran = run({"a": shell(START + command)})
    server_pid, *lines = [line for line in ran.printed() if not line.startswith("Cannot open netlink socket")]
    for pattern, line in zip(EXPECTED_LINES[command], lines, strict=True):
        assert re.match(pattern.replace("SERVER", server_pid), line)
