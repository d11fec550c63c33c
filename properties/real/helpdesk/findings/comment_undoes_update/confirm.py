"""One request comments on a ticket, and another holds, resolves or merges it. That change must last."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.helpdesk.servers import helpdesk, open_ticket
from properties.real.real_servers import concurrently

ROUNDS = 10


def hold(ticket):
    assert client.post(f"/tickets/{ticket}/hold/").status_code == 302
    return "on_hold", True


def resolve(ticket):
    form = {"title": "No mail", "queue": 1, "priority": 3, "owner": 1, "comment": "Fixed", "new_status": 3}
    assert client.post(f"/tickets/{ticket}/update/", data=form).status_code == 302
    return "status", 3


def merge(ticket):
    main = open_ticket(client, "eve@example.com")
    response = client.post("/tickets/merge", params={"tickets": [ticket, main]}, data={"chosen_ticket": main})
    assert response.status_code == 302
    return "merged_to", main


def wait_until_done_or_blocked(request, waiters):
    while not request.done() and db.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount < waiters:
        time.sleep(0.05)


def with_slow_comment(change, comment):
    with ThreadPoolExecutor() as pool, db.transaction():
        db.execute("SELECT FROM auth_user WHERE id = 2 FOR UPDATE")  # the comment's foreign key check waits
        commented = pool.submit(comment)
        wait_until_done_or_blocked(commented, waiters=1)
        # After a fix, the change may wait for the comment.
        changed = pool.submit(change)
        wait_until_done_or_blocked(changed, waiters=2)
    return changed.result(), commented.result()


def is_lost(change, run):
    ticket = open_ticket(client, "bob@example.com")
    form = {"ticket": ticket, "comment": "Any news?", "public": 1}
    (field, value), response = run(lambda: change(ticket), lambda: kim.post("/api/followups/", data=form))
    response.raise_for_status()
    return client.get(f"/api/tickets/{ticket}/").json()[field] != value


shown = []
with helpdesk() as client, psycopg.connect(autocommit=True) as db:
    client.post("/api/users/", json={"username": "kim", "password": "x", "email": "kim@example.com"}).raise_for_status()
    db.execute("UPDATE auth_user SET is_staff = true")
    kim = httpx.Client(base_url=client.base_url, auth=("kim", "x"), timeout=120)
    for change in (hold, resolve, merge):
        control = is_lost(change, lambda a, b: (a(), b())) + is_lost(change, lambda a, b: (b(), a())[::-1])
        lost = is_lost(change, with_slow_comment)
        print(f"{change.__name__}: lost in {control} of 2 serial orders; lost during a slow comment: {lost}")
        shown.append(control == 0 and lost)
    print(f"hold, without a lock: lost in {sum(is_lost(hold, concurrently) for _ in range(ROUNDS))} of {ROUNDS} rounds")
sys.exit(0 if all(shown) else 1)
