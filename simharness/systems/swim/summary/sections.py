"""The sections of `summary.md`. They are computed in one pass over the records of a run, and one over its snapshots."""

from collections import Counter, defaultdict
from operator import add
from typing import Any, Final, TypeVar

from simharness.systems.swim.calibration.distances import distribution
from simharness.systems.swim.production_format.capture import NodeEvent, NodeSnapshot
from simharness.systems.swim.production_format.event_types import CUSTOM, TYPES
from simharness.systems.swim.production_format.node_names import RELAY, SHORT, NodeNames, is_node_id
from simharness.systems.swim.production_format.open_run import Capture
from simharness.systems.swim.production_format.reachability import outcome_text

UNKNOWN: Final = "?"


def cell(value: Any) -> str:
    """Return a value as text for one line and one TSV cell."""
    text = str(value)
    return text if text.isprintable() else "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


def flag(value: bool) -> str:  # noqa: FBT001  # it is the value that is shown
    """Return a boolean in JSON spelling."""
    return "true" if value else "false"


def known(value: Any) -> str:
    """Return a value as text, or a question mark if it is null."""
    return UNKNOWN if value is None else cell(value)


def block(document: Any, *path: str) -> dict[str, Any]:
    """Return the object at a path of keys, or an empty one if it is missing."""
    for key in path:
        document = document.get(key) if isinstance(document, dict) else None
    return document if isinstance(document, dict) else {}


def entries(holder: dict[str, Any], field: str) -> list[dict[str, Any]]:
    """Return the objects of an array, or an empty list if the array is missing."""
    value = holder.get(field)
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list) else []


def number(value: Any) -> int:
    """Return a counter, or 0 if the value is not an integer."""
    return value if type(value) is int else 0


_BUCKET_MS: Final = 5_000
_HOST_FIELDS: Final = {
    "rental": "vastai_contract_id",
    "ip": "host_ip_public",
    "dc": "datacenter_id",
    "country": "host_country",
    "container": "container_id",
    "hostname": "hostname",
    "relay": "home_relay_url_at_boot",
    "iroh": "iroh_version",
    "git": "git_sha",
}
_RELAY_FIELDS: Final = {
    "active": "active_sessions",
    "opens": "total_opens",
    "closes": "total_closes",
    "rx": "bytes_rx_total",
    "tx": "bytes_tx_total",
}

_Key = TypeVar("_Key")
_Sums = dict[_Key, tuple[int, ...]]
_Traffic = _Sums[tuple[str, str, str]]
"""(node, direction, kind or peer) -> number of messages, and their total size in bytes."""


class _Probe:
    """One probe. All PingReqs that were sent for it count as one."""

    __slots__ = ("rtt_ms", "sent_ms", "timed_out")

    def __init__(self, sent_ms: int) -> None:
        self.sent_ms = sent_ms
        self.rtt_ms: int | None = None
        self.timed_out = False


