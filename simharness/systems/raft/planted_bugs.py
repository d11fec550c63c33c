"""The catalogue of Raft's planted bugs, which are deliberate mistakes that a search must find.

Each entry gives the bug's symptom and the checks that can catch it. `bugs.py` has the faulty code,
under the same names.
"""

from functools import partial
from typing import Final

from simharness.sweep.planted_bugs import PlantedBug

_bug: Final = partial(PlantedBug, searched_with="raft_under_faults", budget=1_000)

BUGS: Final = (
    _bug(
        name="vote_not_saved",
        breaks="after a restart a server votes again in the same term, and two leaders win it",
        found_by=("same_commands_applied", "one_leader_per_term"),
    ),
    _bug(
        name="old_term_committed",
        breaks="a later leader replaces an entry that was committed",
        found_by=("same_commands_applied", "linearizable"),
    ),
    _bug(
        name="stale_append_truncates",
        breaks="a delayed message removes an acknowledged entry",
        found_by=("same_commands_applied",),
    ),
    _bug(
        name="election_timer_not_reset",
        breaks="healthy servers elect leaders without end",
        found_by=("leader_stays",),
    ),
    _bug(
        name="lease_outlives_pause",
        breaks="a leader that was replaced during a pause answers reads with old values",
        found_by=("linearizable",),
    ),
    _bug(
        name="snapshot_without_term",
        breaks="a server with an outdated log wins an election",
        found_by=("same_commands_applied",),
    ),
)
