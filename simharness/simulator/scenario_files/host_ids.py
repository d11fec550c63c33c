"""The ids of a scenario: one namespace for peers and relays (§5A, §8.2, ruling L9)."""

from collections.abc import Iterable
from typing import Any, Final, Literal

from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.scenario import ID_RULE, is_valid_id
from simharness.simulator.scenario_files.error_text import quote_text
from simharness.simulator.scenario_files.merged_tables import Document
from simharness.simulator.scenario_files.schema import Complain

_PEER_LISTS: Final = ("peers", "peers_a", "peers_b", "observers")
_PEER_NAMES: Final = {"peer": "peer", "other": "other", "source": "from", "target": "to"}


class PeerIds(tuple[str, ...]):  # noqa: SLOT001  # a tuple cannot have slots
    """The ids of all peers in declared order. `in` takes constant time, because the kind may use it for each peer."""

    def __init__(self, ids: Iterable[str]) -> None:
        self._known = dict.fromkeys(ids)

    def __contains__(self, name: object) -> bool:
        """Tell whether a peer has this id."""
        return name in self._known


class DeclaredIds:
    """Every declared id, including malformed ones. So a malformed id is reported once and not at each use."""

    def __init__(self, document: Document) -> None:
        self.peers: dict[str, int] = {}
        """Peer id to its index. The first peer with an id wins."""
        self.relays: dict[str, int] = {}
        self.complete = not {"peers", "relays"} & document.doubtful.keys()
        """Whether every entry has an id. If not, unknown names are not reported, because they may belong to such an entry."""
        folded: dict[str, tuple[str, int]] = {}
        for key, indices in (("peers", self.peers), ("relays", self.relays)):
            for index, entry in enumerate(document.entries(key)):
                name = entry.get("id") if isinstance(entry, dict) else None
                if not isinstance(name, str):
                    self.complete = False
                    continue
                indices.setdefault(name, index)
                if not is_valid_id(name):
                    document.at_entry(key, index, "id", ID_RULE)
                    continue
                first = folded.setdefault(name.lower(), (key, index))
                if first != (key, index):
                    _complain_twice(document, name, first, (key, index))

    def check(self, name: str, field: str, complain: Complain, kind: Literal["peer", "relay"] = "peer") -> bool:
        """Report a name that is not declared as a peer, or as a relay."""
        declared, others = (self.peers, self.relays) if kind == "peer" else (self.relays, self.peers)
        if name in declared:
            return True
        if name in others:
            complain(field, f"{quote_text(name)} is a {'relay' if kind == 'peer' else 'peer'}, not a {kind}")
        elif self.complete:
            complain(field, f"undeclared {kind} {quote_text(name)}")
        return False

    def check_vertex(self, name: str, field: str, complain: Complain) -> bool:
        """Report a name that is neither a peer nor a relay."""
        if name in self.peers or name in self.relays:
            return True
        if self.complete:
            complain(field, f"undeclared peer or relay {quote_text(name)}")
        return False

    def check_references(self, values: dict[str, Any], complain: Complain) -> bool:
        """Check every id that a mutation, an assertion or a mesh names."""
        valid = True
        for attr, field in _PEER_NAMES.items():
            if attr in values and values[attr] is not None:
                valid &= self.check(values[attr], field, complain)
        for attr in _PEER_LISTS:
            for index, name in enumerate(values.get(attr) or ()):
                valid &= self.check(name, f"{attr}[{index}]", complain)
        if "relay" in values:
            valid &= self.check(values["relay"], "relay", complain, "relay")
        return valid & self._check_links(values.get("links", ()), complain)

    def _check_links(self, links: Iterable[LinkRef], complain: Complain) -> bool:
        valid = True
        for index, ref in enumerate(links):
            valid &= self.check_vertex(ref.source, f"links[{index}].from", complain)
            valid &= self.check_vertex(ref.target, f"links[{index}].to", complain)
        return valid


def _complain_twice(document: Document, name: str, first: tuple[str, int], second: tuple[str, int]) -> None:
    earlier = document.entries(first[0])[first[1]]["id"]
    where = document.describe_entry(*first, reader=second)
    if earlier == name:
        rule = f"duplicate id {quote_text(name)}; first declared at {where}"
    else:
        rule = f"id {quote_text(name)} differs only in case from {quote_text(earlier)} at {where}"
    document.at_entry(*second, "id", rule)
