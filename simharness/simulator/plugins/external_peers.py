"""Questions about the peers of a scenario whose code runs outside the simulator; see `Kind.is_external`.

Only plugins provide such host kinds. So these functions never import a user's code, and are safe for an untrusted bundle.
"""

from collections.abc import Iterable
from functools import cache

from simharness.simulator.hosts.kind import Kind
from simharness.simulator.plugins.registry import Kinds, plugin_of_kind
from simharness.simulator.scenario.scenario import PeerDecl, Scenario
from simharness.support.secret_lookup import changed_variable_notes


@cache
def external_kind(tag: str) -> Kind | None:
    """Return the host kind of this name if it is external, or else None."""
    kind = Kinds().get(tag) if plugin_of_kind(tag) else None
    return kind if kind is not None and kind.is_external else None


def external_peers(scenario: Scenario) -> list[str]:
    """Return the ids of the external peers."""
    return [peer.id for peer in scenario.peers if external_kind(peer.kind)]


def are_all_external(scenario: Scenario) -> bool:
    """Tell whether no host of a scenario runs inside the simulator."""
    return len(external_peers(scenario)) == len(scenario.peers)


def may_use_snapshots(scenario: Scenario) -> bool:
    """Tell whether a run of a scenario may resume from a copy of an earlier run."""
    return any(kind.has_snapshots for peer in scenario.peers if (kind := external_kind(peer.kind)))


def env_files_of(peers: Iterable[PeerDecl]) -> list[str]:
    """Return the paths of the files of variables that some peers read."""
    paths = [path for peer in peers if (kind := external_kind(peer.kind)) for path in kind.env_files(peer.kind_config)]
    return list(dict.fromkeys(paths))


def may_have_secrets(scenario: Scenario) -> bool:
    """Tell whether failure messages must stay out of files that get committed. Masks miss a value derived from a secret."""
    return bool(env_files_of(scenario.peers))


def changed_inputs(scenario: Scenario, saved_text: str) -> list[str]:
    """Return a note for each shell variable and each input of a peer that has changed since the scenario was saved."""
    notes = changed_variable_notes(saved_text)
    for peer in scenario.peers:
        if kind := external_kind(peer.kind):
            notes += kind.changed_inputs(peer.kind_config)
    return list(dict.fromkeys(notes))
