"""Decides which failures of a service an outage explains (ruling SV4).

Services answer 500 or crash while their database is down. Such a failure is excused if four things hold:

- what: it has a `Symptom`, so it is an error such as a lost connection, or an exit status;
- where: a fault has hit this service, or one that it talks to, directly or through other services;
- how: that kind of fault can cause this symptom;
- when: that fault is active, or has ended at most 30 seconds ago. A long fault ends with its backoff.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, assert_never

from simharness.search.service_rules.long_faults import short_shutdown_end_ns
from simharness.simulator.process_formats.program_events import PROGRAM_ERROR_TOLERATED, Excuse, Symptom
from simharness.simulator.process_formats.service_test import TEST_PEER
from simharness.simulator.scenario.fault_ends import ends
from simharness.simulator.scenario.mutations import (
    BandwidthDrop,
    ClockDrift,
    ClockOffset,
    ConnectionDrop,
    ConnectionReset,
    DiskCrash,
    DiskFull,
    DiskSyncFailure,
    DnsDelay,
    DnsFailure,
    DuplicateBurst,
    GiveCommand,
    Heal,
    LatencySpike,
    LossBurst,
    MessageDelay,
    MessageLoss,
    Mutation,
    OneWayCut,
    Partition,
    PeerKill,
    PeerPause,
    PeerResurrect,
    PeerSlow,
    ProcessExit,
    ProcessSignal,
    RelayBoot,
    RelayBuffer,
    RelayCapacityChange,
    RelayKill,
    RelayPeerConnDown,
    Restart,
    Stall,
    WorkerExit,
    kills_child,
    kind_of,
)
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_S

_RECOVERY_NS: Final = 30 * NS_PER_S
"""The usual timeout of pools and clients. So long after an outage, a call that began in it may still fail."""
_CRASHES: Final = (PeerKill, ProcessExit, Restart, DiskCrash)


class Outages:
    """Judges the failures of the services in one run."""

    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self._contacts: dict[tuple[str, str], None] = {}
        self.backoff_ends_ns: Mapping[Mutation, int] = {}
        """The long faults so far, each with the time by which its clients have tried again."""

    def add_contact(self, sender: str, receiver: str) -> None:
        """Note a packet. Those of the test do not count: it talks to all services, but passes no outage on."""
        if TEST_PEER not in (sender, receiver):
            self._contacts[sender, receiver] = self._contacts[receiver, sender] = None

    def judge(
        self, peer: str, failure: Mapping[str, Any], mutations: Sequence[Mutation], now_ns: int
    ) -> dict[str, Any]:
        """Return a `ProgramFailed` event as a tolerated one if an outage explains it. Else it says why none does."""
        faults = [fault for fault in mutations if fault.at_ns <= now_ns and not fault.is_end(self._scenario)]
        if not faults:
            return dict(failure)
        symptom = Symptom(failure["symptom"]) if failure.get("symptom") in list(Symptom) else None
        if objection := self._objection(peer, symptom, faults, mutations, now_ns):
            name = failure.get("unknown_class")
            if name and not self._objection(peer, Symptom.OUTAGE_ERROR, faults, mutations, now_ns):
                objection = f'its class is not a known outage error. If it is one, give {peer} outage_errors=["{name}"]'
            return {**failure, "not_excused": objection}
        return {**failure, "kind": PROGRAM_ERROR_TOLERATED, "excuse": Excuse.OUTAGE.value}

    def _objection(
        self, peer: str, symptom: Symptom | None, faults: Sequence[Mutation], mutations: Sequence[Mutation], now_ns: int
    ) -> str:
        """Return why no fault explains a failure; an empty text if one does."""
        if symptom is None:
            return "it is no lost connection, timeout or other error of an outage"
        contacts = self._contacts_of(peer)
        near = [fault for fault in faults if any(target in contacts for target in fault.peers_hit())]
        if not near:
            return f"no fault has hit {peer} or a service that it talks to"
        kinds = ", ".join(dict.fromkeys(map(kind_of, near)))
        near = [fault for fault in near if symptom in _symptoms_of(fault)]
        if not near:
            return f"{kinds} causes no {symptom}"
        if symptom is Symptom.EXIT_STATUS:
            # A status does not say what went wrong. After its own crash, the likely cause is the service's recovery code.
            near = [fault for fault in near if not _is_crash_of(peer, fault)]
            if not near:
                return f"{peer} must recover from its own crash"
        if any(self._is_recent(fault, mutations, now_ns) for fault in near):
            return ""
        return f"the faults ended more than {_RECOVERY_NS // NS_PER_S} s before it"

    def _contacts_of(self, peer: str) -> list[str]:
        """Return a peer and all that it talks to. A proxy gets timeouts while the database behind its server is down."""
        found = [peer]
        for known in found:  # the list grows during the loop
            found += [other for one, other in self._contacts if one == known and other not in found]
        return found

    def _is_recent(self, fault: Mutation, mutations: Sequence[Mutation], now_ns: int) -> bool:
        end_ns = fault.over_ns()
        if fault.is_lasting():
            later = [other for other in mutations if other is not fault and ends(other, fault, self._scenario)]
            end_ns = min([now_ns, *[other.at_ns for other in later]])
        if isinstance(fault, ProcessSignal):  # its restart waits for the shutdown
            end_ns = max(end_ns, short_shutdown_end_ns(fault))
        return now_ns <= self.backoff_ends_ns.get(fault, end_ns) + _RECOVERY_NS


def _is_crash_of(peer: str, fault: Mutation) -> bool:
    """Tell whether a fault has killed a whole service. One that only loses a child may exit, to be restarted."""
    return isinstance(fault, _CRASHES) and not kills_child(fault) and fault.peers_hit() == (peer,)


def as_lost_worker(failure: Mapping[str, Any]) -> dict[str, Any]:
    """Return a failure that an outage had excused, with the reason why it counts after all."""
    reason = "it has ended a long-lived thread or task that nothing replaced. Catch the error inside the loop"
    return {**failure, "not_excused": reason}


def _symptoms_of(fault: Mutation) -> tuple[Symptom, ...]:
    """Return the failures that a fault can cause in a correct service.

    Each kind is listed by itself. So the type checker asks about a new kind, which must not excuse errors by default.
    """
    match fault:
        case DiskFull() | DiskSyncFailure():  # the service may also crash, and then its clients lose their connections
            return (Symptom.OUTAGE_ERROR, Symptom.DISK_ERROR, Symptom.EXIT_STATUS)
        case ProcessExit(only_child=True):
            return (Symptom.OUTAGE_ERROR, Symptom.LOST_CHILD, Symptom.EXIT_STATUS)
        case ClockOffset() | ClockDrift():  # deadlines and sessions may expire early, but all services stay reachable
            return (Symptom.OUTAGE_ERROR,)
        case (
            PeerKill() | ProcessExit() | ProcessSignal() | WorkerExit() | Restart() | DiskCrash()
            | PeerPause() | PeerSlow() | Stall()
            | Partition() | OneWayCut() | LossBurst() | LatencySpike() | BandwidthDrop() | DuplicateBurst()
            | MessageLoss() | MessageDelay() | ConnectionReset() | ConnectionDrop() | DnsFailure() | DnsDelay()
            | RelayKill() | RelayBuffer() | RelayCapacityChange() | RelayPeerConnDown()
        ):  # fmt: skip
            return (Symptom.OUTAGE_ERROR, Symptom.EXIT_STATUS)
        case Heal() | PeerResurrect() | RelayBoot() | GiveCommand():  # these are no faults
            return ()
        case _:
            assert_never(fault)
