"""Bugs from the public trackers of packages, most of them searched for with the default faults.

Each property runs one program of `public/`. It is skipped unless the faulty or the fixed version of its package is installed.
`python -m properties.real --search NAME` searches the faulty version, and `--fixed` the fixed one.
"""

from hypothesis import strategies as st

import simharness as sim
from properties.real.libraries.checks import retries_wait, work_goes_on
from properties.real.libraries.known_bugs import public_bug
from properties.real.libraries.postgresql import postgres
from properties.real.libraries.servers import REDIS, client, cluster
from simharness.simulator.scenario.scenario import Scenario


def with_redis(name: str, *peers: str, **settings: object) -> st.SearchStrategy[Scenario]:
    """A Redis server, and peers that run a program of `public/`."""
    return cluster(redis=REDIS, **dict.fromkeys(peers, client(f"public.{name}") | settings))


def program(name: str, peers: int = 1, **settings: object) -> st.SearchStrategy[Scenario]:
    """Peers that run a program of `public/`. Of two peers, the first is the server."""
    config = {"entry": f"properties.real.libraries.public.{name}:main", **settings}
    return sim.meshes("program", peers=peers, config=config)


class _Finishes(sim.SimulationMachine):
    """The program finishes, and none of its `assert` statements fails."""

    faults = sim.faults()
    assertions = (sim.EventCount(event_kind="Done", min=1),)
    max_duration_ms = 3_000
    quiet_ms = 60_000


@public_bug("aiojobs_limit")
class AiojobsLimit(_Finishes):
    """No more jobs run at once than the limit allows."""

    scenarios = program("aiojobs_limit")


@public_bug("apscheduler_shutdown")
class ApschedulerShutdown(_Finishes):
    """The scheduler shuts down while jobs add further jobs."""

    # Another bug can end the search first. It has its own test: `apscheduler/findings/date_job_runs_twice`.
    scenarios = program("apscheduler_shutdown", tolerate=["JobLookupError at schedulers/base.py:722"])


@public_bug("async_lru_twice")
class AsyncLruTwice(_Finishes):
    """Between two invalidations a key is loaded once, unless that load fails."""

    scenarios = program("async_lru_twice")


@public_bug("httpcore_slot")
class HttpcoreSlot(_Finishes):
    """When all requests have ended, no connection of the pool is in use."""

    scenarios = program("httpcore_slot", peers=2)


@public_bug("limits_window")
class LimitsWindow(_Finishes):
    """No more requests pass than the limit allows."""

    scenarios = program("limits_window")


@public_bug("paho_deadlock")
class PahoDeadlock(_Finishes):
    """Threads and callbacks can publish with one client."""

    scenarios = program("paho_deadlock", peers=2)


@public_bug("rcon_short")
class RconShort(_Finishes):
    """Each command gets its whole answer."""

    scenarios = program("rcon_short", peers=2)


@public_bug("redis_reply")
class RedisReply(_Finishes):
    """Each command gets its own reply."""

    scenarios = with_redis("redis_reply", "client")


@public_bug("socketio_room")
class SocketioRoom(_Finishes):
    """A client is in the room that it has entered."""

    scenarios = program("socketio_room")


@public_bug("aiohttp_waiter")
class AiohttpWaiter(_Finishes):
    """A request gets a connection again after other requests have timed out."""

    scenarios = program("aiohttp_waiter", peers=2)


@public_bug("aiosmtplib_reconnect")
class AiosmtplibReconnect(_Finishes):
    """A client can connect again after an error."""

    scenarios = program("aiosmtplib_reconnect", peers=2)


@public_bug("anyio_lock")
class AnyioLock(_Finishes):
    """A lock is free when all its users have ended."""

    scenarios = program("anyio_lock")


@public_bug("janus_join")
class JanusJoin(_Finishes):
    """`join` returns when all items are handled."""

    scenarios = program("janus_join")


@public_bug("persistqueue_reset")
class PersistqueueReset(_Finishes):
    """A queue on disk is readable after a restart."""

    scenarios = program("persistqueue_reset")


@public_bug("pyfaktory_send")
class PyfaktorySend(_Finishes):
    """Each job reaches the server."""

    scenarios = program("pyfaktory_send", peers=2)


