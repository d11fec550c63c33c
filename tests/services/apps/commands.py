"""Service tests of `world.run`, for single runs. As a script, a service that reports how it starts and stops."""

import os
import signal
import sys
import time
from subprocess import CalledProcessError

if __name__ == "__main__":
    try:
        os.waitpid(-1, os.WNOHANG)
    except ChildProcessError:
        print("has no child")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(print("stops")))
    signal.signal(signal.SIGUSR1, lambda *_: sys.exit())
    with open("pid", "w") as file:
        file.write(str(os.getpid()))
    print("ready")
    time.sleep(1000)

import pytest

import simharness as sim

COMMANDS = {"shell": ["sh", "-c", 'eval "$1"', "sh"], "greet": "echo $GREETING $PEER", "python": "python -c"}
ALONE = sim.system(cron=sim.service(commands=COMMANDS, env={"GREETING": "hello"}))
BESIDE = sim.system(api=sim.service("python -m tests.services.apps.commands", ready="ready", commands=COMMANDS))


@sim.test(ALONE)
def returns_status_and_output(world):
    assert world.run("greet", "it's", "$me").stdout == "hello cron it's $me\n"
    result = world.run("shell", "echo out; printf err >&2; exit 3", check=False)
    assert (result.returncode, result.stdout, result.stderr) == (3, "out\n", "err")
    assert world.logs("cron")[1:] == ["out", "err"]
    assert world.run("shell", "kill -9 $$", check=False).returncode == -9
    assert len(world.run("shell", "sleep 100; printf %70000s x").stdout) == 70_000, "more than a pipe holds"
    with pytest.raises(CalledProcessError) as failed:
        world.run("shell", "echo locked; false")
    assert failed.value.__notes__ == ["Its last output:\n  locked"]
    with pytest.raises(sim.errors.InputError, match="choose from shell, greet, python"):
        world.run("greet me")
    with pytest.raises(sim.errors.InputError, match="must be a string"):
        world.run("greet", 1)


@sim.test(ALONE)
def records_a_log_line_once(world):
    log = "import logging; logging.warning('late'); logging.warning({'kind': 'Renewed'})"
    result = world.run("python", f"""{log}; print('{{"kind": "Done"}}')""")
    assert result.stderr == "WARNING:root:late\nWARNING:root:{'kind': 'Renewed'}\n"
    assert len([line for line in world.logs("cron") if "late" in line]) == 1
    assert not any("WARNING:root" in line for line in world.logs("cron"))
    assert len(world.events("Renewed")) == len(world.events("Done")) == 1


@sim.test(ALONE)
def survives_a_restart(world):
    def interrupted():
        with pytest.raises(ConnectionError):
            world.run("shell", "echo kept > file; sleep 100")

    def restart():
        time.sleep(1)
        world.restart("cron")
        assert world.run("shell", "cat file").stdout == "kept\n"

    world.concurrently(lambda step: step(), [interrupted, restart])


@sim.test(BESIDE)
def ends_with_the_main_process(world):
    assert world.logs("api") == ["has no child", "ready"]
    with pytest.raises(ConnectionError):
        world.run("shell", "kill -USR1 $(cat pid); sleep 100")
    assert [event["status"] for event in world.events("ProgramEnded")] == [0]


@sim.test(BESIDE)
def has_its_own_process_group(world):
    assert world.run("shell", "kill 0", check=False).returncode == -signal.SIGTERM
    assert world.run("shell", "kill -0 $(cat pid); echo $?").stdout == "0\n"
    assert "stops" not in world.logs("api")


@sim.test(BESIDE)
def outlasts_a_shutdown(world):
    with world.faults():
        time.sleep(1)
    assert "stops" in world.logs("api")
    world.run("greet")


@sim.test(BESIDE)
def runs_under_faults(world):
    with world.faults():
        world.retry(world.run, "shell", "trap : TERM; sleep 1")


@sim.test(ALONE)
def raises_in_a_command(world):
    world.run("python", "{}['plan']", check=False)
