"""Compute the sections of `summary.md`, the overview of a SWIM run.

The sections match the post-processor of the real deployment ("production"), and the input is in
production's format. Nodes are identified by their *label*, and a *dial* is a connection attempt.

Event records have been validated, so their fields are indexed directly. Most blocks of a snapshot
have not, so they are read with the tolerant helpers `object_at`, `entries` and `int_or_zero`. Free
text from the run goes through `cell`, so that it cannot break a line or a table.
"""

from collections import Counter, defaultdict
from typing import Any, Final, NamedTuple

import msgspec

from simharness.systems.swim.calibration.distances import distribution
from simharness.systems.swim.production_format.capture import NodeEvent, NodeSnapshot
from simharness.systems.swim.production_format.event_types import CUSTOM, TYPES
from simharness.systems.swim.production_format.node_names import RELAY, SHORT, NodeNames, is_node_id
from simharness.systems.swim.production_format.open_run import Capture
from simharness.systems.swim.production_format.reachability import outcome_text

UNKNOWN: Final = "?"


def cell(value: Any) -> str:
    """Format a value, escaping tabs, newlines and other unprintable characters."""
    text = str(value)
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in text)


def flag(value: bool) -> str:  # noqa: FBT001  # it is the value that is shown
    """Return a boolean in JSON spelling."""
    return "true" if value else "false"


def cell_or_unknown(value: Any) -> str:
    """Return a value as text, or a question mark if it is null."""
    return UNKNOWN if value is None else cell(value)


def object_at(document: Any, *path: str) -> dict[str, Any]:
    """Return the object at a path of keys, or an empty one if it is missing."""
    for key in path:
        document = document.get(key) if isinstance(document, dict) else None
    return document if isinstance(document, dict) else {}


def entries(holder: dict[str, Any], field: str) -> list[dict[str, Any]]:
    """Return the objects of an array, or an empty list if the array is missing."""
    value = holder.get(field)
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list) else []


def int_or_zero(value: Any) -> int:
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


class _Traffic(msgspec.Struct):
    """The number of messages, their total size in bytes, and the gossip items in them."""

    count: int = 0
    size: int = 0
    items: int = 0

    def add(self, size: int, items: int = 0) -> None:
        self.count += 1
        self.size += size
        self.items += items


class _Dials(msgspec.Struct):
    started: int = 0
    succeeded: int = 0
    failed: int = 0
    last_outcome_record: dict[str, Any] | None = None

    @property
    def in_flight(self) -> int:
        return self.started - self.succeeded - self.failed


class _NearestSnapshot(NamedTuple):
    distance_ms: int
    body: dict[str, Any]


class _Probe(msgspec.Struct):
    """A SWIM probe. It is pending until it has a round-trip time or has timed out."""

    sent_ms: int
    rtt_ms: int | None = None
    timed_out: bool = False


class _ProbeTimes:
    """SWIM probes by observer and target, in total and per 5 s of sending time.

    A probe is matched with its acknowledgement by (target, sequence, kind), and the first answer counts. A round trip is a
    difference of `wall_ms`.
    """

    def __init__(self, names: NodeNames) -> None:
        self._names = names
        self._probes: dict[tuple[str, str], list[_Probe]] = defaultdict(list)
        self._in_flight: dict[tuple[str, bytes, int, str], _Probe] = {}
        self._budgets: dict[tuple[str, str], dict[int, None]] = defaultdict(dict)
        """The distinct timeouts, in ticks, that expired for each (observer, target)."""

    def follow(self, label: str, record: dict[str, Any]) -> None:
        """Process the start or the end of a probe."""
        name = record["type"]
        target = bytes(record["target"])
        at_ms = record["wall_ms"]
        key = (label, target, record["sequence"], record["kind"])
        pair = (label, self._names.label_of(target))
        if name == "SwimProbeSent":
            sent = self._in_flight.get(key)
            # An indirect probe sends several PingReqs at once. They count as one probe.
            if sent is None or sent.sent_ms != at_ms:
                probe = _Probe(at_ms)
                self._in_flight[key] = probe
                self._probes[pair].append(probe)
            return
        ended = self._in_flight.pop(key, None)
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
                f"  - [{start}, {start + _BUCKET_MS}): {_probe_counts(bucket)}"
                for start, bucket in sorted(buckets.items())
            ]
        return rows


