"""What one run of a consistency check has shown. It is plain data, so it can be cached and sent to a worker."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from simharness.consistency.script import CheckOptions, HttpAnswer, HttpRequest
from simharness.processes.shared.interactions import Interaction, RequestEffect, Site, interaction_of
from simharness.processes.shared.service_events import FAULTS_BEGAN
from simharness.processes.shared.table_changes import State
from simharness.simulator.engine.records import EventRecord, Record
from simharness.support.units import NS_PER_MS


class UnhandledError(NamedTuple):
    """Identifies an error across runs. A signature is not enough: all callers of a helper such as `query` share its line."""

    signature: str
    frames: tuple[str, ...]
    message: str
    """Its first line, without values. One statement can fail for several reasons, such as two constraints."""


class Visit(NamedTuple):
    """One message, statement or file change during a script. Its *site* is the operation, such as `UPDATE orders`."""

    interaction: Interaction
    nth: int
    """Counts the visits of its site, from 1."""
    after_ms: int
    """Since the start of the script's first request."""

    @property
    def connection(self) -> tuple[str, int]:
        """Identifies its connection among those of the run that have the same sender."""
        return self.interaction.peer, self.interaction.connection

    @property
    def is_write(self) -> bool:
        """Whether this is a message, statement or file change that may write. A reply is none of these."""
        return self.interaction.effect.can_write and self.interaction.site.type != "reply"


class StateRead(NamedTuple):
    """One read of the state, with the answers up to then."""

    state: State
    answers: list[HttpAnswer]
    after_ms: int = 0
    """Since the start of the script's first request."""

    @property
    def statuses(self) -> list[int]:
        """The status of each answer."""
        return [answer.status for answer in self.answers]


@dataclass
class Observation:
    """The observations of one run. A baseline has `requests`, and a run with a script has `reads` and `visits`."""

    options: CheckOptions | None = None
    """None if the test has not entered a block."""
    requests: dict[int, HttpRequest] = field(default_factory=dict)
    """The recorded requests, by the number of their message."""
    other_servers: list[str] = field(default_factory=list)
    """The peers to which the test has sent messages that are not HTTP."""
    reads: list[StateRead] = field(default_factory=list)
    """If a serial run has several requests, its first read comes after the first request."""
    ignored: list[str] = field(default_factory=list)
    """The entries of `ignore` that have matched a change."""
    block: Mapping[str, Any] = field(default_factory=dict)
    """The event `FaultsBegan` of the script."""
    visits: list[Visit] = field(default_factory=list)
    """The services' interactions with each other and with their files."""
    errors: list[UnhandledError] = field(default_factory=list)
    failure: str = ""
    """Why the run has ended early, if it has."""

    @property
    def first(self) -> StateRead:
        """The first read."""
        return self.reads[0]

    @property
    def last(self) -> StateRead:
        """The last read, which has all answers."""
        return self.reads[-1]

    @property
    def first_answer(self) -> HttpAnswer:
        """The answer to the script's first request."""
        return self.first.answers[0]

    @property
    def last_answer(self) -> HttpAnswer:
        """The answer to the script's last request."""
        return self.last.answers[-1]

    def is_background(self, visit: Visit) -> bool:
        """Tell whether a visit comes after the answer to the first request."""
        return visit.after_ms > self.first_answer.after_ms


def visits_in(records: Sequence[Record]) -> Iterator[Visit]:
    """Yield the interactions of a script, without the requests that drivers send by themselves."""
    counts = Counter[Site]()
    began_ns = 0
    for record in records:
        if not isinstance(record, EventRecord):
            continue
        if record.event["kind"] == FAULTS_BEGAN:
            began_ns = record.virtual_time_ns
        elif (interaction := interaction_of(record.event)) is not None:
            counts[interaction.site] += 1
            if interaction.effect is not RequestEffect.ROUTINE or interaction.site.opens_connection:
                yield Visit(interaction, counts[interaction.site], (record.virtual_time_ns - began_ns) // NS_PER_MS)
