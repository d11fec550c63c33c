"""The rules for the answers of a race, and the replay of recorded requests."""

import pytest

from simharness.consistency.answers import SerialAnswers, redirects_to_login
from simharness.consistency.guest.replay import Rebinding, Response
from simharness.consistency.observation import StateRead
from simharness.consistency.oracle import Allowed, Oracle
from simharness.consistency.script import HttpAnswer, HttpRequest
from simharness.processes.shared.table_changes import TableChanges

DONE = HttpAnswer(302, location="/orders/7/done")
EXPIRED = HttpAnswer(302, location="/expired")


def answers(*given: int | HttpAnswer) -> list[HttpAnswer]:
    return [HttpAnswer(answer) if isinstance(answer, int) else answer for answer in given]


def post(path: str, response: bytes = b"") -> HttpRequest:
    data = f"POST {path} HTTP/1.1\r\nHost: web\r\n\r\n".encode()
    return HttpRequest(peer="web", port=80, method="POST", path=path, data=data, response=response)


@pytest.mark.parametrize(
    ("serial", "race", "subject"),
    [
        ((200, 410), (200, 200), "too many successes"),
        ((200, 410), (410, 200), None),
        ((200, 200), (200, 409), None),
        ((200, 200), (503, 429), None),
        ((201, 409), (201, 500), "status 500"),
        ((200, 200), (0, 200), "no answer"),
        ((201, 500), (500, 201), None),
        ((DONE, EXPIRED), (DONE, HttpAnswer(302, location="/orders/8/done")), "too many successes"),
        ((DONE, 200), (DONE, DONE), "too many successes"),
        ((DONE, DONE), (DONE, 200), None),
    ],
)
def test_the_answers_to_a_request_that_is_sent_twice(serial, race, subject) -> None:
    differences = SerialAnswers(answers(*serial), answers(*serial[::-1])).differences(answers(*race))
    assert [difference.subject for difference in differences] == ([subject] if subject else [])


def test_one_delete_may_succeed_twice() -> None:
    serial = SerialAnswers(answers(204, 404), answers(404, 204), is_repeated_delete=True)
    assert not serial.differences(answers(204, 204))
    assert serial.differences(answers(204, 500))


@pytest.mark.parametrize(
    ("location", "is_login"),
    [
        ("/login?next=/cart/add", True),
        ("/login?next=%2Fcart%2Fadd%3Fitem%3D1&lang=en", True),
        ("/auth?back=http://web/cart/add", True),
        ("/cart/add", False),
        ("/login?next=/cart", False),
    ],
)
def test_a_redirect_to_the_login_leads_back_to_the_request(location, is_login) -> None:
    assert redirects_to_login(post("/cart/add?item=1"), HttpAnswer(302, location=location)) == is_login


def test_a_later_request_gets_the_ids_of_the_prelude() -> None:
    old, new = "3f2a9c1e-77aa", "b81d04f6-12cc"
    recorded = f'HTTP/1.1 201 Created\r\nTransfer-Encoding: chunked\r\n\r\n16\r\n{{"id":"{old}"}}\r\n0\r\n\r\n'
    rebinding = Rebinding()
    rebinding.learn(post("/orders", recorded.encode()), Response(201, body=f'{{"id":"{new}"}}'.encode()))
    assert rebinding.apply(post(f"/orders/{old}/pay")).data == post(f"/orders/{new}/pay").data


def test_a_longer_list_rebinds_no_id() -> None:
    earlier, own = "3f2a9c1e-77aa", "b81d04f6-12cc"
    rebinding = Rebinding()
    listing = post("/search", f"HTTP/1.0 200 OK\r\n\r\n{own}".encode())
    rebinding.learn(listing, Response(200, body=f"{earlier} {own}".encode()))
    assert rebinding.apply(post(f"/pay/{own}")) == post(f"/pay/{own}")


def test_a_race_may_answer_as_if_the_background_work_had_ended() -> None:
    serial = SerialAnswers(answers(202, 409), answers(409, 202), settled=[answers(202, 202)])
    assert not serial.differences(answers(202, 202))


@pytest.mark.parametrize("is_follower_refused", [False, True])
def test_a_refusal_may_show_only_in_the_body(is_follower_refused) -> None:
    won, lost = HttpAnswer(200, body=b'{"ok": true}'), HttpAnswer(200, body=b'{"ok": false}')
    serial = SerialAnswers([won, lost], [lost, won], is_follower_refused=is_follower_refused)
    shown = [difference.actual for difference in serial.differences([won, won])]
    assert shown == ([['200 {"ok": true}'] * 2] if is_follower_refused else [])
    assert not serial.differences([lost, won])


@pytest.mark.parametrize(("status", "subjects"), [(404, ["status 404"]), (409, []), (200, [])])
def test_a_reader_may_only_be_told_to_try_again(status, subjects) -> None:
    serial = SerialAnswers(answers(200, 200), answers(200, 200), readers=[1])
    assert [difference.subject for difference in serial.differences(answers(200, status))] == subjects


@pytest.mark.parametrize(("owner", "is_allowed"), [("bob", True), ("ann", False)])
@pytest.mark.parametrize(
    "serial", [(200, 409), (DONE, 200), (DONE, EXPIRED), (HttpAnswer(200, body=b"yes"), HttpAnswer(200, body=b"no"))]
)
def test_the_seat_goes_to_the_client_that_was_told_so(serial, owner, is_allowed) -> None:
    def seat_of(name: str) -> dict[str, TableChanges]:
        return {"seats": TableChanges(added=[{"owner": name}])}

    won, lost = answers(*serial)
    oracle = Oracle(
        title="POST /ann with POST /bob",
        names=["POST /ann", "POST /bob"],
        allowed=[
            Allowed((0, 1), seat_of("ann"), answers=[won, lost]),
            Allowed((1, 0), seat_of("bob"), answers=[won, lost]),
        ],
        answers=SerialAnswers([won, lost], [lost, won], is_follower_refused=True),
    )
    verdict = oracle.judge(StateRead(seat_of(owner), [lost, won]))
    assert (verdict.inconsistency is None) == is_allowed
