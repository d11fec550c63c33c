"""Measure the consistency check against applications whose truth is known.

`python -m tests.benchmarks.generated_apps [COUNT] [SEED...]` prints how often each outcome occurs.

A generated handler has two to four statements on an in-memory model of two tables, and commits each by itself.
The truth comes from *all* interleavings of two handlers, compared with both serial orders under *every* renaming of
new ids and tokens. It shares no code with the package. The verdict comes from the package's own `oracle_of`, on the
schedules that the check tries: both requests in step, and one hold before each statement. No simulation runs.
"""

import json
import random
import sys
import uuid
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum
from functools import cache
from itertools import combinations, permutations
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

from simharness.consistency.observation import Observation, StateRead
from simharness.consistency.order import Order, Variation
from simharness.consistency.script import HttpAnswer
from simharness.consistency.serial_results import oracle_of
from simharness.processes.shared.table_changes import TableChanges, TableRow
from simharness.services.shared.service_table import ConsistencyTrial

_STEPS: Final = (
    *("read_n", "write_n", "add_n", "refuse_if_n"),
    *("insert", "insert", "read_head", "newest", "set_head", "retire_others"),
    *("set_token", "read_token"),
)
_ACCOUNT: Final = {"id": 1, "n": 0, "head": 1, "token": "old"}
_ITEM: Final = {"id": 1, "owner": "old", "live": True, "parent": None, "token": "old"}
_RENAMED_COLUMNS: Final = ("id", "head", "parent", "token")

Schedule = Sequence[int]
"""For each statement, the index of the handler that runs it."""


class Schema(Enum):
    """What the check can learn about the ids."""

    FOREIGN_KEYS = "foreign keys"
    UNDECLARED = "undeclared references"
    SQLITE = "SQLite"
    """With foreign keys, but no run can shift the ids."""


class Outcome(Enum):
    """The truth about a pair, with the verdict of the check."""

    CORRECT = "correct: Pass"
    FALSE_ALARM = "FALSE ALARM"
    STATE_FOUND = "wrong state: found"
    STATE_MISSED = "wrong state: PASS"
    ANSWER_FOUND = "wrong answer only: found"
    ANSWER_MISSED = "wrong answer only: PASS"
    UNDECIDED = "alarm only where a request is refused"


class _Truth(Enum):
    FINE = 1
    WRONG_STATE = 2
    WRONG_ANSWER = 3
    REFUSED = 4
    """A refusal has several fair readings, so it counts neither way."""


class Handler(NamedTuple):
    steps: tuple[str, ...]
    returned: str | None
    """The variable that its response has."""
    owner: str


@dataclass
class _Database:
    last_id: int
    account: TableRow = field(default_factory=lambda: dict(_ACCOUNT))
    items: dict[int, TableRow] = field(default_factory=lambda: {1: dict(_ITEM)})
    answers: dict[int, tuple[int, TableRow]] = field(default_factory=dict)
    """The status and the body, by the index of the handler."""


def _serve(db: _Database, handler: Handler, index: int, token: str) -> Iterator[None]:
    """Run a handler, and pause before each statement."""
    own: TableRow = {"n": 0, "id": 1, "token": token}
    for step in handler.steps:
        yield
        if step == "refuse_if_n" and db.account["n"]:
            db.answers[index] = (409, {})
            return
        _execute(db, step, own, handler.owner)
    db.answers[index] = (200, {handler.returned: own[handler.returned]} if handler.returned else {})


def _execute(db: _Database, step: str, own: TableRow, owner: str) -> None:
    account = db.account
    match step:
        case "read_n":
            own["n"] = account["n"]
        case "write_n":
            account["n"] = own["n"] + 1
        case "add_n":
            account["n"] = own["n"] = account["n"] + 1
        case "read_head":
            own["id"] = account["head"]
        case "newest":
            own["id"] = max(db.items)
        case "set_head":
            account["head"] = own["id"]
        case "set_token":
            account["token"] = own["token"]
        case "read_token":
            own["token"] = account["token"]
        case "retire_others":
            for key, item in db.items.items():
                item["live"] &= key == own["id"]
        case "insert":
            key = db.last_id = db.last_id + 1
            db.items[key] = {"id": key, "owner": owner, "live": True, "parent": own["id"], "token": own["token"]}
            own["id"] = key


