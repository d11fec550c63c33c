"""The comparison of states up to a renaming of new ids and tokens."""

import uuid
from itertools import permutations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from simharness.consistency.differences import differences
from simharness.consistency.masks import Mask, MaskKind, PathStep, learn_masks, learn_unshifted_ids
from simharness.consistency.states import without_ignored
from simharness.processes.shared.table_changes import State, TableChanges
from tests.benchmarks.generated_apps import Handler, Outcome, Schema, judge_pairs, outcome_of
from tests.consistency.test_states import subjects

ONE, TWO, THREE, FOUR = (str(uuid.uuid5(uuid.NAMESPACE_URL, name)) for name in "1234")
_OLD_ID = 0
_IDS = range(1, 5)
_NODE_MASKS = [Mask(("nodes", column), MaskKind.ID, "nodes") for column in ("id", "left", "right")]
_TARGETS = st.sampled_from([_OLD_ID, *_IDS])
_GRAPHS = st.lists(st.tuples(_TARGETS, _TARGETS), min_size=len(_IDS), max_size=len(_IDS))


def _token(name: object) -> uuid.UUID:
    return uuid.uuid5(uuid.NAMESPACE_URL, str(name))


def inserted(**rows_by_table: list[dict]) -> State:
    return {
        table: TableChanges(added=rows, key=["id"] if "id" in rows[0] else []) for table, rows in rows_by_table.items()
    }


def nodes(graph: list[tuple[int, int]], names=_IDS) -> State:
    name_of = {_OLD_ID: _OLD_ID, **dict(zip(_IDS, names, strict=True))}
    rows = [
        {"id": name_of[node], "left": name_of[left], "right": name_of[right]}
        for node, (left, right) in zip(_IDS, graph, strict=True)
    ]
    return inserted(nodes=sorted(rows, key=lambda row: row["id"]))


@given(_GRAPHS, _GRAPHS)
@example(
    [(2, 0), (1, 0), (4, 0), (3, 0)], [(2, 0), (3, 0), (4, 0), (1, 0)]
)  # colour refinement cannot tell these apart
@example([(2, 3), (3, 4), (4, 1), (1, 2)], [(2, 4), (3, 1), (4, 2), (1, 3)])
def test_two_states_are_equal_if_some_renaming_makes_them_equal(first, second) -> None:
    has_renaming = any(nodes(first, names) == nodes(second) for names in permutations(_IDS))
    assert (not differences(nodes(first), nodes(second), _NODE_MASKS)) == has_renaming


@given(_GRAPHS, st.permutations(range(11, 15)))
def test_a_renamed_state_is_equal(graph, names) -> None:
    assert not differences(nodes(graph, names), nodes(graph), _NODE_MASKS)


