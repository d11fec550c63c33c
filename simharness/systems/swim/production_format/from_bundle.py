"""Present a simharness bundle as if the real SWIM deployment ("production") had recorded it.

A *bundle* is the output directory of a simulated or live run. `Simulated` gives it the same
interface as `archive.Archive`, so that summaries and calibration work on both, and `export` can
write it out (specification §9.5).

In production, every record belongs to a node. A bundle also has events from relays and from the
simulation engine, so those get *synthetic* nodes. Each node has a name (its id in the scenario) and
a *label* (its directory in an archive).
"""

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

_ENGINE_NAME: Final = ""
_UNSAFE_CHARACTER: Final = re.compile(r"[^A-Za-z0-9._-]")
_MAX_NAME_LENGTH: Final = 64
_TRAILING_NUMBER: Final = re.compile(r".*?([0-9]{1,9})")
_Item = TypeVar("_Item", NodeEvent, NodeSnapshot)


class Simulated:
    """A bundle, viewed in production's format.

    The constructor scans the bundle to find its nodes, and no field changes afterwards. Each
    iteration reads and translates the bundle again.

    Args:
        bundle: The bundle. Its hashes are not checked here.

    Raises:
        InputError: If a file of the bundle is malformed. Every iteration can raise it too.
    """

    def __init__(self, bundle: Bundle) -> None:
        self.bundle = bundle
        scenario = _parse_scenario(bundle)
        self._host_kinds = {peer["id"]: peer.get("kind") for peer in _declared_entries(bundle, scenario, "peers")}
        """Host -> its kind. The declared peers come first, then any other hosts with records."""
        relays = [relay["id"] for relay in _declared_entries(bundle, scenario, "relays")]
        self._relays = dict.fromkeys(relay for relay in relays if relay not in self._host_kinds)
        self._exit_reasons: dict[str, str] = {}
        """The exit reason of each process that ended by itself, by host."""
        self._is_dead: dict[str, bool] = {}
        """For each peer that was killed, whether it was still down at the end of the run."""
        self._hops: dict[tuple[str, str], str] = {}
        """The relay between two hosts, for pairs whose events name one."""
        has_engine = self._read_participants()

        self.facts: CaptureFacts = CaptureFacts(
            run_id=_make_run_id(scenario.get("name"), bundle.manifest["seed"]),
            start_ms=0,
            end_ms=bundle.manifest["termination"]["at_ns"] // NS_PER_MS,
            finalize_received=bundle.manifest["finalize_received"],
        )
        stages = _stage_indices([host for host, kind in self._host_kinds.items() if kind == roles.STAGE])
        nodes = [self._make_host_node(host, stages) for host in self._host_kinds]
        nodes += [self._make_node(relay, node_id(relay), roles.RELAY, synthetic=True) for relay in self._relays]
        if has_engine:
            nodes.append(self._make_node(_ENGINE_NAME, roles.ENGINE_ID, roles.ENGINE, synthetic=True))
        self.nodes: tuple[Node, ...] = labelled(nodes)
        self.names: NodeNames = NodeNames(self.nodes)
        self.unknown_types: Mapping[str, int] = MappingProxyType({})
        self._by_name = {node.name: node for node in self.nodes}

    def events(self) -> Iterator[NodeEvent]:
        """Yield the event records by (`wall_ms`, label, `monotonic_seq`), derived ones included."""
        return _break_ties_by_label(
            (event for _, event in self._translate_events()), lambda event: event.record["wall_ms"]
        )

    def snapshots(self) -> Iterator[NodeSnapshot]:
        """Yield the snapshots by (`wall_ms`, label, `monotonic_seq`)."""
        return _break_ties_by_label(self._translate_snapshots(), lambda snapshot: snapshot.document["wall_ms"])

    def event_lines(self) -> Iterator[EventLine]:
        """Yield the events of the bundle unchanged."""
        return self.bundle.events()

    def snapshot_files(self) -> Iterator[SnapshotFile]:
        """Yield the snapshots of the bundle unchanged."""
        return self.bundle.snapshots()

    # --- nodes -----------------------------------------------------------------------------------------------------

    def _read_participants(self) -> bool:
        """Fill in the hosts, their exits and their relays. Return whether the engine needs a node."""
        has_engine = False
        for line in self.bundle.events():
            event = line.event
            if line.host_id is not None:
                self._host_kinds.setdefault(line.host_id, line.kind_tag)
                if event.get("kind") == "worker_exited" and type(event.get("reason")) is str:
                    self._exit_reasons[line.host_id] = event["reason"]
                continue
            if line.kind_tag == "mutation":
                self._follow_mutation(event.get("mutation"))
            elif event.get("kind") == "RelayEnqueue":
                self._hops[str(event.get("from")), str(event.get("to"))] = str(event.get("relay"))
            if self._emitter_name(line) == _ENGINE_NAME:
                has_engine = True
        for snapshot in self.bundle.snapshots():
            self._host_kinds.setdefault(snapshot.host_id, snapshot.kind_tag)
        return has_engine

    def _follow_mutation(self, mutation: Any) -> None:
        """Track kills and restarts of peers. A mutation is an injected fault or its repair."""
        if not isinstance(mutation, dict) or type(mutation.get("peer")) is not str:
            return
        if mutation.get("kind") == "peer_kill":
            self._is_dead[mutation["peer"]] = True
        elif mutation.get("kind") == "peer_resurrect":
            self._is_dead[mutation["peer"]] = False
            self._exit_reasons.pop(mutation["peer"], None)

    def _emitter_name(self, line: EventLine) -> str:
        """Return the name of the node that an event belongs to: a host, a relay or the engine."""
        if line.host_id is not None:
            return line.host_id
        for name in (line.event.get("relay"), line.event.get("from")):
            if type(name) is str and name in self._relays:
                return name
        return _ENGINE_NAME

    def _make_host_node(self, host: str, stages: dict[str, int]) -> Node:
        if host in stages:
            node = self._make_node(host, node_id(host), roles.STAGE, stage_index=stages[host], stage_count=len(stages))
        else:
            node = self._make_node(host, node_id(host), role=host)

        # A process gets a finalize record unless it was killed or cut short by an aborted run.
        run_end_reason = self.bundle.manifest["termination"]["reason"]
        was_cut_short = run_end_reason == "aborted" and host not in self._exit_reasons
        if self._is_dead.get(host) or was_cut_short:
            return node
        reason = self._exit_reasons.get(host, run_end_reason)
        return node._replace(finalize={"exit_reason": reason}, finalize_recorded=True)

    def _make_node(
        self,
        name: str,
        id_bytes: bytes,
        role: str,
        *,
        synthetic: bool = False,
        stage_index: int | None = None,
        stage_count: int | None = None,
    ) -> Node:
        """Build a node and its boot record. The label stays empty until `labelled` assigns it."""
        id_hex = id_bytes.hex()
        identity = {
            "node_id_hex": id_hex,
            "node_id_short": id_hex[: roles.SHORT],
            "role": role,
            "run_id": self.facts.run_id,
            "process_start_unix_ms": 0,
            "boot_sequence": 0,
            "stage_index": stage_index,
            "stage_count": stage_count,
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
        return Node(
            label="",
            node_id=id_bytes,
            name=name,
            identity=identity,
            role=role,
            stage_index=stage_index,
            synthetic=synthetic,
        )

    # --- records ---------------------------------------------------------------------------------------------------

    def _translate_events(self) -> Iterator[tuple[int, NodeEvent]]:
        """Yield every record with its virtual time, in the order of the bundle's lines."""
        emitters = {node.name: Emitter(node.name, {}) for node in self.nodes}
        connections = ConnectionTracker(self._hops, self.names)
        record_counts = Counter[str]()

        def add_envelope(payload: dict[str, Any], node: Node, at_ns: int) -> dict[str, Any]:
            record_counts[node.label] += 1
            return {
                "node_id": list(node.node_id or b""),
                "monotonic_seq": record_counts[node.label],
                "wall_ms": at_ns // NS_PER_MS,
                **payload,
            }

        for line, following in pairwise(chain(self.bundle.events(), (None,))):
            assert line is not None, "only `following` can be None"
            at_ns = line.virtual_time_ns
            node = self._by_name[self._emitter_name(line)]
            payload = to_production(line.event, emitters[node.name], at_ns, self.names)
            derived = connections.derive_record(node.name, line, payload, following)
            if derived is not None:
                yield at_ns, NodeEvent(node.label, add_envelope(derived, node, at_ns), exact=None)
            exact = Exact(at_ns, line.line, line.kind_tag)
            yield at_ns, NodeEvent(node.label, add_envelope(payload, node, at_ns), exact)

    def _translate_snapshots(self) -> Iterator[NodeSnapshot]:
        """Yield every snapshot, after replaying the events up to and including its time.

        Production's snapshots summarise a node's records so far, which a bundle's snapshots do not.
        """
        reachability = {node.label: Reachability() for node in self.nodes}
        record_counts = Counter[str]()
        events = self._translate_events()
        upcoming = next(events, None)
        for item in self.bundle.snapshots():
            while upcoming is not None:
                at_ns, event = upcoming
                if at_ns > item.virtual_time_ns:
                    break
                reachability[event.label].follow(event.record)
                record_counts[event.label] += 1
                upcoming = next(events, None)
            node = self._by_name[item.host_id]
            yield self._translate_snapshot(item, node, reachability[node.label], record_counts[node.label])

    def _translate_snapshot(
        self, item: SnapshotFile, node: Node, reachability: Reachability, record_count: int
    ) -> NodeSnapshot:
        try:
            state = tier2(item.snapshot)
        except ValueError as error:
            path = f"snapshots/{item.host_id}/{item.number}.json"
            raise self.bundle.malformed(path, "snapshot", str(error)) from None
        body: dict[str, Any] = {"reachability": reachability.rows(opinions(state))}
        if state is not None:
            body["swim"] = state
        document = {
            "identity": node.identity,
            "run_id": self.facts.run_id,
            "snapshot_id": f"{(node.node_id or b'').hex()[: roles.SHORT]}-{item.number}",
            "wall_ms": item.virtual_time_ns // NS_PER_MS,
            "monotonic_seq": record_count,
            "trigger": {"kind": "OnDemand"},
            "body": body,
        }
        return NodeSnapshot(node.label, item.number, document, ExactTime(item.virtual_time_ns, item.kind_tag))


def _make_run_id(scenario_name: Any, seed: int) -> str:
    """Return an id that is safe to use as the name of an archive's top directory."""
    safe_name = ""
    if type(scenario_name) is str:
        safe_name = _UNSAFE_CHARACTER.sub("_", scenario_name)[:_MAX_NAME_LENGTH].lstrip(".")
    return f"{safe_name or 'run'}-{seed}"


def _break_ties_by_label(items: Iterable[_Item], at_ms: Callable[[_Item], int]) -> Iterator[_Item]:
    """Sort items of the same millisecond by label. The input is sorted by time, and the items of one node keep their order."""
    for _, simultaneous in groupby(items, key=at_ms):
        yield from sorted(simultaneous, key=lambda item: item.label)


def _stage_indices(stages: list[str]) -> dict[str, int]:
    """Number pipeline stages by the digits that end their ids, or by position if that is ambiguous."""
    matches = [_TRAILING_NUMBER.fullmatch(stage) for stage in stages]
    numbers = [int(match[1]) for match in matches if match is not None]
    if len(dict.fromkeys(numbers)) != len(stages):
        numbers = [*range(len(stages))]
    return dict(zip(stages, numbers, strict=True))


def _parse_scenario(bundle: Bundle) -> dict[str, Any]:
    try:
        return tomllib.loads(bundle.scenario_text)
    except (ValueError, RecursionError) as error:
        raise bundle.malformed(SCENARIO, "(root)", f"not TOML: {error}") from None


def _declared_entries(bundle: Bundle, scenario: dict[str, Any], table: str) -> list[dict[str, Any]]:
    entries = scenario.get(table, [])
    if not isinstance(entries, list):
        raise bundle.malformed(SCENARIO, table, "must be an array of tables")
    for index, entry in enumerate(entries):
        name = entry.get("id") if isinstance(entry, dict) else None
        if not isinstance(name, str) or not is_valid_id(name):
            raise bundle.malformed(SCENARIO, f"{table}[{index}].id", ID_RULE)
    return entries
