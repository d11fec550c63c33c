"""Masks, the comparison of states, and what an oracle allows."""

from collections import Counter
from datetime import UTC, datetime
from email.utils import formatdate

import pytest
from hypothesis import given
from hypothesis import strategies as st

from simharness.consistency.differences import differences, unstable_tables
from simharness.consistency.guest.observed_state import ObservedState
from simharness.consistency.masks import Mask, adds_up, learn_masks
from simharness.consistency.observation import StateRead
from simharness.consistency.oracle import Allowed, Oracle
from simharness.consistency.script import HttpAnswer
from simharness.consistency.states import without_ignored
from simharness.processes.shared.table_changes import State, TableChanges

_VALUES = st.sampled_from([None, 0, 1, "1"])
_TABLES = st.dictionaries(st.integers(1, 4), st.tuples(_VALUES, _VALUES)).map(
    lambda rows: [{"id": key, "a": a, "b": b} for key, (a, b) in rows.items()]
)


def change(before: list[dict], after: list[dict]) -> State:
    return without_ignored({"t": TableChanges(removed=before, added=after, key=["id"])}, ())


def subjects(actual: State, expected: State, masks=()) -> list[str]:
    return [subject for row in differences(actual, expected, list(masks), 120) for subject in row.subjects]


@given(_TABLES, _TABLES, _TABLES)
def test_comparing_changes_is_comparing_whole_tables(before, first, second) -> None:
    rows = [{row["id"]: row for row in table} for table in (first, second)]
    unequal = Counter(str(key) for key in rows[0] | rows[1] if rows[0].get(key) != rows[1].get(key))
    assert Counter(row.key["id"] for row in differences(change(before, first), change(before, second), ())) == unequal


@pytest.mark.parametrize(("due", "found"), [(7, []), (None, ["t.due"]), (1, ["t.due"])])
def test_a_mask_hides_neither_null_nor_a_stale_value(due, found) -> None:
    serial, other, trial = [change([{"id": 1, "due": 1}], [{"id": 1, "due": value}]) for value in (5, 6, due)]
    assert subjects(trial, serial, learn_masks(serial, other)) == found


def test_a_difference_in_a_document_shows_only_its_fields() -> None:
    def state(at: int, **tree: int | None) -> State:
        return change([], [{"id": 1, "doc": {"at": at, "body": "x" * 500, "tree": {"depth": 3, **tree}}}])

    (row,) = differences(state(1, n=0, new=None), state(2, n=1), [Mask(("t", "doc", "at"))])
    assert row.actual == {"doc.tree.n": "0", "doc.tree.new": "NULL"}
    assert row.expected == {"doc.tree.n": "1", "doc.tree.new": "absent"}


def test_a_mask_covers_one_path_of_a_document() -> None:
    def state(token: str, count: int) -> State:
        return change([], [{"id": 1, "doc": f'{{"by": {{"{token}": {count}}}, "at": "{token}"}}'}])

    masks = list(learn_masks(state("x", 1), state("y", 1)))
    assert [mask.name[1] for mask in masks] == ["doc.by.(keys)", "doc.at"]
    assert [subjects(state("z", count), state("x", 1), masks) for count in (1, 2)] == [[], ["t.doc.by"]]


def test_the_order_of_an_array_counts_unless_it_is_noise() -> None:
    one, other = [change([], [{"id": 1, "ranks": ranks}]) for ranks in ([1, 2], [2, 1])]
    assert (subjects(one, other), subjects(one, other, learn_masks(one, other))) == (["t.ranks"], [])


@pytest.mark.parametrize(
    ("values", "is_counter"),
    [((1, 3, 5), True), ((0.1, 0.2, 0.1 + 0.2), True), ((1, 3, 3), False), (("1e99999999", "x", None), False)],
)
def test_a_counter_moves_by_the_same_amount_each_time(values, is_counter) -> None:
    before, once, twice = [[{"id": 1, "n": value}] for value in values]
    assert adds_up(change(before, once), change(before, twice), ("t", "n")) == is_counter


def test_a_transfer_is_a_counter_although_the_sum_stays() -> None:
    before, once, twice = [[{"id": 1, "n": 50 - moved}, {"id": 2, "n": 70 + moved}] for moved in (0, 10, 20)]
    assert adds_up(change(before, once), change(before, twice), ("t", "n"))


def test_no_mask_explains_another_number_of_rows() -> None:
    one, two = change([], [{"id": 1}]), change([], [{"id": 2}, {"id": 3}])
    assert (list(learn_masks(one, two)), unstable_tables(one, two, [Mask(("t", "id"))])) == ([], ["t"])


def test_an_ignored_column_leaves_the_others() -> None:
    state = change([{"id": 1, "seen": 1}], [{"id": 1, "seen": 2}, {"id": 2, "seen": 2}])
    assert without_ignored(state, ["*.seen"]) == change([], [{"id": 2}])