class _ProbeTimes:
    """SWIM probes by observer and target, in total and per 5 s of sending time.

    A probe is matched with its acknowledgement by (target, sequence, kind), and the first answer counts. A round trip is a
    difference of `wall_ms`.
    """

    def __init__(self, names: NodeNames) -> None:
        self._names = names
        self._probes: dict[tuple[str, str], list[_Probe]] = defaultdict(list)
        self._open: dict[tuple[str, bytes, int, str], _Probe] = {}
        self._budgets: dict[tuple[str, str], dict[int, None]] = defaultdict(dict)

    def follow(self, label: str, record: dict[str, Any]) -> None:
        """Process the start or the end of a probe."""
        name, target, at_ms = record["type"], bytes(record["target"]), record["wall_ms"]
        key = (label, target, record["sequence"], record["kind"])
        pair = (label, self._names.label_of(target))
        if name == "SwimProbeSent":
            sent = self._open.get(key)
            if sent is None or sent.sent_ms != at_ms:
                self._open[key] = probe = _Probe(at_ms)
                self._probes[pair].append(probe)
            return
        ended = self._open.pop(key, None)
        if name == "SwimProbeTimedOut":
            self._budgets[pair][record["budget_ticks"]] = None
            if ended is not None:
                ended.timed_out = True
        elif ended is not None:
            ended.rtt_ms = at_ms - ended.sent_ms

    def lines(self) -> list[str]:
        """Return one line per pair, each followed by one line per 5 s."""
        rows = []
        for pair, probes in sorted(self._probes.items()):
            budgets = ",".join(map(str, sorted(self._budgets[pair]))) or UNKNOWN
            rows.append(f"- {' -> '.join(pair)}: {_probe_counts(probes)} timeout_budget_ticks={budgets}")
            buckets: dict[int, list[_Probe]] = defaultdict(list)
            for probe in probes:
                buckets[probe.sent_ms // _BUCKET_MS * _BUCKET_MS].append(probe)
            rows += [
                f"  - [{start}, {start + _BUCKET_MS}): {_probe_counts(inside)}"
                for start, inside in sorted(buckets.items())
            ]
        return rows


class Summary:
    """The sections of one run. Pass it all records, then all snapshots, both sorted by (`wall_ms`, label, `monotonic_seq`)."""

    def __init__(self, capture: Capture) -> None:
        self._facts, self._nodes, self._names = capture.facts, capture.nodes, capture.names
        self._events, self._snapshots = Counter[str](), Counter[str]()
        self._types = Counter[tuple[str, bool]]()
        self._death: NodeEvent | None = None
        self._near_death: dict[str, tuple[int, dict[str, Any]]] = {}
        self._closes: dict[str, dict[str, dict[str, Any]]] = defaultdict(dict)
        self._relay_counters: dict[str, dict[str, Any]] = {}
        self._dial_failures: dict[tuple[str, str], Any] = {}
        self._host_probes: dict[str, list[dict[str, Any]]] = {}
        self._probe_times = _ProbeTimes(capture.names)
        self._kernel: dict[str, list[dict[str, Any]]] = {}
        self._gossip: _Sums[tuple[str, str]] = {}
        self._responses: list[str] = []
        self._by_kind: _Traffic = {}
        self._by_peer: _Traffic = {}
        self._dials: _Sums[str] = {}
        self._last_dials: dict[str, dict[str, Any]] = {}

    def event(self, event: NodeEvent) -> None:
        """Process a record."""
        label, record = event.label, event.record
        name = record["type"]
        self._events[label] += 1
        self._types[f"{CUSTOM}({record['kind']})" if name == CUSTOM else name, name in TYPES] += 1
        match name:
            case "SwimTransition" if self._death is None and record["to"] == "Dead":
                self._death = event
            case "SwimProbeSent" | "SwimProbeAcked" | "SwimProbeTimedOut":
                self._probe_times.follow(label, record)
            case "GossipReceived":
                _add(self._gossip, (label, record["payload_kind"]), 1, record["payload_bytes"], record["item_count"])
            case "MessageSent" | "MessageReceived":
                way, arrow = ("sent", "->") if name == "MessageSent" else ("recv", "<-")
                _add(self._by_kind, (label, way, record["kind"]), 1, record["size"])
                _add(self._by_peer, (label, arrow, self._names.label_of(record["peer"])), 1, record["size"])
            case "DialStarted":
                _add(self._dials, self._names.label_of(record["peer"]), 1, 0, 0)
            case "DialOutcome":
                peer, good = self._names.label_of(record["peer"]), record["outcome"] == "Success"
                _add(self._dials, peer, 0, good, not good)
                self._last_dials[peer] = record
            case "InferenceResponseSent":
                self._responses.append(self._response(label, record))
            case "RelaySessionClosed":
                self._closes[label][self._names.label_of_hex(record["peer_node_id_hex"])] = record

    def snapshot(self, snapshot: NodeSnapshot) -> None:
        """Process a snapshot. Production's blocks may be missing or malformed."""
        label, body = snapshot.label, snapshot.document["body"]
        self._snapshots[label] += 1
        if self._death is not None:
            distance_ms = abs(snapshot.document["wall_ms"] - self._death.record["wall_ms"])
            if label not in self._near_death or distance_ms < self._near_death[label][0]:
                self._near_death[label] = distance_ms, body
        if block(body, "relay_server"):
            self._relay_counters[label] = body["relay_server"]
        for entry in entries(block(body, "iroh"), "connection_cache"):
            if entry.get("last_failure_reason") is not None:
                self._dial_failures[label, str(entry.get("peer_node_id_hex"))] = entry["last_failure_reason"]
        if block(body, "probes"):
            self._host_probes[label] = entries(body["probes"], "probes")
        kernel = block(body, "host", "network", "udp_kernel_stats")
        if kernel:
            self._kernel[label] = [self._kernel.get(label, [kernel])[0], kernel]

    def lines(self) -> list[str]:
        """Return all sections in production's order. A section without data says so."""
        sections = (
            ("Run", self._run, ""),
            ("Nodes", self._node_counts, "no node"),
            ("Hosts", self._hosts, "no node"),
            ("First peer to go Dead", self._first_death, "no peer went Dead"),
            ("Relay sessions", self._relay_sessions, "no node has the role relay"),
            ("Probe outcomes", self._probe_outcomes, "no host-level probes recorded"),
            ("Probe RTT distribution", self._probe_times.lines, "no SWIM probes recorded"),
            ("Kernel network drops", self._kernel_drops, "no kernel counters recorded"),
            ("Gossip receipts (by node, by kind)", self._gossip_receipts, "no gossip receipts recorded"),
            ("Inference responses", lambda: self._responses, "no inference responses recorded"),
            ("Bandwidth (by node, by kind and peer)", self._bandwidth, "no messages recorded"),
            ("Per-peer dials", self._dials_by_target, "no dials recorded"),
            ("Event totals (by type)", self._totals, "no events"),
        )
        return [
            line
            for heading, content, without in sections
            for line in ("", f"## {heading}", "", *(content() or [f"- {without}"]))
        ]

    def _run(self) -> list[str]:
        """Return the size and duration of the run. Unknown times are left out."""
        start_ms, end_ms = self._facts.start_ms, self._facts.end_ms
        times = {"run_start_ms": start_ms, "run_end_ms": end_ms}
        if start_ms is not None and end_ms is not None:
            times["duration_ms"] = end_ms - start_ms
        return [
            f"- nodes: {sum(not node.orphan for node in self._nodes)}",
            f"- finalize_received: {flag(self._facts.finalize_received)}",
            *(f"- {name}: {value}" for name, value in times.items() if value is not None),
        ]

    def _node_counts(self) -> list[str]:
        rows = []
        for node in self._nodes:
            short = UNKNOWN if node.node_id is None else node.node_id.hex()[:SHORT]
            orphan = " (not in the manifest)" if node.orphan else ""
            counts = f"snapshots={self._snapshots[node.label]}, events={self._events[node.label]}"
            rows.append(f"- **{node.label}** ({known(node.role)}) {short}{orphan}")
            rows.append(f"  {counts}, finalize_recorded={flag(node.finalize_recorded)}")
        return rows

    def _hosts(self) -> list[str]:
        return [
            f"- {node.label}: {'boot record absent' if node.identity is None else _fields(node.identity, _HOST_FIELDS)}"
            for node in self._nodes
        ]

    def _first_death(self) -> list[str]:
        """Return the first transition to Dead, with the snapshots of observer and peer that are nearest to it.

        The probes here are UDP echoes between a host and the collector, not SWIM probes. They show that a host had a network
        connection, not that the two peers could reach each other.
        """
        if self._death is None:
            return []
        observer, record = self._death.label, self._death.record
        peer = self._names.label_of(record["peer"])
        (_, ours), (_, theirs) = (self._near_death.get(label, (0, {})) for label in (observer, peer))
        return [
            f"- observer: {observer}",
            f"- peer: {peer}",
            f"- time_ms: {record['wall_ms']}",
            f"- reason: {cell(record['reason'])}",
            f"- observer-side conn_type: {_connection(ours, bytes(record['peer']).hex())}",
            f"- peer-side conn_type: {_connection(theirs, bytes(record['node_id']).hex())}",
            f"- observer probes_ok_at_transition: {_probes_ok(ours)}",
            f"- peer probes_ok_at_transition: {_probes_ok(theirs)}",
        ]

    def _relay_sessions(self) -> list[str]:
        """Return the counters of each relay, and how the last session of each peer ended.

        The peer's own connection cache says why its last dial of the relay failed.
        """
        rows: list[str] = []
        for relay in self._nodes:
            if relay.role != RELAY:
                continue
            counters = self._relay_counters.get(relay.label)
            totals = "no relay counters recorded" if counters is None else _relay_totals(counters)
            rows.append(f"- {relay.label}: {totals}")
            for peer, record in sorted(self._closes[relay.label].items()):
                failure = self._dial_failures.get((peer, "" if relay.node_id is None else relay.node_id.hex()))
                rows.append(
                    f"  - {cell(peer)}: closed by {cell(record['close_initiator'])} ({cell(record['close_reason'])}) after "
                    f"{record['duration_ms']} ms, rx={record['bytes_rx']} tx={record['bytes_tx']}, "
                    f"last_failure_reason={known(failure)}"
                )
        return rows

    def _probe_outcomes(self) -> list[str]:
        """Return the host-level UDP probes in the latest snapshot of each node that contains any."""
        rows = [
            (label, str(probe.get("kind")), str(probe.get("target")), probe)
            for label, probes in self._host_probes.items()
            for probe in probes
        ]
        return [
            f"- {label}: {cell(kind)}/{cell(target)} {known(probe.get('last_outcome'))} rtt_ms={known(probe.get('last_rtt_ms'))} "
            f"{number(probe.get('successes'))}/{number(probe.get('attempts'))}"
            for label, kind, target, probe in sorted(rows, key=lambda row: row[:3])
        ]

    def _kernel_drops(self) -> list[str]:
        """Return the UDP error counters of the kernel that rose between the first and last snapshot of a node."""
        rows = []
        for label, (first, last) in sorted(self._kernel.items()):
            deltas = {name: number(last[name]) - number(first.get(name)) for name in last}
            risen = " ".join(f"{cell(name)} {delta:+}" for name, delta in deltas.items() if delta)
            if risen:
                rows.append(f"- {label}: {risen}")
        return rows or (["- no counter changed"] if self._kernel else [])

    def _gossip_receipts(self) -> list[str]:
        return [
            f"- {label}: {cell(kind)} x {count} ({size} B, {items} items)"
            for (label, kind), (count, size, items) in sorted(self._gossip.items())
        ]

    def _response(self, label: str, record: dict[str, Any]) -> str:
        target = record.get("target_peer")
        shown = self._names.label_of(target) if is_node_id(target) else self._names.label_of_hex(target)
        return (
            f"- {label} -> {cell(shown)}: request {known(record.get('request_id'))}, {record['byte_size']} B, "
            f"{cell(record['send_outcome'])}, at {record['wall_ms']} ms"
        )

    def _bandwidth(self) -> list[str]:
        kinds, peers = (
            [
                f"- {label} {way} {cell(what)} x {count} ({size} B)"
                for (label, way, what), (count, size) in sorted(table.items())
            ]
            for table in (self._by_kind, self._by_peer)
        )
        return ["By kind:", "", *kinds, "", "By peer:", "", *peers] if kinds else []

    def _dials_by_target(self) -> list[str]:
        if not self._dials:
            return []
        totals = map(sum, zip(*self._dials.values(), strict=True))
        heads = ("started", "succeeded", "failed", "in-flight")
        rows = [
            "| peer | started | succeeded | failed | in-flight | last_outcome | last_outcome_at_ms |",
            "|---|---|---|---|---|---|---|",
        ]
        for peer, counts in sorted(self._dials.items()):
            last = self._last_dials.get(peer)
            outcome = "none" if last is None else cell(outcome_text(last["outcome"])).replace("|", "/")
            cells = (peer, *_with_in_flight(*counts), outcome, "none" if last is None else last["wall_ms"])
            rows.append(f"| {' | '.join(map(str, cells))} |")
        shown = zip(heads, _with_in_flight(*totals), strict=True)
        return [", ".join(f"{head}={total}" for head, total in shown), "", *rows]

    def _totals(self) -> list[str]:
        """Return the number of records of each type. Types that production's schema does not know are marked."""
        return [
            f"- {cell(name)}: {count}" + ("" if in_schema else " (unknown type)")
            for (name, in_schema), count in sorted(self._types.items())
        ]


def _add(sums: _Sums[_Key], key: _Key, *amounts: int) -> None:
    sums[key] = tuple(map(add, sums[key], amounts)) if key in sums else amounts


def _fields(document: dict[str, Any], fields: dict[str, str]) -> str:
    return " ".join(f"{name}={known(document.get(field))}" for name, field in fields.items())


def _with_in_flight(started: int, succeeded: int, failed: int) -> tuple[int, int, int, int]:
    return started, succeeded, failed, started - succeeded - failed


def _probe_counts(probes: list[_Probe]) -> str:
    rtts = [probe.rtt_ms for probe in probes if probe.rtt_ms is not None]
    timed_out = sum(probe.timed_out for probe in probes)
    times = "(no acks)"
    if rtts:
        spread = distribution(rtts)
        times = f"median={spread.at(50)} p95={spread.at(95)} p99={spread.at(99)}"
    return (
        f"probes={len(probes)} acked={len(rtts)} timed_out={timed_out} pending={len(probes) - len(rtts) - timed_out} "
        f"rtt_ms {times}"
    )


def _connection(body: dict[str, Any], peer_hex: str) -> str:
    for peer in entries(block(body, "iroh"), "peers"):
        if peer.get("peer_node_id_hex") == peer_hex and peer.get("conn_type") is not None:
            return cell(peer["conn_type"])
    return "unknown"


def _probes_ok(body: dict[str, Any]) -> str:
    """Return whether the last outcome of every host-level probe was ok."""
    outcomes = [probe.get("last_outcome") for probe in entries(block(body, "probes"), "probes")]
    if not outcomes:
        return "unknown"
    return "yes" if all(outcome == "ok" for outcome in outcomes) else "no"


def _relay_totals(counters: dict[str, Any]) -> str:
    reasons = counters.get("closes_by_reason")
    pairs = [pair for pair in reasons if isinstance(pair, list)] if isinstance(reasons, list) else []
    shown = ",".join(cell(":".join(map(str, pair))) for pair in pairs) or "none"
    return f"{_fields(counters, _RELAY_FIELDS)} closes_by_reason={shown}"
