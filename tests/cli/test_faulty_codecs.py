"""Code that only shows messages cannot change the verdict of a run."""

import sys
from typing import Any

import orjson
import pytest

from simharness.simulator.engine.call_trace import Message, decoded_content
from simharness.simulator.hosts.host import Wire
from simharness.systems.echo.kind import KIND, EchoCodec
from tests.benchmarks.meshes import echo_text
from tests.cli.support import Terminal

TOO_LARGE = echo_text(2, 30_000_000, records=False) + (
    '[[assertions]]\nkind = "message_size_bounded"\nmessage_kind = "Ping"\nmax_bytes = 1\n'
)


@pytest.mark.parametrize("method", ["describe", "read_messages"])
@pytest.mark.parametrize("error", [SystemExit(0), KeyError("x")])
def test_an_error_is_shown_in_place_of_the_message(
    simharness: Terminal, monkeypatch: pytest.MonkeyPatch, method: str, error: BaseException
) -> None:
    def broken(*_: Any) -> None:
        sys.stdout.write("noise")
        raise error

    monkeypatch.setattr(EchoCodec, method, broken, raising=False)
    simharness.directory.joinpath("x.toml").write_text(TOO_LARGE)
    said = simharness("run", "x.toml", "--out", "out", "--json")
    assert orjson.loads(said.out)["runs"][0]["verdicts"][0]["outcome"] == "Fail"
    assert simharness("run", "x.toml", "--out", "out").code == said.code == 1
    for file in ("out/messages.ndjson", "out.html"):
        assert f"cannot be shown: {type(error).__name__}" in simharness.directory.joinpath(file).read_text()


def test_keys_of_several_types(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(EchoCodec, "decode", lambda *_: {1: "a", "kind": "x"})
    message = Message(source="a", target="b", wire=Wire("t", b""), kind=KIND, sent_at_ns=0, sent_by=0, ended_at_ns=0)
    assert decoded_content(message, ()) == "{1: 'a', 'kind': 'x'}"


def test_no_page_names_the_command(simharness: Terminal) -> None:
    simharness.directory.joinpath("x.toml").write_text(TOO_LARGE)
    assert "simharness view out" in simharness("run", "x.toml", "--out", "out", "--no-page").out
    assert not simharness.directory.joinpath("out.html").exists()
