"""The table of outage errors agrees with real clients and servers. `.ci/nightly protocols` installs them."""

import pkgutil
import subprocess
import sys
from importlib.metadata import distributions
from pathlib import Path

import pytest

from simharness.extension import UnavailableError
from simharness.processes.guest.outage_errors import is_outage_error, qualified_names
from simharness.processes.guest.outage_table import OUTAGE_TABLE, SOURCE_ATTRIBUTES
from simharness.processes.tracer.shared.installed import find_installed
from simharness.services.system.presets import PRESETS
from tests.documents import ROOT
from tests.processes.outages.servers import SERVERS

pytestmark = [pytest.mark.slow, pytest.mark.nightly, pytest.mark.filterwarnings("ignore")]


@pytest.fixture(autouse=True, scope="module")
def _clients() -> None:
    names = [
        line.partition("==")[0] for line in Path(__file__).with_name("requirements.txt").read_text("utf-8").split()
    ]
    if missing := [name for name in names if not any(distributions(name=name))]:
        raise UnavailableError(f"needs {', '.join(missing)}")


def test_each_class_exists(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")  # the generated code of etcd3 is old
    names = [
        name for name in (*OUTAGE_TABLE, *SOURCE_ATTRIBUTES) if not name.startswith("torch.")
    ]  # see `tests/starts`
    classes = {name: pkgutil.resolve_name(name) for name in names}
    assert [name for name, kind in classes.items() if name not in qualified_names(kind)] == []
    assert all(issubclass(kind, BaseException) for kind in classes.values())


@pytest.mark.parametrize("ending", ["kill", "shutdown"])
@pytest.mark.parametrize("server", [*PRESETS, "valkey"])
def test_a_dead_server_is_an_outage_and_an_invalid_request_is_not(server: str, ending: str) -> None:
    if not find_installed(SERVERS[server][0]):
        raise UnavailableError(f"needs {SERVERS[server][0]}")
    stop = "SIGINT" if server == "postgres" else "SIGTERM"
    command = [sys.executable, "-m", "tests.processes.outages.clients", server, "SIGKILL" if ending == "kill" else stop]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize(
    ("name", "args", "expected"),
    [
        ("pymysql.InterfaceError", (0, ""), True),
        ("nats.errors.NoServersError", (), True),
        ("nats.errors.NoRespondersError", (), True),
        ("nats.js.errors.NoStreamResponseError", (), True),
        ("redis.ReadOnlyError", ("",), True),
        ("pika.exceptions.ChannelWrongStateError", (), True),
        ("pymongo.errors.OperationFailure", ("", 11602), True),
        ("pymongo.errors.BulkWriteError", ({"writeConcernErrors": [{"code": 64}]},), True),
        ("botocore.exceptions.ClientError", ({"ResponseMetadata": {"HTTPStatusCode": 503}}, ""), True),
        ("pymongo.errors.BulkWriteError", ({"writeErrors": [{"code": 11000}]},), False),
        ("redis.AuthenticationError", ("",), False),
        ("httpx.UnsupportedProtocol", ("",), False),
        ("httpx.LocalProtocolError", ("",), False),
        ("nats.errors.BadTimeoutError", (), False),
        ("pika.exceptions.ProbableAuthenticationError", (), False),
        ("psycopg2.errors.SerializationFailure", (), False),
        ("psycopg.errors.DeadlockDetected", (), False),
    ],
)
def test_errors_that_one_dead_server_does_not_show(name: str, args: tuple, *, expected: bool) -> None:
    assert is_outage_error(pkgutil.resolve_name(name)(*args)) is expected
