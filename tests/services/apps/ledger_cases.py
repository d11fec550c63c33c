"""A test for each worker of `ledger.py`, and one for its fix. Their limits are all shorter than a long fault."""

import time

import simharness as sim
from tests.services.apps.ledger import ask


def case(role, *kinds, fixed="", prefix="", outage_seconds=70, timeout_seconds=40, **options):
    command = "python -m tests.services.apps.ledger"
    system = sim.system(
        store=sim.service(f"{command} store", ready=80),
        worker=sim.service(
            f"{prefix}{command} {role}", after="store", env={"FIXED": fixed}, ready_seconds=1, **options
        ),
        timeout_seconds=timeout_seconds,
    )

    @sim.test(system)
    def is_done_once(world):
        with world.faults(*kinds, outage_seconds=outage_seconds):
            time.sleep(3)
            world.eventually(lambda: world.retry(ask, "READ"), seconds=15)
        assert ask("READ") == ["done"]

    return is_done_once


def with_fix(role, **options):
    return case(role, **options), case(role, fixed="1", **options)


late, late_fixed = with_fix("checks_after_reset")
lease, lease_fixed = with_fix("trusts_its_lease", replicas=2)
push, push_fixed = with_fix("expects_push_in_time")
flush, flush_fixed = with_fix("flushes_twice")
outage, outage_fixed = with_fix("gives_up", outage_seconds=120)
child, child_fixed = with_fix("ignores_its_child", executable=True)
own_kill = case("kills_its_child", executable=True)
deaf = case("ignores_sigterm", stop_grace_seconds=10)
deaf_without_crashes = case("ignores_sigterm", sim.fault.ProcessSignal, stop_grace_seconds=10, timeout_seconds=90)
deaf_without_grace = case("ignores_sigterm", timeout_seconds=90)
deaf_in_shell = case("ignores_sigterm", prefix="cd . && A=1 ")
slow_shutdown = case("stops_slowly", timeout_seconds=90)
long_grace = case("stops_slowly", timeout_seconds=90, stop_grace_seconds=3_600)
deaf_for_long = case("ignores_sigterm", timeout_seconds=90, stop_grace_seconds=80)
cut_off = case("gives_up", sim.fault.Partition)
only_short = case("gives_up", outage_seconds=10)
too_short = case("gives_up", outage_seconds=0)
