"""Check the ids that a scenario declares, and every reference to them (§5A, §8.2).

Peers and relays share one namespace. A peer's id becomes a directory name in the run's output, so
ids must differ by more than case. `build.py` creates `DeclaredIds` before it reads the entries.
"""

from collections.abc import Iterable
from typing import Any, Final, Literal

from simharness.simulator.scenario.links import LinkRef
from simharness.simulator.scenario.scenario import ID_RULE, is_valid_id
from simharness.simulator.scenario_files.error_text import quote_text
from simharness.simulator.scenario_files.merged_tables import Document
from simharness.simulator.scenario_files.schema import Complain

_PEER_LIST_FIELDS: Final = ("peers", "peers_a", "peers_b", "observers")
_PEER_FIELDS: Final = {"peer": "peer", "other": "other", "source": "from", "target": "to"}
"""The attributes that hold one peer id, each with its key in TOML."""

_EntryPosition = tuple[str, int]
"""The name of a top-level array and an index into it, such as `("peers", 2)`."""


class PeerIds(tuple[str, ...]):  # noqa: SLOT001  # a tuple cannot have slots
    """The ids of all peers in declared order. `in` takes constant time, because the kind may use it for each peer."""

    def __init__(self, ids: Iterable[str]) -> None:
        self._known = dict.fromkeys(ids)

    def __contains__(self, name: object) -> bool:
        """Tell whether a peer has this id."""
        return name in self._known


class DeclaredIds:
    """Every declared id. Malformed ids are included, so that they are not reported again at each use.

    The constructor reports malformed and duplicate ids. Each `check` method reports its mistakes
    through `complain`, and returns whether the references are valid.
    """

    def __init__(self, document: Document) -> None:
        self.peers: dict[str, int] = {}
        """Peer id to its index. The first peer with an id wins."""
        self.relays: dict[str, int] = {}
        self.complete = "peers" not in document.rejected_keys and "relays" not in document.rejected_keys
        """Whether every entry has an id. If not, unknown names are not reported, because they may belong to such an entry."""
        first_by_lower_id: dict[str, _EntryPosition] = {}
        for key, indices in (("peers", self.peers), ("relays", self.relays)):
            for index, entry in enumerate(document.entries(key)):
                name = entry.get("id") if isinstance(entry, dict) else None
                if not isinstance(name, str):
                    self.complete = False
                    continue
                indices.setdefault(name, index)
                if not is_valid_id(name):
                    document.report_entry(key, index, "id", ID_RULE)
                    continue
                first = first_by_lower_id.setdefault(name.lower(), (key, index))
                if first != (key, index):
                    _report_duplicate(document, name, first, (key, index))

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
        for attr, field in _PEER_FIELDS.items():
            if attr in values and values[attr] is not None:
                valid &= self.check(values[attr], field, complain)
        for attr in _PEER_LIST_FIELDS:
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


def _report_duplicate(document: Document, name: str, first: _EntryPosition, second: _EntryPosition) -> None:
    key, index = first
    earlier = document.entries(key)[index]["id"]
    where = document.describe_entry(*first, reported_at=second)
    if earlier == name:
        rule = f"duplicate id {quote_text(name)}; first declared at {where}"
    else:
        rule = f"id {quote_text(name)} differs only in case from {quote_text(earlier)} at {where}"
    document.report_entry(*second, "id", rule)
