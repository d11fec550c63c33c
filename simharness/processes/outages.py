"""Decide whether an injected outage excuses a service's failure.

Even correct services answer 500 or crash while their database is down. The orchestrator therefore
passes their failures to `Outages.judge`, which excuses a failure only if all of these hold:

- What: the failure has a `Symptom`, such as a lost connection or a declared exit (`shared/exits.py`).
- Where: a fault hit this service, or a service that it talks to directly or indirectly.
- How: that kind of fault can cause this symptom.
- When: the fault is active, or ended at most 30 seconds ago. A long fault counts as active until
  clients with exponential backoff have retried.

For example, a refused connection in `api` is excused while `db` restarts. A `KeyError` is not, and
neither is the same refused connection a minute later.

A corrupted file is the exception. The right reaction to it is a *refusal*: to fail a request with an
error of any class, or to exit cleanly during the start. So those are excused, and the outage of that
service never ends. A crash is not a refusal. Only the test's assertions can tell that it serves wrong data.

A failure is a `ProgramFailed` event. Its field `symptom` is set only if the error looks like an
outage. Otherwise, `unknown_class` may name an exception class that the user could declare as one.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from simharness.processes.shared.exits import DECLARATION
from simharness.processes.shared.program_events import IS_EXIT, IS_REFUSAL, IS_VIOLATION, Excuse, Symptom
from simharness.processes.shared.service_events import TEST_PEER
from simharness.simulator.hosts.external import PROGRAM_ERROR_TOLERATED
from simharness.simulator.scenario.fault_ends import repair_ns
from simharness.simulator.scenario.faults.disks import DiskCorruption, DiskCrash
from simharness.simulator.scenario.faults.peers import ProcessSignal, kills_child
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.support.units import NS_PER_S

MAX_SHORT_NS: Final = 10 * NS_PER_S
"""The longest fault that the usual timeouts of a service test allow for."""
_RECOVERY_NS: Final = 30 * NS_PER_S
"""The usual timeout of pools and clients. A call that began during an outage can fail this much later."""


class Outages:
    """Judges the failures of the services in one run.

    The orchestrator calls `add_contact` for every packet, and refreshes `ends_ns` and
    `corrupted_peers` before each call to `judge`.
    """

    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self._contacts: dict[tuple[str, str], None] = {}
        """An ordered set of the pairs of peers that have communicated. It holds both orders of each pair."""
        self.corrupted_peers: Sequence[str] = ()
        """The peers in which a fault has damaged a file so far."""
        self.ends_ns: Mapping[Mutation, int] = {}
        """The faults that outlast their `over_ns`, each with its end. A long fault lasts until its clients have tried again."""

    def add_contact(self, sender: str, receiver: str) -> None:
        """Record a packet. The test peer is ignored: it talks to all services but spreads no outage."""
        if TEST_PEER not in (sender, receiver):
            self._contacts[sender, receiver] = self._contacts[receiver, sender] = None

    def judge(
        self,
        peer: str,
        failure: Mapping[str, Any],
        mutations: Sequence[Mutation],
        now_ns: int,
        *,
        is_starting: bool = False,
    ) -> dict[str, Any]:
        """Return the event to record in place of a `ProgramFailed` event.

        An excused failure becomes a tolerated error. Any other failure gains the field
        `not_excused` with the reason, unless no fault has occurred yet. `mutations` holds the run's
        faults and repairs, and may include future ones. `is_starting` says that the peer has not begun to serve.
        """
        is_refusal = failure.get(IS_REFUSAL) and (is_starting or not failure.get(IS_EXIT))
        if peer in self.corrupted_peers and is_refusal:
            return {**failure, "kind": PROGRAM_ERROR_TOLERATED, "excuse": Excuse.CORRUPTION.value}
        faults = [fault for fault in mutations if fault.at_ns <= now_ns and not fault.is_end(self._scenario)]
        if not faults or failure.get(IS_VIOLATION):
            return dict(failure)
        symptom = Symptom(failure["symptom"]) if failure.get("symptom") in list(Symptom) else None
        if objection := self._why_not_excused(peer, symptom, faults, mutations, now_ns):
            error_class = failure.get("unknown_class")
            if symptom is None and DECLARATION.fullmatch(declaration := failure.get("tolerate", "")):
                objection = "we saw no outage error that caused it"
                would_help = not self._why_not_excused(peer, Symptom.EXIT_STATUS, faults, mutations, now_ns)
                if would_help and not failure.get("follows_bug"):
                    objection += f". If it is the intended reaction to an outage, {_advice(peer, declaration)}"
            elif error_class and not self._why_not_excused(peer, Symptom.OUTAGE_ERROR, faults, mutations, now_ns):
                objection = f"its class is not a known outage error. If it is one, {_advice(peer, error_class)}"
            return {**failure, "not_excused": objection}
        return {**failure, "kind": PROGRAM_ERROR_TOLERATED, "excuse": Excuse.OUTAGE.value}

    def _why_not_excused(
        self, peer: str, symptom: Symptom | None, faults: Sequence[Mutation], mutations: Sequence[Mutation], now_ns: int
    ) -> str | None:
        """Return why none of `faults` explains a failure, or None if one does."""
        if symptom is None:
            return "it is no lost connection, timeout or other error of an outage"
        contacts = self._contacts_of(peer)
        possible_causes = [fault for fault in faults if _reaches(fault, contacts)]
        if not possible_causes:
            return f"no fault has hit {peer} or a service that it talks to"
        kinds = ", ".join(dict.fromkeys(map(kind_of, possible_causes)))
        possible_causes = [fault for fault in possible_causes if _can_cause(fault, symptom)]
        if not possible_causes:
            return f"{kinds} causes no {symptom}"
        if symptom is Symptom.EXIT_STATUS:
            # A status does not say what went wrong. After its own crash, the likely cause is the service's recovery code.
            possible_causes = [fault for fault in possible_causes if not _is_crash_of(peer, fault)]
            if not possible_causes:
                return f"{peer} must recover from its own crash"
        if any(self._is_recent(fault, mutations, now_ns) for fault in possible_causes):
            return None
        return f"the faults ended more than {_RECOVERY_NS // NS_PER_S} s before it, so {peer} should have recovered"

    def _contacts_of(self, peer: str) -> list[str]:
        """Return `peer` and every peer that it talks to, directly or indirectly.

        Indirect contacts matter because a proxy gets timeouts while its backend's database is down.
        """
        reachable = [peer]
        for current in reachable:  # the list grows during the loop
            reachable += [
                receiver for sender, receiver in self._contacts if sender == current and receiver not in reachable
            ]
        return reachable

    def _is_recent(self, fault: Mutation, mutations: Sequence[Mutation], now_ns: int) -> bool:
        """Return whether a fault is still active, or ended within `_RECOVERY_NS`."""
        if isinstance(fault, DiskCorruption) and fault.peer in self.corrupted_peers:
            return True
        end_ns = fault.over_ns()
        if fault.is_lasting():  # like a partition, it has no duration and stays until a repair
            end_ns = min(now_ns, repair_ns(fault, mutations, self._scenario, default=now_ns))
        if isinstance(fault, ProcessSignal):  # its restart waits for the shutdown
            end_ns = max(end_ns, short_shutdown_end_ns(fault))
        return now_ns <= self.ends_ns.get(fault, end_ns) + _RECOVERY_NS


def _advice(peer: str, entry: str) -> str:
    return f"give {peer} outage_errors={json.dumps([entry], ensure_ascii=False)}"


def short_shutdown_end_ns(fault: ProcessSignal) -> int:
    """Return the time at which an unfinished shutdown becomes a long fault.

    From then on its actual length counts, rather than its grace period, which may be hours.
    """
    return fault.at_ns + min(fault.grace_ns or MAX_SHORT_NS, MAX_SHORT_NS)


def _reaches(fault: Mutation, peers: Sequence[str]) -> bool:
    """Return whether a fault hits one of these peers. A fault that names no peer hits the whole network."""
    return not fault.peers_hit() or any(target in peers for target in fault.peers_hit())


def _is_crash_of(peer: str, fault: Mutation) -> bool:
    """Return whether a fault killed this peer, and no other.

    Killing only a child process does not count, since a service may then exit to get restarted.
    """
    return (fault.is_crash() or isinstance(fault, DiskCrash)) and fault.peers_hit() == (peer,)


def as_lost_worker(failure: Mapping[str, Any]) -> dict[str, Any]:
    """Return a failure that an outage had excused, with the reason why it counts after all."""
    reason = "it has ended a long-lived thread or task that nothing replaced. Catch the error inside the loop"
    return {**failure, "not_excused": reason}


def _can_cause(fault: Mutation, symptom: Symptom) -> bool:
    return symptom.value in fault.symptoms or (symptom is Symptom.LOST_CHILD and kills_child(fault))
