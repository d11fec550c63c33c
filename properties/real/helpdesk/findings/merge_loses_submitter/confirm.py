"""A merge loses its database connection, and is sent again. The main ticket must have the other submitter in CC."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.helpdesk.servers import helpdesk, open_ticket


def merge_twice(client, db, *, interrupt):
    duplicate = open_ticket(client, "bob@example.com")
    main = open_ticket(client, "eve@example.com")

    def merge():
        query = {"tickets": [duplicate, main]}
        return client.post("/tickets/merge", params=query, data={"chosen_ticket": main}).status_code

    with ThreadPoolExecutor() as pool, db.transaction():
        if interrupt:
            db.execute("LOCK helpdesk_ticketcc IN SHARE MODE")  # the request waits at its INSERT
        first = pool.submit(merge)
        while interrupt and not first.done():
            db.execute("SELECT pg_terminate_backend(pid) FROM pg_locks WHERE NOT granted")
            time.sleep(0.1)
    statuses = first.result(), merge()
    is_merged = client.get(f"/api/tickets/{duplicate}/").json()["merged_to"] == main
    cc = [email for (email,) in db.execute("SELECT email FROM helpdesk_ticketcc WHERE ticket_id = %s", [main])]
    print(f"{interrupt=}: {statuses=}, {is_merged=}, {cc=}")
    return is_merged, cc


with helpdesk() as client, psycopg.connect(autocommit=True) as db:
    control = merge_twice(client, db, interrupt=False)
    faulted = merge_twice(client, db, interrupt=True)
sys.exit(0 if control == (True, ["bob@example.com"]) and faulted == (True, []) else 1)
