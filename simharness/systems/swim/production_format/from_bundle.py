"""Presents a bundle of a simulated or live run in production's format (§9.5)."""

import re
import tomllib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, groupby, pairwise
from types import MappingProxyType
from typing import Any, Final, TypeVar

from simharness.simulator.bundle.manifest import SCENARIO
from simharness.simulator.bundle.reader import Bundle, EventLine, SnapshotFile
from simharness.simulator.scenario.scenario import ID_RULE, is_valid_id
from simharness.support.units import NS_PER_MS
from simharness.systems.swim.ids import node_id
from simharness.systems.swim.production_format import node_names as roles
from simharness.systems.swim.production_format.capture import CaptureFacts, Exact, ExactTime, NodeEvent, NodeSnapshot
from simharness.systems.swim.production_format.connections import ConnectionTracker
from simharness.systems.swim.production_format.event_translation import Emitter, to_production
from simharness.systems.swim.production_format.node_names import Node, NodeNames, labelled
from simharness.systems.swim.production_format.reachability import Reachability
from simharness.systems.swim.production_format.states import opinions, tier2

SUBSTITUTIONS: Final = (
    "run_start_collector_ms and run_end_collector_ms are virtual time: there is no collector",
    "process_start_unix_ms is 0: every process starts with the run",
    "node_id is the SHA-256 of the host id",
    "monotonic_seq counts the records of a node in the order of its events",
    "attempt of a dial is 1 and its timeout_ms 10000: a simulated dial does not fail",
    "ConnectionCacheHit, ConnectionCacheMiss and ConnectionCacheInvalidated are derived from sends, dials and cache changes",
    "snapshot trigger is OnDemand: the scenario asked for it",
    "reachability is derived from the records of the node and its tier-2 state",
    "finalize says how the process ended: it was not sent",
)
"""Replacements for inputs that only production has (§9.5). The bundle's own manifest lists further ones."""

_NO_NAME: Final = re.compile(r"[^A-Za-z0-9._-]")
_NAME_CHARS: Final = 64
_NUMBERED: Final = re.compile(r".*?([0-9]{1,9})")
_Item = TypeVar("_Item", NodeEvent, NodeSnapshot)


