"""The planted bugs of Raft: what each one breaks, and the check that must find it. `faulty.py` has their code."""

from typing import Final

from simharness.contracts.scenario import faults_of
from simharness.properties.planted_bugs import Found, PlantedBug, search_with_property, with_file
from simharness.properties.registry import property_named
from simharness.properties.session_options import Options
from simharness.systems.raft.strategies import LINK, clusters


class RaftBug(PlantedBug, frozen=True, kw_only=True):
    """One planted bug. The property Raft under faults must find it."""

    searched_with: str = "raft_under_faults"
    budget: int = 1_000

    def search(self, budget: int) -> Found:
        """Run the property over clusters with the bug, and shrink its failure."""
        correct = property_named(self.searched_with)
        machine = type(
            correct.__name__, (correct,), {"scenarios": clusters(LINK, self.name), "__doc__": correct.__doc__}
        )
        runs, failure = search_with_property(machine, Options(), budget)
        if failure is None:
            return Found(runs=runs)
        kind = failure.kind.rpartition(":")[2]
        problems = () if kind in self.found_by else (f"{self.name} was found by {kind}, not by {self.found_by[0]}",)
        size = len(faults_of(failure.scenario))
        found = Found(runs=runs, by=failure.kind, size=size, scenario=failure.toml(), problems=problems)
        return with_file(found, {"planted_bug": ""}, failure.digest)


BUGS: Final = (
    RaftBug(
        name="vote_not_saved",
        breaks="after a restart a server votes again in the same term, and two leaders win it",
        found_by=("same_commands_applied", "one_leader_per_term"),
    ),
    RaftBug(
        name="old_term_committed",
        breaks="a later leader replaces an entry that was committed",
        found_by=("same_commands_applied", "linearizable"),
    ),
    RaftBug(
        name="stale_append_truncates",
        breaks="a delayed message removes an acknowledged entry",
        found_by=("same_commands_applied",),
    ),
    RaftBug(
        name="election_timer_not_reset",
        breaks="healthy servers elect leaders without end",
        found_by=("leader_stays",),
    ),
    RaftBug(
        name="lease_outlives_pause",
        breaks="a leader that was replaced during a pause answers reads with old values",
        found_by=("linearizable",),
    ),
    RaftBug(
        name="snapshot_without_term",
        breaks="a server with an outdated log wins an election",
        found_by=("same_commands_applied",),
    ),
)