@public_bug("pyownet_short")
class PyownetShort(_Finishes):
    """Each read gets its whole value."""

    scenarios = program("pyownet_short", peers=2)


@public_bug("rpyc_wait")
class RpycWait(_Finishes):
    """Threads that share a connection get their answers without a long wait."""

    scenarios = program("rpyc_wait", peers=2)


@public_bug("urllib3_evicted")
class Urllib3Evicted(_Finishes):
    """Threads can share a `PoolManager`."""

    scenarios = program("urllib3_evicted", peers=2)


@public_bug("waitress_select")
class WaitressSelect(_Finishes):
    """The server keeps running when clients give up."""

    scenarios = program("waitress_select", peers=2)


@public_bug("arq_status")
class ArqStatus(sim.SimulationMachine):
    """A job that exists is never "not found"."""

    scenarios = with_redis("arq_status", "worker", "client")
    faults = sim.faults(sim.fault.LatencySpike)
    assertions = (sim.EventCount(event_kind="ProgramFailed", max=0),)
    max_duration_ms = 2_000
    quiet_ms = 2_000


@public_bug("arq_retry")
class ArqRetry(sim.SimulationMachine):
    """A job that asks for a retry in two seconds does not run earlier."""

    scenarios = with_redis("arq_retry", "a", "b")
    faults = sim.faults(sim.fault.PeerPause, sim.fault.LatencySpike, peers=["a", "b"])
    assertions = (retries_wait,)
    max_duration_ms = 4_000
    quiet_ms = 1_000


@public_bug("apscheduler_wakeup")
class ApschedulerWakeup(sim.SimulationMachine):
    """Jobs run again when the job store is back."""

    scenarios = with_redis("apscheduler_wakeup", "scheduler")
    faults = sim.faults(sim.fault.Partition, sim.fault.Heal)
    assertions = (work_goes_on,)
    max_duration_ms = 5_000
    quiet_ms = 10_000


@public_bug("rq_commands")
class RqCommands(sim.SimulationMachine):
    """The thread of a worker that listens for commands survives a restart of Redis."""

    scenarios = with_redis("rq_commands", "worker")
    faults = sim.faults(sim.fault.ProcessExit, sim.fault.PeerResurrect, peers=["redis"])
    assertions = (sim.EventCount(event_kind="ProgramFailed", max=0),)
    max_duration_ms = 4_000
    quiet_ms = 3_000


@public_bug("celery_reconnect")
class CeleryReconnect(sim.SimulationMachine):
    """A worker of Celery consumes tasks again after a restart of Redis."""

    # With the fixed kombu, Celery can log this error while it closes its old channel. The worker must still consume tasks.
    scenarios = with_redis(
        "celery_reconnect", "worker", "client", tolerate=["AttributeError at transport/redis.py:1141"]
    )
    faults = sim.faults(sim.fault.ProcessExit, sim.fault.PeerResurrect, peers=["redis"])
    assertions = (work_goes_on,)
    max_duration_ms = 4_000
    quiet_ms = 12_000


@public_bug("postgres_commits")
class PostgresCommits(sim.SimulationMachine):
    """An acknowledged commit survives a power cut. This fails, as PostgreSQL documents for this setting."""

    scenarios = cluster(
        db=postgres("synchronous_commit=off", power_loss=True), client=client("public.postgres_commits")
    )
    faults = sim.faults(sim.fault.Restart, sim.fault.DiskCrash, peers=["db"])
    assertions = (sim.EventCount(event_kind="Verified", min=1),)
    max_duration_ms = 1_500
    quiet_ms = 1_000


class _ReturnsConnections(_Finishes):
    """No fault here breaks a connection. The server would keep its end of a broken one, which looks like a leak."""

    faults = sim.faults(sim.fault.LatencySpike, sim.fault.PeerPause)
    quiet_ms = 30_000


@public_bug("psycopg_waiter")
class PsycopgWaiter(_ReturnsConnections):
    """When all requests have ended, each connection is back in the pool."""

    scenarios = cluster(
        db=postgres(), client={"command": ["python", "-m", "properties.real.libraries.public.psycopg_waiter"]}
    )


@public_bug("sqlalchemy_leak")
class SqlalchemyLeak(_ReturnsConnections):
    """The server has no more connections than the pool may hold."""

    scenarios = cluster(db=postgres(), client=client("public.sqlalchemy_leak"))
