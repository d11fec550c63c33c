"""What a page knows of a live run."""

from pathlib import Path

import pytest

from simharness.live.live_report import read_live_run
from simharness.report.story.run_report import calls_before, record_run
from simharness.simulator.bundle.manifest import MESSAGES
from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import run_to_bundle
from simharness.simulator.scenario_files.loader import load
from simharness.support.errors import InputError

FILE = "scenarios/raft/forgotten_vote.toml"


def test_it_tells_what_a_repeated_run_tells(tmp_path: Path) -> None:
    """A simulated run is read like a live one, and compared with the run itself: the same messages, and the same causes."""
    loaded = load(FILE, Kinds())
    run_to_bundle(loaded, tmp_path / "out", Kinds(), max_messages=1_000)
    read = read_live_run(Bundle(tmp_path / "out"), loaded.scenario, "")
    repeated, _ = record_run(loaded.scenario, Kinds(), "")

    def told(view: object) -> list[tuple[object, ...]]:
        return [
            (one.source, one.target, one.wire.tag, one.sent_at_ns, one.lost, one.received_by is None)
            for one in view.messages  # type: ignore[attr-defined]
        ]

    assert told(read) == told(repeated)
    causes = {(repeated.calls[call].host, repeated.calls[call].at_ns) for call in calls_before(repeated)}
    assert causes <= {(read.calls[call].host, read.calls[call].at_ns) for call in calls_before(read)}


@pytest.mark.parametrize(
    "line",
    [
        b"[]",
        b"{",
        b'{"sent_at_ns":1,"from":"a","to":"nobody","type_tag":"t","outcome":"delivered","at_ns":2,"content":null}',
        b'{"sent_at_ns":-1,"from":"a","to":"b","type_tag":"t","outcome":"delivered","at_ns":2,"content":null}',
    ],
)
def test_a_malformed_message_is_refused(line: bytes, tmp_path: Path) -> None:
    """Anyone can edit a bundle."""
    loaded = load(FILE, Kinds())
    run_to_bundle(loaded, tmp_path / "out", Kinds(), max_messages=1_000)
    (tmp_path / "out" / MESSAGES).write_bytes(line + b"\n")
    with pytest.raises(InputError) as refused:
        read_live_run(Bundle(tmp_path / "out"), loaded.scenario, "")
    assert refused.value.problems[0].file.endswith(MESSAGES)
