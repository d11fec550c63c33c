"""One request assigns a bill to a participant, and another removes that participant. The balances must sum to 0."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import psycopg2

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.ihatemoney.real_app import ihatemoney


def wait_until_done_or_blocked(request, cursor, waiters):
    while not request.done():
        cursor.execute("SELECT 1 FROM pg_locks WHERE NOT granted")
        if cursor.rowcount >= waiters:
            return
        time.sleep(0.05)


def sum_of_balances(client, database, order):
    payer, guest = [client.post("/members", data={"name": f"{name}, {order}"}).json() for name in ("payer", "guest")]
    fields = {"what": "raclette", "date": "2024-09-10", "payer": payer, "payed_for": payer, "amount": 200}
    bill = client.post("/bills", data=fields).raise_for_status().json()

    def edit():
        return client.put(f"/bills/{bill}", data=fields | {"payed_for": guest, "amount": 250}).status_code

    def remove():
        return client.delete(f"/members/{guest}").status_code

    if order == "edit first":
        edited = edit()
        removed = remove()
    elif order == "remove first":
        removed = remove()
        edited = edit()
    else:
        with ThreadPoolExecutor(2) as pool, closing(psycopg2.connect(database)) as connection:
            # The row lock only delays the edit.
            cursor = connection.cursor()
            cursor.execute("SELECT 1 FROM bill WHERE id = %s FOR UPDATE", [bill])
            editing = pool.submit(edit)
            wait_until_done_or_blocked(editing, cursor, waiters=1)
            # After a fix, the removal may wait for the edit.
            removing = pool.submit(remove)
            wait_until_done_or_blocked(removing, cursor, waiters=2)
        edited = editing.result()
        removed = removing.result()
    owers = client.get(f"/bills/{bill}").json()["owers"]
    total = sum(row["balance"] for row in client.get("/statistics").json())
    print(f"{order}: PUT {edited}, DELETE {removed}; participants of the bill: {len(owers)}; sum of balances: {total}")
    return total


with ihatemoney() as app:
    *controls, concurrent = [sum_of_balances(*app, order) for order in ("edit first", "remove first", "overlapping")]
sys.exit(0 if not any(controls) and concurrent else 1)
