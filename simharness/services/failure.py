"""What a service test adds to a failure: its drawn settings, ways to look at a cluster, or remarks on stalls."""

import ast
import re
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from simharness.processes.faults.delays import Stall
from simharness.processes.net.names import HostNames
from simharness.processes.shared.program_events import NO_RETURN
from simharness.processes.shared.service_events import TEST_PEER
from simharness.search.failures import Failure
from simharness.search.verdict_failure import FailedRun, events_of_kind
from simharness.services.reach import drawn_settings_of
from simharness.services.shared.service_table import DEFAULT_STALL_MS, TEST_ARGUMENT, table_of
from simharness.simulator.hosts.external import WORKLOAD_FAILED
from simharness.simulator.scenario.scenario import Scenario, faults_of
from simharness.simulator.scenario.triggers import mutation_of
from simharness.support.units import NS_PER_MS

_NO_PROGRESS: Final = re.compile(rf"^(\S*(Timeout|NotReady|Availab)|{NO_RETURN})|: no success in ")
"""Matches the signature and the message of a test's error, if the test has waited in vain."""
_MISSING_IN_PEER: Final = (
    "if it needs a server on localhost or a variable, list it in `simharness_services` or `simharness_env`"
)


def refine_failure(failure: Failure, run: FailedRun | None) -> Failure:
    """Implement the hook `failure`."""
    test = table_of(failure.scenario)
    if settings := drawn_settings_of(failure.scenario):
        note = f"drawn settings: {', '.join(settings)}. Shrinking resets those that the failure does not need"
        failure = replace(failure, notes=(*failure.notes, note))
    if legend := _address_legend(failure):
        failure = replace(failure, notes=(*failure.notes, legend))
    if test.consistency is not None:
        return failure  # the hook of the consistency check follows
    if test.pytest is None:
        return failure if run is None else _with_ways_to_look(failure, run)
    name = ast.literal_eval(test.arguments[TEST_ARGUMENT])
    node_id = f"{test.pytest.file}::{name}" if name else test.pytest.file
    return replace(failure, pytest_id=node_id, notes=_stall_notes(failure.scenario) if failure.shown_by_file else ())


def _address_legend(failure: Failure) -> str:
    """Name the peers whose addresses occur in the headline."""
    peer_at = HostNames(peer.id for peer in failure.scenario.peers).peer_at
    addresses = dict.fromkeys(re.findall(r"\d+(?:\.\d+){3}", failure.headline))
    return ", ".join(f"{address} is {peer_at[address]}" for address in addresses if address in peer_at)


def _with_ways_to_look(failure: Failure, run: FailedRun) -> Failure:
    """Note whether a service has made no progress, and offer a shell on a member of a cluster."""
    service_of = table_of(failure.scenario).service_by_peer()
    servers = list(service_of)
    has_replicas = len(set(service_of.values())) < len(service_of)
    if servers and (has_replicas or run.proof):
        peer = next(iter(peers_named_in(failure.headline, servers)), servers[0])
        failure = replace(failure, look_options=("--exec", peer))
    if run.error is None or run.error.host_id != TEST_PEER or not service_of:
        return failure
    for violation in events_of_kind(run.records, WORKLOAD_FAILED):
        if "limits" in violation.event:
            return replace(failure, is_hang=True)
    title = f"{run.error.event.get('signature')}: {run.error.event.get('error')}"
    return replace(failure, is_hang=_NO_PROGRESS.search(title) is not None)


def peers_named_in(text: str, peers: Sequence[str]) -> list[str]:
    """Return the peers that a message mentions, the first mention first."""
    return [word for word in dict.fromkeys(re.findall(r"[\w-]+", text)) if word in peers]


def _stall_notes(scenario: Scenario) -> tuple[str, ...]:
    """Return notes if a test under `--simulate` fails without a stall, or needs a longer stall than the default."""
    stalls = [fault for fault in map(mutation_of, faults_of(scenario)) if isinstance(fault, Stall)]
    longest = max(stalls, key=attrgetter("delay_ns"), default=None)
    if longest is None:
        return "the test fails without any stall", _MISSING_IN_PEER
    pause_ms = (longest.delay_ns + NS_PER_MS - 1) // NS_PER_MS  # rounded up
    if pause_ms <= DEFAULT_STALL_MS:
        return ()
    length = f"{pause_ms} ms" if longest.line else f"up to {pause_ms} ms"
    return (f"the failure needs a pause of {length}",)