def test_many_equal_rows_need_no_exponential_search() -> None:
    def state(first_id: int, order_of_line) -> State:
        orders = [{"id": first_id + n, "note": f"created {_token((first_id, n))}"} for n in range(30)]
        return inserted(orders=orders, lines=[{"order": first_id + order_of_line(n)} for n in range(60)])

    serial = state(1, lambda n: n // 2)
    masks = list(learn_masks(serial, state(101, lambda n: n // 2)))
    assert not differences(state(1, lambda n: n % 30), serial, masks)


SQLITE_FALSE_ALARMS = [
    (Handler(("insert", "set_head", "write_n"), "token", "ann"), Handler(("insert", "read_head"), "id", "bob")),
    (Handler(("add_n", "insert", "read_head", "insert"), None, "ann"), Handler(("add_n", "newest"), "id", "bob")),
    (
        Handler(("insert", "read_head", "read_head", "set_token"), "id", "ann"),
        Handler(("insert", "write_n", "set_head"), None, "bob"),
    ),
]
"""In each pair, a response can have the id that the other request has inserted. Each is a strict xfail below."""


@pytest.mark.slow
@pytest.mark.parametrize("schema", Schema)
@pytest.mark.parametrize("count", [10, pytest.param(1_000, marks=[pytest.mark.slow, pytest.mark.nightly])])
def test_the_verdict_on_generated_applications_is_true(schema: Schema, count: int) -> None:
    judged = judge_pairs(count, seed=0, schema=schema)
    known = [(Outcome.FALSE_ALARM, pair) for pair in SQLITE_FALSE_ALARMS if schema is Schema.SQLITE]
    wrong = [(outcome, pair) for outcome, pair in judged if outcome in (Outcome.FALSE_ALARM, Outcome.STATE_MISSED)]
    assert [result for result in wrong if result not in known] == []
    assert {Outcome.CORRECT, Outcome.STATE_FOUND} <= {outcome for outcome, _ in judged}


@pytest.mark.xfail(strict=True, reason="the wrong state needs two holds, and a trial has one")
def test_a_bug_that_needs_both_requests_to_be_held_is_found() -> None:
    first = Handler(("write_n", "insert", "read_head", "set_head"), "n", "ann")
    second = Handler(("refuse_if_n", "insert", "set_head"), "n", "bob")
    assert outcome_of([first, second], Schema.FOREIGN_KEYS) is Outcome.STATE_FOUND


@pytest.mark.xfail(strict=True, reason="without shifted ids, nothing shows that the number in the response is an id")
@pytest.mark.parametrize("pair", SQLITE_FALSE_ALARMS)
def test_a_response_may_have_the_sqlite_id_of_the_other_request(pair: tuple[Handler, Handler]) -> None:
    assert outcome_of(pair, Schema.SQLITE) is not Outcome.FALSE_ALARM


def test_a_token_in_a_body_does_not_tell_the_winner_from_the_loser() -> None:
    pair = [Handler(("set_head", "write_n"), "token", "ann"), Handler(("refuse_if_n", "add_n"), "n", "bob")]
    assert outcome_of(pair, Schema.FOREIGN_KEYS) is not Outcome.FALSE_ALARM


def test_a_wrong_reference_is_shown_with_the_row_that_it_refers_to() -> None:
    def state(first_id: int, signs_with: int) -> State:
        keys = [{"id": first_id, "is_live": False}, {"id": first_id + 1, "is_live": True}]
        return inserted(keys=keys, accounts=[{"signs_with": signs_with}])

    (row,) = differences(state(2, 2), state(2, 3), list(learn_masks(state(2, 3), state(9, 10))))
    assert (row.table, row.actual, row.expected) == (
        "accounts",
        {"signs_with": "as in keys.id (is_live=false): 2"},
        {"signs_with": "as in keys.id (is_live=true): 3"},
    )


def test_an_undeclared_reference_belongs_to_the_table_whose_shift_it_follows() -> None:
    def state(order: int, item: int) -> State:
        return inserted(orders=[{"id": order}], items=[{"id": item}], log=[{"about": item}])

    assert Mask(("log", "about"), MaskKind.ID, "items") in learn_masks(state(1, 1), state(8, 15))


def test_a_small_random_number_is_not_taken_for_a_reference() -> None:
    def state(ids: tuple[int, int], dice: tuple[int, int]) -> State:
        return inserted(rolls=[{"id": number, "die": die} for number, die in zip(ids, dice, strict=True)])

    serial = state((1, 2), dice=(1, 2))
    assert subjects(state((1, 2), dice=(2, 2)), serial, learn_masks(serial, state((8, 9), dice=(6, 3)))) == []


def test_an_id_of_sqlite_is_renamed_although_no_run_varies_it() -> None:
    def state(live_key: int, signs_with: int) -> State:
        keys = [{"id": number, "is_live": number == live_key} for number in (2, 3)]
        return {
            "keys": TableChanges(added=keys, key=["id"], id_tables={"id": "keys"}),
            "accounts": TableChanges(
                removed=[{"id": 1, "key": 1}],
                added=[{"id": 1, "key": signs_with}],
                key=["id"],
                id_tables={"key": "keys"},
            ),
        }

    masks = list(learn_masks(state(3, 3), state(3, 3)))
    assert [subjects(state(2, key), state(3, 3), masks) for key in (2, 3)] == [[], ["accounts.key"]]


@pytest.mark.parametrize(("mailed", "found"), [(THREE, []), (FOUR, ["resets.token", "mail.text"])])
def test_a_token_is_followed_into_a_text(mailed: str, found: list[str]) -> None:
    def state(stored: str, in_mail: str) -> State:
        return inserted(resets=[{"token": stored}], mail=[{"text": f"Open http://web/reset/{in_mail}?lang=en."}])

    masks = learn_masks(state(ONE, ONE), state(TWO, TWO))
    assert sorted(subjects(state(THREE, mailed), state(ONE, ONE), masks)) == sorted(found)


@pytest.mark.parametrize(("one", "other"), [(ONE, TWO), (482_913, 771_204)])
def test_a_value_that_two_requests_may_share_must_still_be_stored(one, other) -> None:
    def state(stored: list, returned: list) -> State:
        return inserted(codes=[{"code": code} for code in stored], responses=[{"body": code} for code in returned])

    masks = [Mask(path, MaskKind.WEAK_TOKEN) for path in (("codes", "code"), ("responses", "body"))]
    serial = state([one, one], [one, one])
    assert not differences(state([one, other], [one, other]), serial, masks)
    assert subjects(state([one, one], [one, other]), serial, masks) == ["responses.body"]


@pytest.mark.parametrize(("ignore", "found"), [([], ["orders.customer"]), (["customers"], [])])
def test_a_foreign_key_to_an_unchanged_row_is_compared_exactly(ignore: list[str], found: list[str]) -> None:
    def state(customer: str) -> State:
        orders = TableChanges(added=[{"customer": customer}], id_tables={"customer": "customers"})
        return without_ignored({"orders": orders}, ignore)

    assert subjects(state(THREE), state(ONE), learn_masks(state(ONE), state(TWO))) == found


def test_a_replaced_token_is_not_a_new_one() -> None:
    def state(new: str, copied: str) -> State:
        account = TableChanges(removed=[{"id": 1, "token": FOUR}], added=[{"id": 1, "token": new}], key=["id"])
        return {"accounts": account, **inserted(sessions=[{"token": copied}])}

    masks = list(learn_masks(state(ONE, TWO), state(TWO, THREE)))
    assert [subjects(state(ONE, copied), state(ONE, TWO), masks) for copied in (THREE, FOUR)] == [
        [],
        ["sessions.token"],
    ]


@pytest.mark.parametrize(
    ("one", "other", "kind", "is_allowed"),
    [
        (ONE, TWO, MaskKind.TOKEN, False),
        ("482913", "071455", MaskKind.TOKEN, False),
        ("482-913", "071-455", MaskKind.TOKEN, False),
        (ONE, TWO, MaskKind.WEAK_TOKEN, True),
        ("celery@worker-1", "celery@worker-2", MaskKind.TOKEN, True),
        ("ThreadPoolExecutor-0_0", "ThreadPoolExecutor-1_12", MaskKind.TOKEN, True),
        ("began at 12:00:03.123456", "began at 12:00:04.654321", MaskKind.TOKEN, True),
        ("2030-01-01T12:00:03", "2031-01-02T13:00:04", MaskKind.TOKEN, True),
    ],
)
def test_two_rows_may_share_a_value_only_if_it_is_no_random_token(one, other, kind, is_allowed) -> None:
    shared, separate = [inserted(log=[{"by": one}, {"by": second}]) for second in (one, other)]
    masks = [Mask(("log", "by"), kind)]
    assert [not differences(*states, masks) for states in permutations([shared, separate])] == [is_allowed] * 2


@pytest.mark.parametrize(
    ("stored", "returned"),
    [
        (lambda n: str(4_000_000_000 + n * 1_234_567), str),
        (lambda n: 1_500_000_000 + n * 1_234_567, int),
        (lambda n: _token(n).hex, lambda token: f"v1.{token}"),
        (lambda n: _token(n).hex, lambda token: f"export-{token}.csv"),
        (lambda n: _token(n).hex, lambda token: str(uuid.UUID(token))),
        (lambda n: _token(n).hex, lambda token: {token: "active"}),
        (lambda n: _token(n).hex, lambda token: f"{_token(token).hex[:8]}.{token}"),
    ],
)
@given(st.integers(2, 1_000))
def test_a_returned_token_must_be_stored_in_any_form(stored, returned, number: int) -> None:
    def state(in_table: int, in_mail: int) -> State:
        return inserted(links=[{"token": stored(in_table)}], mail=[{"token": returned(stored(in_mail))}])

    masks = list(learn_masks(state(0, 0), state(1, 1)))
    assert not differences(state(number, number), state(0, 0), masks)
    assert differences(state(number, number + 1), state(0, 0), masks)


@pytest.mark.parametrize("name", ["node-{}", "node/{}"])
def test_the_name_of_a_worker_is_no_token(name: str) -> None:
    def state(*numbers: int) -> State:
        return inserted(jobs=[{"worker": name.format(number)} for number in numbers])

    assert not differences(state(1, 2), state(1, 1), [Mask(("jobs", "worker"), MaskKind.TOKEN)])


def test_a_word_from_a_list_is_no_token() -> None:
    def state(*groups: str) -> State:
        return inserted(visits=[{"group": group} for group in groups])

    serial = state("control", "treatment")
    assert not differences(
        state("control", "control"), serial, list(learn_masks(serial, state("treatment", "treatment")))
    )


def test_an_id_of_sqlite_is_found_in_a_padded_name() -> None:
    first, second = [inserted(response=[{"order": f"ORD-000{number}", "quantity": 1}]) for number in (1, 2)]
    masks = learn_unshifted_ids(first, second, {"orders": {"1"}}, {"orders": {"2"}})
    assert [mask.path for mask in masks] == [("response", "order")]


def test_another_difference_does_not_hide_a_wrong_link() -> None:
    """The other difference may be accepted."""

    def state(views: int, copied: str, reminders: int) -> State:
        mail = [{"kind": "link", "token": copied}, *[{"kind": "reminder", "token": None}] * reminders]
        return inserted(links=[{"data": {"token": ONE, "views": views}}], mail=mail)

    masks = [Mask(path, MaskKind.TOKEN) for path in (("links", "data", "token"), ("mail", "token"))]
    assert subjects(state(1, ONE, 2), state(2, ONE, 1), masks) == ["links.data.views", "extra rows in mail"]
    assert "mail.token" in subjects(state(1, TWO, 2), state(2, ONE, 1), masks)


def test_a_difference_in_an_array_does_not_hide_a_wrong_link_beside_it() -> None:
    def state(views: int, copied: str) -> State:
        return inserted(links=[{"data": [{"token": ONE, "views": views}]}], mail=[{"token": copied}])

    masks = list(
        learn_masks(state(1, ONE), inserted(links=[{"data": [{"token": TWO, "views": 1}]}], mail=[{"token": TWO}]))
    )
    assert subjects(state(1, ONE), state(2, ONE), masks) == ["links.data.0.views"]
    assert "mail.token" in subjects(state(1, TWO), state(2, ONE), masks)


def test_the_items_of_an_array_cannot_swap_a_token() -> None:
    def state(first_key: str, second_key: str) -> State:
        items = [{"order": ONE, "key": first_key}, {"order": TWO, "key": second_key}]
        orders = [{"name": "a", "code": ONE, "key": THREE}, {"name": "b", "code": TWO, "key": FOUR}]
        return inserted(lists=[{"items": items}], orders=orders)

    paths = [
        ("orders", "code"),
        ("orders", "key"),
        *(("lists", "items", PathStep.ITEM, name) for name in ("order", "key")),
    ]
    masks = [Mask(path, MaskKind.TOKEN) for path in paths]
    assert not differences(state(THREE, FOUR), state(THREE, FOUR), masks)
    assert differences(state(FOUR, THREE), state(THREE, FOUR), masks)


@pytest.mark.parametrize(
    ("token", "serial_token", "prefix"),
    [("Ab3xC+4yEf4=", "Ab3xCd4yEf4=", ""), ("Ab3/Cd+e", "Ab3xCd4e", ""), ("Ab3-Cd4e", "Ab3xCd4e", "export-")],
)
def test_the_punctuation_in_a_token_does_not_matter(token: str, serial_token: str, prefix: str) -> None:
    def state(stored: str, sent: str) -> State:
        return inserted(links=[{"token": stored}], mail=[{"token": prefix + sent}])

    masks = [Mask((table, "token"), MaskKind.TOKEN) for table in ("links", "mail")]
    assert not differences(state(token, token), state(serial_token, serial_token), masks)
    assert differences(state(token, serial_token), state(serial_token, serial_token), masks)