def _run(handlers: Sequence[Handler], schedule: Schedule, *, seed: int = 0, shift: int = 0) -> _Database:
    db = _Database(last_id=1 + shift)
    running = [_serve(db, handler, index, _token(seed, index)) for index, handler in enumerate(handlers)]
    for each in running:
        next(each)
    for index in schedule:
        next(running[index], None)
    return db


def _serial_schedule(handlers: Sequence[Handler], indexes: Sequence[int]) -> Schedule:
    return [index for index in indexes for _ in handlers[index].steps]


@cache
def _token(seed: int, index: int) -> str:
    return str(uuid.uuid5(uuid.NAMESPACE_URL, f"{seed}/{index}"))


def _renamings(db: _Database) -> Iterator[tuple[object, object]]:
    """Yield the state, and the state with the answers, under each renaming of the new ids and the tokens."""

    def renamed(row: TableRow, names: dict[Any, Any]) -> tuple[object, ...]:
        return tuple(names.get(value, value) if column in _RENAMED_COLUMNS else value for column, value in row.items())

    new_ids = sorted(db.items)[1:]
    tokens = [_token(0, 0), _token(0, 1)]
    for other_ids in permutations(new_ids):
        for other_tokens in permutations(tokens):
            names = dict(zip([*new_ids, *tokens], [*other_ids, *other_tokens], strict=True))
            state = (renamed(db.account, names), frozenset(renamed(item, names) for item in db.items.values()))
            answers = tuple((status, renamed(body, names)) for _, (status, body) in sorted(db.answers.items()))
            yield state, (state, answers)


def _read(db: _Database, schema: Schema) -> StateRead:
    """Return what the check would read from the database."""
    references = {} if schema is Schema.UNDECLARED else {"head": "items", "parent": "items"}
    tables = {"account": ([_ACCOUNT], [db.account]), "items": ([_ITEM], list(db.items.values()))}
    state = {}
    for table, (old, new) in tables.items():
        id_tables = {column: owner for column, owner in references.items() if column in old[0]} | {"id": table}
        if old != new:
            removed = [row for row in old if row not in new]
            added = [row for row in new if row not in old]
            state[table] = TableChanges(removed=removed, added=added, key=["id"], id_tables=id_tables)
    answers = [HttpAnswer(status, body=json.dumps(body).encode()) for _, (status, body) in sorted(db.answers.items())]
    return StateRead(state, answers)


class _Runs:
    """Stands in for `SerialRuns`."""

    def __init__(self, handlers: Sequence[Handler], schema: Schema) -> None:
        self._handlers = handlers
        self._schema = schema
        self._cache: dict[tuple[Order, bool], Observation] = {}
        self.names = {1: "POST /a", 2: "POST /b"}
        self.requests = {
            position: SimpleNamespace(method="POST", data=f"{name} HTTP/1.1\r\n\r\n".encode())
            for position, name in self.names.items()
        }
        self.options = SimpleNamespace(ignore=[], settle_ms=1_000, observes=False)

    def trial(self, order: Order) -> ConsistencyTrial:
        return ConsistencyTrial(requests=order.requests, names=tuple(self.names[each] for each in order.requests))

    def alone(self, position: int) -> Observation:
        return self.serial(Order.of(position))

    def serial(self, order: Order, variation: Variation = Variation.NONE, pacing: object = None) -> Observation:
        del pacing  # there is no background work
        is_varied = variation is Variation.OTHER_SEED
        if (order, is_varied) not in self._cache:
            shift = 7 if is_varied and self._schema is not Schema.SQLITE else 0
            reads = []
            for count in range(1, len(order.requests) + 1):
                sent = [self._handlers[position - 1] for position in order.requests[:count]]
                db = _run(sent, _serial_schedule(sent, range(count)), seed=int(is_varied), shift=shift)
                reads.append(_read(db, self._schema))
            self._cache[order, is_varied] = Observation(reads=reads)
        return self._cache[order, is_varied]