class Simulated:
    """A bundle as a run in production's format. Each call of an iterating method starts again from the beginning.

    Args:
        bundle: The bundle. Its hashes are not checked here.

    Raises:
        InputError: If a file of the bundle is malformed. Every iteration can raise it too.
    """

    def __init__(self, bundle: Bundle) -> None:
        self.bundle = bundle
        scenario = _scenario(bundle)
        self._hosts = {peer["id"]: peer.get("kind") for peer in _declared(bundle, scenario, "peers")}
        """Every declared peer in scenario order, then other hosts with records. Each one has its kind."""
        relays = [relay["id"] for relay in _declared(bundle, scenario, "relays")]
        self._relays = dict.fromkeys(relay for relay in relays if relay not in self._hosts)
        self._endings: dict[str, str] = {}
        """The exit reason of each process that ended by itself, by host."""
        self._dead: dict[str, bool] = {}
        """The peers that were killed, and whether they have not returned."""
        self._hops: dict[tuple[str, str], str] = {}
        """The relay between two hosts, for pairs whose events name one."""
        has_engine = self._read_participants()
        name = scenario.get("name")
        text = _NO_NAME.sub("_", name if type(name) is str else "")[:_NAME_CHARS].lstrip(".")
        self.facts: CaptureFacts = CaptureFacts(
            run_id=f"{text or 'run'}-{bundle.manifest['seed']}",
            start_ms=0,
            end_ms=bundle.manifest["termination"]["at_ns"] // NS_PER_MS,
            finalize_received=bundle.manifest["finalize_received"],
        )
        stages = _stage_indices([host for host, kind in self._hosts.items() if kind == roles.STAGE])
        nodes = [self._host(host, stages) for host in self._hosts]
        nodes += [self._node(relay, node_id(relay), roles.RELAY, synthetic=True) for relay in self._relays]
        if has_engine:
            nodes.append(self._node("", roles.ENGINE_ID, roles.ENGINE, synthetic=True))
        self.nodes: tuple[Node, ...] = labelled(nodes)
        self.names: NodeNames = NodeNames(self.nodes)
        self.unknown_types: Mapping[str, int] = MappingProxyType({})
        self._by_name = {node.name: node for node in self.nodes}

    def events(self) -> Iterator[NodeEvent]:
        """Yield the event records by (`wall_ms`, label, `monotonic_seq`), derived ones included."""
        return _by_label((event for _, event in self._made()), lambda event: event.record["wall_ms"])

    def snapshots(self) -> Iterator[NodeSnapshot]:
        """Yield the snapshots by (`wall_ms`, label, `monotonic_seq`)."""
        return _by_label(self._snapshots(), lambda snapshot: snapshot.document["wall_ms"])

    def event_lines(self) -> Iterator[EventLine]:
        """Yield the events of the bundle unchanged."""
        return self.bundle.events()

    def snapshot_files(self) -> Iterator[SnapshotFile]:
        """Yield the snapshots of the bundle unchanged."""
        return self.bundle.snapshots()

    # --- nodes -----------------------------------------------------------------------------------------------------

    def _read_participants(self) -> bool:
        """Find the hosts with records, how each one ended, and its relays. Return whether any record belongs to the engine."""
        has_engine = False
        for line in self.bundle.events():
            event = line.event
            if line.host_id is not None:
                self._hosts.setdefault(line.host_id, line.kind_tag)
                if event.get("kind") == "worker_exited" and type(event.get("reason")) is str:
                    self._endings[line.host_id] = event["reason"]
                continue
            if line.kind_tag == "mutation":
                self._follow_mutation(event.get("mutation"))
            elif event.get("kind") == "RelayEnqueue":
                self._hops[str(event.get("from")), str(event.get("to"))] = str(event.get("relay"))
            has_engine = has_engine or self._emitter(line) == ""
        for snapshot in self.bundle.snapshots():
            self._hosts.setdefault(snapshot.host_id, snapshot.kind_tag)
        return has_engine

    def _follow_mutation(self, mutation: Any) -> None:
        """Follow kills and restarts of peers."""
        if not isinstance(mutation, dict) or type(mutation.get("peer")) is not str:
            return
        if mutation.get("kind") == "peer_kill":
            self._dead[mutation["peer"]] = True
        elif mutation.get("kind") == "peer_resurrect":
            self._dead[mutation["peer"]] = False
            self._endings.pop(mutation["peer"], None)

    def _emitter(self, line: EventLine) -> str:
        """Return the name of the node that a record belongs to: a host, a relay, or the engine, whose name is empty."""
        if line.host_id is not None:
            return line.host_id
        for name in (line.event.get("relay"), line.event.get("from")):
            if type(name) is str and name in self._relays:
                return name
        return ""

    def _host(self, host: str, stages: dict[str, int]) -> Node:
        index = stages.get(host)
        node = self._node(host, node_id(host), host if index is None else roles.STAGE, index=index, count=len(stages))
        ended = self.bundle.manifest["termination"]["reason"]
        reason = self._endings.get(host, None if ended == "aborted" else ended)
        if self._dead.get(host) or reason is None:
            return node
        return node._replace(finalize={"exit_reason": reason}, finalize_recorded=True)

    def _node(
        self,
        name: str,
        key: bytes,
        role: str,
        *,
        synthetic: bool = False,
        index: int | None = None,
        count: int | None = None,
    ) -> Node:
        text = key.hex()
        identity = {
            "node_id_hex": text,
            "node_id_short": text[: roles.SHORT],
            "role": role,
            "run_id": self.facts.run_id,
            "process_start_unix_ms": 0,
            "boot_sequence": 0,
            "stage_index": index,
            "stage_count": None if index is None else count,
            "vastai_contract_id": None,
            "host_ip_public": None,
            "host_country": None,
            "datacenter_id": None,
            "hostname": name or None,
            "container_id": None,
            "binary_version": self.bundle.manifest["simulator_version"],
            "git_sha": None,
            "iroh_version": None,
            "home_relay_url_at_boot": None,
        }
        return Node("", key, name, identity, role=role, stage_index=index, synthetic=synthetic)

    # --- records ---------------------------------------------------------------------------------------------------

    def _made(self) -> Iterator[tuple[int, NodeEvent]]:
        """Yield every record with its virtual time, in the order of the bundle's lines."""
        emitters = {node.name: Emitter(node.name, {}) for node in self.nodes}
        connections = ConnectionTracker(self._hops, self.names)
        written = Counter[str]()
        for line, following in pairwise(chain(self.bundle.events(), (None,))):
            assert line is not None, "only the last has none after it"
            at_ns, node = line.virtual_time_ns, self._by_name[self._emitter(line)]
            payload = to_production(line.event, emitters[node.name], at_ns, self.names)
            derived = connections.before(node.name, line, payload, following)
            exact = Exact(at_ns, line.line, line.kind_tag)
            for item, exact_values in ((derived, None), (payload, exact)):
                if item is not None:
                    written[node.label] += 1
                    envelope = {
                        "node_id": [*(node.node_id or b"")],
                        "monotonic_seq": written[node.label],
                        "wall_ms": at_ns // NS_PER_MS,
                    }
                    yield at_ns, NodeEvent(node.label, envelope | item, exact_values)

    def _snapshots(self) -> Iterator[NodeSnapshot]:
        """Yield every snapshot. Records with the same time count as written before it."""
        known = {node.label: Reachability() for node in self.nodes}
        written = Counter[str]()
        events = self._made()
        ahead = next(events, None)
        for item in self.bundle.snapshots():
            while ahead is not None and ahead[0] <= item.virtual_time_ns:
                label, record, _ = ahead[1]
                known[label].follow(record)
                written[label] += 1
                ahead = next(events, None)
            node = self._by_name[item.host_id]
            yield self._snapshot(item, node, known[node.label], written[node.label])

    def _snapshot(self, item: SnapshotFile, node: Node, known: Reachability, written: int) -> NodeSnapshot:
        try:
            state = tier2(item.snapshot)
        except ValueError as error:
            path = f"snapshots/{item.host_id}/{item.number}.json"
            raise self.bundle.malformed(path, "snapshot", str(error)) from None
        body: dict[str, Any] = {"reachability": known.rows(opinions(state))}
        if state is not None:
            body["swim"] = state
        document = {
            "identity": node.identity,
            "run_id": self.facts.run_id,
            "snapshot_id": f"{(node.node_id or b'').hex()[: roles.SHORT]}-{item.number}",
            "wall_ms": item.virtual_time_ns // NS_PER_MS,
            "monotonic_seq": written,
            "trigger": {"kind": "OnDemand"},
            "body": body,
        }
        return NodeSnapshot(node.label, item.number, document, ExactTime(item.virtual_time_ns, item.kind_tag))


