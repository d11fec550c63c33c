import random

from postgres_cluster import PRIMARY, Sessions, cluster

import simharness as sim

ACCOUNTS, BALANCE = 1000, 100
SCHEMA = f"""
create table accounts (id int primary key, balance int default {BALANCE});
insert into accounts select generate_series(1, {ACCOUNTS});
"""
TRANSFER = "update accounts set balance = balance + case id when %(payer)s then -1 else 1 end where id in (%(payer)s, %(payee)s)"
SYSTEM = cluster(SCHEMA)


class Bank(sim.workloads.Workload):
    """Transfers keep the total. A standby may lag, but must show a state that the primary had."""

    calls = (sim.workloads.Call("transfer", ("payer", "payee")), sim.workloads.Call("total", returns=int))

    def step(self, client):
        client.transfer(*random.sample(range(1, ACCOUNTS + 1), 2))
        client.total()

    def finish(self, client):
        client.total()
        return True

    def judge(self, history):
        for read in history:
            if read.call == "total" and read.is_ok and read.result != ACCOUNTS * BALANCE:
                return sim.checks.Judgement("Fail", f"the total is wrong at {read.member}", (read,))
        return sim.checks.Judgement("Pass", "all totals are right")


class Client(Sessions):
    def transfer(self, payer, payee):
        self.execute(PRIMARY, TRANSFER, {"payer": payer, "payee": payee})

    def total(self):
        return self.execute(self.member, "select coalesce(sum(balance), 0) from accounts").fetchone()[0]


@sim.test(SYSTEM)
def test_bank(world):
    world.check_workload(Bank(), Client)
