import random

from nats_cluster import Member, cluster, create_streams

import simharness as sim

STREAMS = [f"tenant-{number}" for number in range(20)]


class Limits(Member):
    async def set_limit(self, key, value):
        await self.jetstream.update_stream(name=key, subjects=[key], num_replicas=3, max_msgs=value)

    async def limits(self):
        accounts = (await self.monitor("accounts=true&streams=true&config=true")).get("account_details", [])
        streams = [stream for account in accounts for stream in account.get("stream_detail", [])]
        return {stream["name"]: stream["config"]["max_msgs"] for stream in streams}


class Settings(sim.workloads.Workload):
    """In the end, no replica of a stream has a limit that an acknowledged update has replaced."""

    calls = (sim.workloads.Call("set_limit", ("key", "value")), sim.workloads.Call("limits", returns=dict[str, int]))

    def step(self, client):
        client.set_limit(random.choice(STREAMS), client.unique_value())

    def finish(self, client):
        limits = client.limits()
        return len(limits) == len(STREAMS) and not missed_updates(client.history, limits)

    def judge(self, history):
        last_reads = {read.member: read for read in history if read.call == "limits" and read.is_ok}
        for read in last_reads.values():
            for update in missed_updates(history, read.result):
                note = f"{read.member} has missed an acknowledged update of {update.key}"
                return sim.checks.Judgement("Fail", note, (update, read))
        return None


def missed_updates(history, limits):
    updates = [operation for operation in history if operation.call == "set_limit"]
    ends = {update.argument: update.end for update in updates}
    # A limit without an update is the initial one. An update without an end may take effect at any time.
    set_at = {stream: ends.get(limit, 0) for stream, limit in limits.items()}
    acknowledged = [update for update in updates if update.is_ok and set_at.get(update.key) is not None]
    return [update for update in acknowledged if update.start > set_at[update.key]]


async def prepare(world):
    await create_streams(world, STREAMS)


@sim.test(cluster(prepare))
def test_updates_reach_each_replica(world):
    world.check_workload(Settings(), Limits)
