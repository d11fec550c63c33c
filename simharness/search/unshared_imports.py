"""Start a search again if a peer cannot use the imports that it shares with others.

A peer may notice only in the middle of a run that a module was imported too early. The run then fails. The search
starts again, and gives that peer `shares_imports = false` in each scenario, so a saved file replays without the search.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from simharness.search import session_options
from simharness.simulator.engine.records import EventRecord
from simharness.simulator.hosts.external import PROGRAM_FAILED, SHARES_IMPORTS, STALE_IMPORT
from simharness.simulator.plugins.external_peers import external_kind, external_peers
from simharness.simulator.run import Run
from simharness.simulator.scenario.scenario import PeerDecl


class StaleImportRestart(BaseException):
    """Ends a search that must start again. Hypothesis would try to shrink an `Exception`."""


def restart_if_stale(run: Run) -> None:
    """Raise `StaleImportRestart` if a peer has had a stale import, unless the search has already started again for it."""
    if not external_peers(run.scenario):
        return
    peers = [
        record.host_id
        for record in run.records
        if isinstance(record, EventRecord)
        and record.event["kind"] == PROGRAM_FAILED
        and record.event.get("signature") == STALE_IMPORT
    ]
    if run.abort is not None and run.abort.rule == STALE_IMPORT:
        peers.append(run.abort.host_id)
    unshared_peers = session_options.current().unshared_peers
    if new_peers := [str(peer) for peer in peers if peer not in unshared_peers]:
        unshared_peers += new_peers
        raise StaleImportRestart


def with_own_imports(peers: Iterable[PeerDecl]) -> tuple[PeerDecl, ...]:
    """Return the peers of a scenario, with the setting for those that have had a stale import in this search."""
    unshared_peers = session_options.current().unshared_peers
    return tuple(
        replace(peer, kind_config={**peer.kind_config, SHARES_IMPORTS: False})
        if peer.id in unshared_peers and external_kind(peer.kind)
        else peer
        for peer in peers
    )