class Summary:
    """Accumulates the data for the summary of one run.

    Call `add_event` for every record, then `add_snapshot` for every snapshot, both in chronological
    order, and finally `lines`. Records must come first, because the time of the first death
    decides which snapshots are kept. Tables are keyed by node label unless stated otherwise.
    """

    def __init__(self, capture: Capture) -> None:
        self._facts = capture.facts
        self._nodes = capture.nodes
        self._names = capture.names

        # From records
        self._event_counts = Counter[str]()
        self._type_counts = Counter[tuple[str, bool]]()
        """By (type name, whether production's schema has the type)."""
        self._death: NodeEvent | None = None
        """The first transition to Dead."""
        self._last_closed_sessions: dict[str, dict[str, dict[str, Any]]] = defaultdict(dict)
        """Relay -> peer -> the latest `RelaySessionClosed` record."""
        self._probe_times = _ProbeTimes(capture.names)
        self._responses: list[str] = []
        self._gossip: dict[tuple[str, str], _Traffic] = defaultdict(_Traffic)
        """By (node, payload kind)."""
        self._by_kind: dict[tuple[str, str, str], _Traffic] = defaultdict(_Traffic)
        """By (node, direction, message kind)."""
        self._by_peer: dict[tuple[str, str, str], _Traffic] = defaultdict(_Traffic)
        """By (node, direction, peer)."""
        self._dials: dict[str, _Dials] = defaultdict(_Dials)
        """By the node that was dialled."""

        # From snapshots
        self._snapshot_counts = Counter[str]()
        self._near_death: dict[str, _NearestSnapshot] = {}
        self._relay_counters: dict[str, dict[str, Any]] = {}
        self._dial_failures: dict[tuple[str, str], Any] = {}
        """(node, peer id in hex) -> the reason for the latest failure."""
        self._host_probes: dict[str, list[dict[str, Any]]] = {}
        self._first_kernel_stats: dict[str, dict[str, Any]] = {}
        self._last_kernel_stats: dict[str, dict[str, Any]] = {}

    def add_event(self, event: NodeEvent) -> None:
        """Add a record to the totals."""
        label = event.label
        record = event.record
        name = record["type"]
        self._event_counts[label] += 1
        display_name = f"{CUSTOM}({record['kind']})" if name == CUSTOM else name
        self._type_counts[display_name, name in TYPES] += 1
        match name:
            case "SwimTransition" if self._death is None and record["to"] == "Dead":
                self._death = event
            case "SwimProbeSent" | "SwimProbeAcked" | "SwimProbeTimedOut":
                self._probe_times.follow(label, record)
            case "GossipReceived":
                self._gossip[label, record["payload_kind"]].add(record["payload_bytes"], record["item_count"])
            case "MessageSent":
                self._by_kind[label, "sent", record["kind"]].add(record["size"])
                self._by_peer[label, "->", self._names.label_of(record["peer"])].add(record["size"])
            case "MessageReceived":
                self._by_kind[label, "recv", record["kind"]].add(record["size"])
                self._by_peer[label, "<-", self._names.label_of(record["peer"])].add(record["size"])
            case "DialStarted":
                self._dials[self._names.label_of(record["peer"])].started += 1
            case "DialOutcome":
                self._add_dial_outcome(record)
            case "InferenceResponseSent":
                self._responses.append(self._describe_response(label, record))
            case "RelaySessionClosed":
                self._last_closed_sessions[label][self._names.label_of_hex(record["peer_node_id_hex"])] = record

    def _add_dial_outcome(self, record: dict[str, Any]) -> None:
        dials = self._dials[self._names.label_of(record["peer"])]
        dials.last_outcome_record = record
        if record["outcome"] == "Success":
            dials.succeeded += 1
        else:
            dials.failed += 1

    def add_snapshot(self, snapshot: NodeSnapshot) -> None:
        """Keep the parts of a snapshot that the summary needs."""
        label = snapshot.label
        body = snapshot.document["body"]
        self._snapshot_counts[label] += 1
        if self._death is not None:
            distance_ms = abs(snapshot.document["wall_ms"] - self._death.record["wall_ms"])
            if label not in self._near_death or distance_ms < self._near_death[label].distance_ms:
                self._near_death[label] = _NearestSnapshot(distance_ms, body)
        if object_at(body, "relay_server"):
            self._relay_counters[label] = body["relay_server"]
        for entry in entries(object_at(body, "iroh"), "connection_cache"):
            if entry.get("last_failure_reason") is not None:
                self._dial_failures[label, str(entry.get("peer_node_id_hex"))] = entry["last_failure_reason"]
        if object_at(body, "probes"):
            self._host_probes[label] = entries(body["probes"], "probes")
        kernel = object_at(body, "host", "network", "udp_kernel_stats")
        if kernel:
            self._first_kernel_stats.setdefault(label, kernel)
            self._last_kernel_stats[label] = kernel

    def lines(self) -> list[str]:
        """Return all sections in production's order. A section without data says so."""
        sections = (
            ("Run", self._run_facts, ""),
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
            ("Event totals (by type)", self._event_totals, "no events"),
        )
        lines = []
        for heading, build_section, placeholder in sections:
            lines += ["", f"## {heading}", ""]
            lines += build_section() or [f"- {placeholder}"]
        return lines

    def _run_facts(self) -> list[str]:
        """Return the size and duration of the run. Unknown times are left out."""
        start_ms = self._facts.start_ms
        end_ms = self._facts.end_ms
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
            counts = f"snapshots={self._snapshot_counts[node.label]}, events={self._event_counts[node.label]}"
            rows.append(f"- **{node.label}** ({cell_or_unknown(node.role)}) {short}{orphan}")
            rows.append(f"  {counts}, finalize_recorded={flag(node.finalize_recorded)}")
        return rows

    def _hosts(self) -> list[str]:
        return [
            f"- {node.label}: {'boot record absent' if node.identity is None else _format_fields(node.identity, _HOST_FIELDS)}"
            for node in self._nodes
        ]

    def _first_death(self) -> list[str]:
        """Return the first transition to Dead, with the snapshots of observer and peer that are nearest to it.

        The probes here are UDP echoes between a host and the collector, not SWIM probes. They show that a host had a network
        connection, not that the two peers could reach each other.
        """
        if self._death is None:
            return []
        observer = self._death.label
        record = self._death.record
        peer = self._names.label_of(record["peer"])
        bodies = {label: nearest.body for label, nearest in self._near_death.items()}
        observer_body = bodies.get(observer, {})
        peer_body = bodies.get(peer, {})
        return [
            f"- observer: {observer}",
            f"- peer: {peer}",
            f"- time_ms: {record['wall_ms']}",
            f"- reason: {cell(record['reason'])}",
            f"- observer-side conn_type: {_connection_type(observer_body, bytes(record['peer']).hex())}",
            f"- peer-side conn_type: {_connection_type(peer_body, bytes(record['node_id']).hex())}",
            f"- observer probes_ok_at_transition: {_probes_ok(observer_body)}",
            f"- peer probes_ok_at_transition: {_probes_ok(peer_body)}",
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
            for peer, record in sorted(self._last_closed_sessions[relay.label].items()):
                relay_hex = "" if relay.node_id is None else relay.node_id.hex()
                failure = self._dial_failures.get((peer, relay_hex))
                rows.append(
                    f"  - {cell(peer)}: {_describe_close(record)}, last_failure_reason={cell_or_unknown(failure)}"
                )
        return rows

    def _probe_outcomes(self) -> list[str]:
        """Return the host-level UDP probes in the latest snapshot of each node that contains any."""
        rows = []
        for label, probes in sorted(self._host_probes.items()):
            for probe in sorted(probes, key=lambda probe: (str(probe.get("kind")), str(probe.get("target")))):
                name = f"{cell(probe.get('kind'))}/{cell(probe.get('target'))}"
                outcome = (
                    f"{cell_or_unknown(probe.get('last_outcome'))} rtt_ms={cell_or_unknown(probe.get('last_rtt_ms'))}"
                )
                successes = f"{int_or_zero(probe.get('successes'))}/{int_or_zero(probe.get('attempts'))}"
                rows.append(f"- {label}: {name} {outcome} {successes}")
        return rows

    def _kernel_drops(self) -> list[str]:
        """Return the kernel's UDP counters that changed between each node's first and last snapshot."""
        if not self._last_kernel_stats:
            return []
        rows = []
        for label, last in sorted(self._last_kernel_stats.items()):
            first = self._first_kernel_stats[label]
            deltas = {name: int_or_zero(last[name]) - int_or_zero(first.get(name)) for name in last}
            changes = " ".join(f"{cell(name)} {delta:+}" for name, delta in deltas.items() if delta)
            if changes:
                rows.append(f"- {label}: {changes}")
        return rows or ["- no counter changed"]

    def _gossip_receipts(self) -> list[str]:
        return [
            f"- {label}: {cell(kind)} x {traffic.count} ({traffic.size} B, {traffic.items} items)"
            for (label, kind), traffic in sorted(self._gossip.items())
        ]

    def _describe_response(self, label: str, record: dict[str, Any]) -> str:
        target = record.get("target_peer")
        shown = self._names.label_of(target) if is_node_id(target) else self._names.label_of_hex(target)
        request = f"request {cell_or_unknown(record.get('request_id'))}, {record['byte_size']} B"
        return f"- {label} -> {cell(shown)}: {request}, {cell(record['send_outcome'])}, at {record['wall_ms']} ms"

    def _bandwidth(self) -> list[str]:
        if not self._by_kind:
            return []
        return ["By kind:", "", *_traffic_lines(self._by_kind), "", "By peer:", "", *_traffic_lines(self._by_peer)]

    def _dials_by_target(self) -> list[str]:
        if not self._dials:
            return []
        total = _Dials(
            started=sum(dials.started for dials in self._dials.values()),
            succeeded=sum(dials.succeeded for dials in self._dials.values()),
            failed=sum(dials.failed for dials in self._dials.values()),
        )
        rows = [
            f"started={total.started}, succeeded={total.succeeded}, failed={total.failed}, in-flight={total.in_flight}",
            "",
            "| peer | started | succeeded | failed | in-flight | last_outcome | last_outcome_at_ms |",
            "|---|---|---|---|---|---|---|",
        ]
        for peer, dials in sorted(self._dials.items()):
            cells = [peer, dials.started, dials.succeeded, dials.failed, dials.in_flight]
            record = dials.last_outcome_record
            if record is None:
                cells += ["none", "none"]
            else:
                cells += [cell(outcome_text(record["outcome"])).replace("|", "/"), record["wall_ms"]]
            rows.append(f"| {' | '.join(map(str, cells))} |")
        return rows

    def _event_totals(self) -> list[str]:
        """Return the number of records of each type. Types that production's schema does not know are marked."""
        return [
            f"- {cell(name)}: {count}" + ("" if in_schema else " (unknown type)")
            for (name, in_schema), count in sorted(self._type_counts.items())
        ]


def _traffic_lines(table: dict[tuple[str, str, str], _Traffic]) -> list[str]:
    lines = []
    for (label, direction, kind_or_peer), traffic in sorted(table.items()):
        lines.append(f"- {label} {direction} {cell(kind_or_peer)} x {traffic.count} ({traffic.size} B)")
    return lines


def _format_fields(document: dict[str, Any], fields: dict[str, str]) -> str:
    return " ".join(f"{name}={cell_or_unknown(document.get(field))}" for name, field in fields.items())


def _describe_close(record: dict[str, Any]) -> str:
    cause = f"closed by {cell(record['close_initiator'])} ({cell(record['close_reason'])})"
    return f"{cause} after {record['duration_ms']} ms, rx={record['bytes_rx']} tx={record['bytes_tx']}"


def _probe_counts(probes: list[_Probe]) -> str:
    rtts = [probe.rtt_ms for probe in probes if probe.rtt_ms is not None]
    timed_out = sum(probe.timed_out for probe in probes)
    times = "(no acks)"
    if rtts:
        rtt_distribution = distribution(rtts)
        times = f"median={rtt_distribution.at(50)} p95={rtt_distribution.at(95)} p99={rtt_distribution.at(99)}"
    pending = len(probes) - len(rtts) - timed_out
    return f"probes={len(probes)} acked={len(rtts)} timed_out={timed_out} pending={pending} rtt_ms {times}"


def _connection_type(body: dict[str, Any], peer_hex: str) -> str:
    for peer in entries(object_at(body, "iroh"), "peers"):
        if peer.get("peer_node_id_hex") == peer_hex and peer.get("conn_type") is not None:
            return cell(peer["conn_type"])
    return "unknown"


def _probes_ok(body: dict[str, Any]) -> str:
    """Return whether the last outcome of every host-level probe was ok."""
    outcomes = [probe.get("last_outcome") for probe in entries(object_at(body, "probes"), "probes")]
    if not outcomes:
        return "unknown"
    return "yes" if all(outcome == "ok" for outcome in outcomes) else "no"


def _relay_totals(counters: dict[str, Any]) -> str:
    reasons = counters.get("closes_by_reason")
    pairs = [pair for pair in reasons if isinstance(pair, list)] if isinstance(reasons, list) else []
    shown = ",".join(cell(":".join(map(str, pair))) for pair in pairs) or "none"
    return f"{_format_fields(counters, _RELAY_FIELDS)} closes_by_reason={shown}"
