"""Test modules of CPython pass inside a simulated peer, apart from the tests that the documentation counts."""

import sys
from importlib.util import find_spec

import pytest

from tests.processes.running import run

TABLE = [
    ("test_asyncio.test_sock_lowlevel", 39, 0),
    ("test_asyncio.test_streams", 67, 2),  # a child process; a warning that comes twice
    ("test_asyncio.test_unix_events", 120, 1),  # datagrams of the Unix domain
    ("test_asyncio.test_server", 3, 0),
    ("test_selectors", 121, 0),
    ("test_urllib2_localnet", 23, 0),
    ("test_xmlrpc", 93, 0),
    ("test_httpservers", 76, 14),  # IPv6; CGI scripts, which are child processes
    ("test_socketserver", 27, 8),  # fork; datagrams of the Unix domain
    ("test_select test_poll", 13, 6),  # child processes; checks of argument types and ranges
    ("test_epoll", 10, 4),  # epoll.fromfd, checks of arguments
    (  # child processes
        (
            "test_asyncio.test_tasks test_asyncio.test_futures test_asyncio.test_locks "
            "test_asyncio.test_queues test_asyncio.test_taskgroups test_asyncio.test_timeouts"
        ),
        1249,
        2,
    ),
    ("test_asyncio.test_ssl test_asyncio.test_sslproto test_asyncio.test_sendfile", 114, 0),
    ("test_ftplib test_poplib test_imaplib test_smtplib test_telnetlib test_httplib", 486, 1),  # urgent data
]
"""The modules, their number of tests in CPython 3.11.7, and how many of those do not pass. A skipped test counts as passed."""


@pytest.mark.slow
@pytest.mark.skipif(
    not (find_spec("test") and find_spec("test.test_asyncio")), reason="this Python lacks its own tests"
)
@pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="the table is about Python 3.11")
@pytest.mark.parametrize(("modules", "tests", "wrong"), TABLE)
@pytest.mark.nightly
def test_modules_of_cpython_pass(modules: str, tests: int, wrong: int) -> None:
    """As many tests run and fail as the table says."""
    done = []
    for module in modules.split():
        done += run("cpython:main", args=[module], seconds=3600, max_busy_calls=10**9).of("a", "Tested")
    assert sum(one["count"] for one in done) == tests
    assert len({name for one in done for name in one["wrong"]}) == wrong, [one["wrong"] for one in done]
