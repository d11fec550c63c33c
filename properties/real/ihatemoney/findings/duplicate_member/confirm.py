"""Two requests add the same participant. One must be refused."""

import sys
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[5]))
from properties.real.ihatemoney.real_app import ihatemoney
from properties.real.real_servers import concurrently

ROUNDS = 10


def is_duplicated(client, name, overlap):
    add = partial(client.post, "/members", data={"name": name})
    responses = concurrently(add, add) if overlap else [add(), add()]
    assert any(response.is_success for response in responses)
    return [member["name"] for member in client.get("/members").json()].count(name) > 1


with ihatemoney() as (client, _):
    control = sum(is_duplicated(client, f"control{n}", overlap=False) for n in range(ROUNDS))
    concurrent = sum(is_duplicated(client, f"concurrent{n}", overlap=True) for n in range(ROUNDS))
print(f"one after the other: a duplicate in {control} of {ROUNDS} rounds")
print(f"at the same time:    a duplicate in {concurrent} of {ROUNDS} rounds")
sys.exit(0 if control == 0 and concurrent else 1)