def test_one_noisy_key_of_observe_masks_no_other() -> None:
    def state(noise: int, stock: int) -> State:
        return ObservedState(
            iter([{}, {"at": noise, b"session:a%d" % noise: noise, "stock": stock}]).__next__
        ).changes()

    masks = learn_masks(state(1, 5), state(2, 5))
    assert subjects(state(3, 4), state(1, 5), masks) == ["observe:stock.value"]


@pytest.mark.parametrize(
    ("names", "statuses", "allowed"),
    [
        ("ab", [200, 200], [2]),
        ("ab", [200, 409], [1, 2]),
        ("ab", [409, 200], [2]),
        ("ab", [500, 0], [0, 1, 2]),
        ("a", [200], [1]),
        ("a", [500, 200], [1, 2]),
        ("a", [0, 404], [1, 2]),
    ],
)
def test_the_answers_decide_which_states_are_allowed(names, statuses, allowed) -> None:
    states = [change([], [{"id": number} for number in range(count)]) for count in range(4)]
    orders = [(), (0,), (0, len(names) - 1)]
    oracle = Oracle(title="x", names=list(names), allowed=list(map(Allowed, orders, states)))
    verdicts = [oracle.judge(StateRead(state, list(map(HttpAnswer, statuses)))) for state in states]
    assert [count for count, verdict in enumerate(verdicts) if verdict.inconsistency is None] == allowed


@pytest.mark.parametrize(
    "as_time",
    [
        lambda seconds: seconds,
        lambda seconds: seconds * 1_000,
        lambda seconds: f"{seconds}.25",
        lambda seconds: datetime.fromtimestamp(seconds, UTC).isoformat(),
        lambda seconds: datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M:%S"),
        lambda seconds: formatdate(seconds, usegmt=True),
    ],
)
def test_a_masked_time_keeps_its_size(as_time) -> None:
    def expires_after(seconds: int) -> State:
        return change([], [{"id": 1, "expires": as_time(1_700_000_000 + seconds)}])

    masks = list(learn_masks(expires_after(0), expires_after(2)))
    assert subjects(expires_after(70), expires_after(0), masks) == []
    assert subjects(expires_after(3_600), expires_after(0), masks) == ["t.expires"]

    masks += learn_masks(expires_after(0), expires_after(900))  # it turns out to have jitter
    assert subjects(expires_after(3_600), expires_after(0), masks) == []


def test_equal_rows_are_counted() -> None:
    def cart(mugs: int) -> State:
        return {"cart": TableChanges(added=[{"value": "mug"}] * mugs)}

    (row,) = differences(cart(1), cart(3), ())
    assert (row.subjects, row.counts) == (["missing rows in cart"], (1, 3))


def test_a_long_value_is_shown_at_its_difference() -> None:
    one, other = [change([], [{"id": 1, "page": f"{'x' * 1_000} total: {total}"}]) for total in (170, 200)]
    (row,) = differences(one, other, ())
    assert row.actual is not None
    assert row.actual["page"].endswith('total: 170"')


def test_a_noisy_row_does_not_mask_a_stable_row() -> None:
    def settings(token: str, credit: int) -> State:
        before = [{"id": "token", "value": ""}, {"id": "credit", "value": 100}]
        return change(before, [{"id": "token", "value": token}, {"id": "credit", "value": credit}])

    masks = list(learn_masks(settings("a", 80), settings("b", 80)))
    assert [subjects(settings("c", credit), settings("a", 80), masks) for credit in (80, 90)] == [[], ["t.value"]]


@pytest.mark.parametrize(("order_ids", "found"), [((8, 7), []), ((8, 8), ["items.order_id"] * 2)])
def test_masked_ids_keep_the_number_of_their_references(order_ids, found) -> None:
    def state(new_orders: tuple[int, int], references: tuple[int, int]) -> State:
        orders = TableChanges(added=[{"id": number} for number in new_orders], key=["id"])
        return {"orders": orders, "items": TableChanges(added=[{"order_id": number} for number in references])}

    serial = state((1, 2), (1, 2))
    masks = learn_masks(serial, state((3, 4), (3, 4)))
    assert subjects(state((7, 8), order_ids), serial, masks) == found


@pytest.mark.parametrize(("second_parent", "found"), [(7, []), (1, ["revisions.parent"])])
def test_masked_ids_do_not_hide_a_fork_in_a_chain(second_parent, found) -> None:
    def state(parents: dict[int, int]) -> State:
        rows = [{"id": number, "parent": parent} for number, parent in parents.items()]
        return {"revisions": TableChanges(added=rows, key=["id"])}

    serial = state({2: 1, 3: 2})
    masks = learn_masks(serial, state({5: 1, 6: 5}))
    assert subjects(state({7: 1, 8: second_parent}), serial, masks) == found


def test_a_lone_surrogate_is_escaped() -> None:
    (row,) = differences(
        change([], [{"id": 1, "doc": r'{"\ud83d": "\ud83d"}'}]), change([], [{"id": 1, "doc": "{}"}]), ()
    )
    assert row.actual == {r"doc.\ud83d": r'"\ud83d"'}