def _all_schedules(first: int, second: int) -> list[Schedule]:
    """Return the interleavings of two handlers with these numbers of statements."""
    total = first + second
    return [[int(step not in firsts) for step in range(total)] for firsts in combinations(range(total), first)]


def _tried_schedules(first: int, second: int) -> list[Schedule]:
    in_step = [0, 1] * max(first, second)
    first_held = [[0] * done + [1] * second + [0] * (first - done) for done in range(first)]
    second_held = [[1] * done + [0] * first + [1] * (second - done) for done in range(second)]
    return [in_step, *first_held, *second_held]


def outcome_of(handlers: Sequence[Handler], schema: Schema) -> Outcome | None:
    """Compare the verdict on a pair with the truth. Return None unless both handlers write, as the check demands."""
    runs: Any = _Runs(handlers, schema)
    if not (runs.alone(1).first.state and runs.alone(2).first.state):
        return None
    serial_runs = [_run(handlers, _serial_schedule(handlers, indexes)) for indexes in ((0, 1), (1, 0))]
    serial_states, serial_wholes = map(set, zip(*(form for db in serial_runs for form in _renamings(db)), strict=True))

    def truth_of(schedule: Schedule) -> _Truth:
        db = _run(handlers, schedule)
        state, whole = next(_renamings(db))
        if any(status == 409 for status, _ in db.answers.values()):
            return _Truth.REFUSED
        if state not in serial_states:
            return _Truth.WRONG_STATE
        return _Truth.FINE if whole in serial_wholes else _Truth.WRONG_ANSWER

    lengths = [len(handler.steps) for handler in handlers]
    oracle = oracle_of(runs, runs.trial(Order.of(1, 2)))
    tried = _tried_schedules(*lengths)
    alarms = {truth_of(each) for each in tried if oracle.judge(_read(_run(handlers, each), schema)).inconsistency}
    possible = set(map(truth_of, _all_schedules(*lengths)))
    if _Truth.FINE in alarms:
        return Outcome.FALSE_ALARM
    if _Truth.WRONG_STATE in possible:
        return Outcome.STATE_FOUND if alarms else Outcome.STATE_MISSED
    if _Truth.WRONG_ANSWER in possible:
        return Outcome.ANSWER_FOUND if alarms else Outcome.ANSWER_MISSED
    return Outcome.UNDECIDED if alarms else Outcome.CORRECT


def judge_pairs(count: int, seed: int, schema: Schema) -> list[tuple[Outcome, Sequence[Handler]]]:
    """Generate `count` pairs of handlers. Half of the pairs are one handler twice."""
    rng = random.Random(seed)  # noqa: S311  # the pairs must be reproducible
    judged: list[tuple[Outcome, Sequence[Handler]]] = []
    while len(judged) < count:
        first, second = (
            Handler(tuple(rng.choices(_STEPS, k=rng.randint(2, 4))), rng.choice([None, "n", "id", "token"]), owner)
            for owner in ("ann", "bob")
        )
        pair = rng.choice([(first, first), (first, second)])
        if outcome := outcome_of(pair, schema):
            judged.append((outcome, pair))
    return judged


def main(count: int = 1_000, *seeds: int) -> None:
    for schema in Schema:
        judged = [result for seed in seeds or [1] for result in judge_pairs(count, seed, schema)]
        counts = Counter(outcome for outcome, _ in judged)
        sys.stdout.write(f"With {schema.value}:\n")
        for outcome in Outcome:
            sys.stdout.write(f"{counts[outcome]:7}  {outcome.value}\n")
            if counts[outcome] and outcome in (Outcome.FALSE_ALARM, Outcome.STATE_MISSED, Outcome.ANSWER_MISSED):
                pairs = [pair for other, pair in judged if other is outcome]
                sys.stdout.write(f"         {min(pairs, key=lambda pair: len(pair[0].steps + pair[1].steps))}\n")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