def _by_label(items: Iterable[_Item], at_ms: Callable[[_Item], int]) -> Iterator[_Item]:
    """Sort items of the same millisecond by label. The input is sorted by time, and the items of one node keep their order."""
    for _, together in groupby(items, key=at_ms):
        yield from sorted(together, key=lambda item: item.label)


def _stage_indices(stages: list[str]) -> dict[str, int]:
    """Number the stages by the numbers at the end of their ids. If these are not distinct, use the declared order."""
    ends = [_NUMBERED.fullmatch(stage) for stage in stages]
    numbers = [int(end[1]) for end in ends if end is not None]
    if len(dict.fromkeys(numbers)) != len(stages):
        numbers = [*range(len(stages))]
    return dict(zip(stages, numbers, strict=True))


def _scenario(bundle: Bundle) -> dict[str, Any]:
    try:
        return tomllib.loads(bundle.scenario_text)
    except (ValueError, RecursionError) as error:
        raise bundle.malformed(SCENARIO, "(root)", f"not TOML: {error}") from None


def _declared(bundle: Bundle, scenario: dict[str, Any], table: str) -> list[dict[str, Any]]:
    entries = scenario.get(table, [])
    if not isinstance(entries, list):
        raise bundle.malformed(SCENARIO, table, "must be an array of tables")
    for index, entry in enumerate(entries):
        name = entry.get("id") if isinstance(entry, dict) else None
        if not isinstance(name, str) or not is_valid_id(name):
            raise bundle.malformed(SCENARIO, f"{table}[{index}].id", ID_RULE)
    return entries
