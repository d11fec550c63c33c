"""The progress line says how long a search and its list will take."""

from types import SimpleNamespace
from typing import Any

import pytest

from simharness.consistency.result import ResultWithCheck
from simharness.consistency.trial_list import ListedTrial, ListWithTrials, TrialList
from simharness.processes.shared.interactions import Site
from simharness.pytest_plugin import pace, status_line
from simharness.pytest_plugin.progress import TerminalObserver
from simharness.report.record_builder import record_of
from simharness.search.coverage.hits import KindHits
from simharness.search.options import Options
from simharness.search.session_options import Session
from simharness.services.faults.fault_list import Entry
from simharness.services.faults.fault_variant import FaultVariant
from simharness.services.shared.service_table import ConsistencyTrial


@pytest.mark.parametrize(
    ("kind", "seconds", "max_examples", "expected"),
    [
        ("property", None, 100, "4 of 100 examples; about 3 min left"),
        ("property", 600, None, "4 examples; about 2 min left"),
        ("faults", None, 10, "4 of 10 examples, 2 of 302 single faults; about 12 s left, about 20 min for the list"),
        ("faults", None, None, "4 examples, 2 of 302 single faults; about 20 min left"),
        ("days of faults", None, 10, "4 of 10 examples, 7 faults with an effect; about 12 s left"),
        ("trials", None, 10, "3 of 33 trials, 0 failed; about 12 s left, about 60 s for the list"),
        ("trials", None, 100, "3 of 33 trials, 0 failed; about 60 s left"),
    ],
)
def test_the_time_left_is_shown(
    monkeypatch: pytest.MonkeyPatch, kind: str, seconds: int | None, max_examples: int | None, expected: str
) -> None:
    """The setup takes eight minutes, and each later example two seconds."""
    now = [0]
    shown: list[str] = []
    monkeypatch.setattr(pace, "real_seconds", lambda: now[0])
    monkeypatch.setattr(status_line.StatusLine, "show", lambda _, text: shown.append(text))
    config: Any = SimpleNamespace(pluginmanager=SimpleNamespace(getplugin=lambda _: None))
    observer = TerminalObserver(config, Session(Options()))
    stats = ResultWithCheck()
    if kind == "days of faults":
        stats.hits.kinds = {"restart": KindHits(total=3), "partition": KindHits(total=4)}
    if kind.endswith("faults"):
        site = Site.of_line("test", "")
        stats.fault_list.entries = [
            Entry(site, 1, FaultVariant.REPLY_LOST) for _ in range(302 if kind == "faults" else 30_000)
        ]
        for entry in stats.fault_list.entries[:2]:
            entry.mark_tried(2)
    if kind == "trials":
        trials = [ListedTrial(ConsistencyTrial(requests=(1, 1)), "")] * 33
        stats.fault_list = ListWithTrials(trials=TrialList(trials=trials, examples={0: 2, 1: 3, 2: 4}))

    stats.counts.examples = 1  # a known failure
    observer.loop_began(Options(seconds=seconds), stats)
    for now[0] in (480, 482, 484, 486):
        stats.counts.examples += 1
        stats.fault_list.examples += 1
        observer.searching("p", max_examples, stats)
    assert "left" not in shown[0]
    assert shown[-1] == f"p: {expected}"
    if kind.endswith("faults"):
        record = record_of(stats, Session(Options()))
        assert ("--sim-all-faults" in " ".join(record.list_summary.lines)) == (kind == "faults")
