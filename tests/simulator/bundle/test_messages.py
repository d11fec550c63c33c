"""`messages.ndjson` of a bundle: every message once, with its content and its fate."""

from typing import Any

import orjson
import pytest

from simharness.simulator.bundle.writer import _to_writable
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import run_to_bundle
from simharness.simulator.scenario_files.loader import load
from tests.cli.support import Terminal
from tests.documents import ROOT

_CUT = '[[mutations]]\nat_ns = 505_000_000\nkind = "partition"\npeers_a = ["a"]\npeers_b = ["b"]\n'


def messages(simharness: Terminal, bundle: str = "x") -> list[dict[str, Any]]:
    """Return the messages of a bundle."""
    return [
        orjson.loads(line) for line in (simharness.directory / bundle / "messages.ndjson").read_bytes().splitlines()
    ]


def test_each_message_has_its_fate(simharness: Terminal) -> None:
    """Delivered, lost on its way, refused, or still on its way at the end; as many as the events tell of."""
    simharness.bundle("x", _CUT)
    found = messages(simharness)
    assert [*found[0]] == ["sent_at_ns", "from", "to", "type_tag", "byte_len", "outcome", "at_ns", "content"]
    assert found[0]["type_tag"] == "echo::Ping"
    assert found[0]["content"] | {"size": 0} == {"sender": found[0]["from"], "number": 1, "pong": False, "size": 0}
    assert [one["sent_at_ns"] for one in found] == sorted(one["sent_at_ns"] for one in found)
    assert {one["outcome"] for one in found} >= {"delivered", "partitioned"}
    events = (simharness.directory / "x" / "events.ndjson").read_bytes()
    assert sum(one["outcome"] == "delivered" for one in found) == events.count(b'"EchoReceived"')
    assert sum(one["outcome"] == "partitioned" for one in found) == events.count(b'"DropOnSend"')


@pytest.mark.parametrize("most", ["0", "3"])
def test_a_bundle_without_messages_has_the_same_digest(simharness: Terminal, most: str) -> None:
    """Either none are wanted, or there are more than are wanted."""
    file = simharness.write("x.toml", _CUT)
    digests = [simharness("run", file, "--json", "--out", "x", *more).json for more in ((), ("--messages", most))]
    assert digests[0]["runs"][0]["digest"] == digests[1]["runs"][0]["digest"]
    assert not (simharness.directory / "x" / "messages.ndjson").exists()
    assert b"messages" not in (simharness.directory / "x" / "manifest.json").read_bytes()


def test_a_changed_message_is_noticed(simharness: Terminal) -> None:
    """The manifest has the hash of the file."""
    simharness.bundle("x")
    file = simharness.directory / "x" / "messages.ndjson"
    file.write_bytes(file.read_bytes().replace(b"delivered", b"in_flight", 1))
    said = simharness("eval", "x")
    assert said.code == 2
    assert "field: messages_ndjson_sha256" in said.err


def test_a_partial_bundle_has_the_messages_so_far(simharness: Terminal) -> None:
    """They show what a run that was aborted was busy with."""
    file = simharness.write("x.toml")
    assert simharness("run", file, "--max-dispatches", "12", "--keep-partial", "--out", "x").code == 4
    assert messages(simharness)


@pytest.mark.parametrize(
    ("value", "plain"),
    [
        ({1: 0.5, "b": (b"text", b"\x00\xff")}, {"1": "0.5", "b": ["text", "00ff"]}),
        ([None, True, 1 << 70], [None, True, str(1 << 70)]),
    ],
)
def test_content_has_no_floats_and_no_bytes(value: Any, plain: Any) -> None:
    """A bundle has no floats, even in decoded messages."""
    assert _to_writable(value) == plain


def test_a_host_that_crashes_during_a_message(simharness: Terminal) -> None:
    """The message was delivered; what the call would have sent was not sent."""
    text = ROOT.joinpath("scenarios/raft/forgotten_vote.toml").read_text("utf-8").replace('"vote_not_saved"', "")
    crash = '\n[[mutations]]\nat_ns = 0\nkind = "disk_crash"\npeer = "b"\nnth = 1\nduration_ns = 900_000_000\n'
    simharness.directory.joinpath("x.toml").write_text(text + crash, "utf-8")
    loaded = load(simharness.directory / "x.toml", Kinds())
    traced, plain = (
        run_to_bundle(loaded, simharness.directory / name, Kinds(), max_messages=most)
        for name, most in (("x", 999), ("y", 0))
    )
    assert traced.bundle_digest == plain.bundle_digest
    assert b'"DiskFault"' in (simharness.directory / "x" / "events.ndjson").read_bytes()
