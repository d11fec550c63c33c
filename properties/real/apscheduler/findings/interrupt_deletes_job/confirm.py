"""Ctrl-C arrives while a BlockingScheduler loads a stored job. The job is deleted, and the process goes on."""

import os
import signal
import sys
import time
from pathlib import Path

from apscheduler.jobstores.sqlalchemy import SQLAlchemyJobStore
from apscheduler.schedulers.background import BackgroundScheduler

sys.path.insert(0, str(Path(__file__).parents[2]))
from loopback import deployment, wait_for


def run(system, name, interrupt_after):
    system.log.clear()
    system.start_app("blocking.py")
    assert wait_for(lambda: system.count(interrupt_after))
    time.sleep(0.3)
    system.app.send_signal(signal.SIGINT)
    exits = system.exits()
    jobs = system.sql("select id from apscheduler_jobs")
    print(f"{name}: exits: {exits}, stored jobs: {jobs}")
    return exits, jobs


signal.signal(signal.SIGINT, signal.default_int_handler)  # a child would inherit an ignored SIGINT
with deployment() as system:
    store = SQLAlchemyJobStore(system.url.replace("postgresql:", "postgresql+psycopg:"))
    scheduler = BackgroundScheduler(jobstores={"default": store})
    scheduler.start(paused=True)
    scheduler.add_job("reports:send", "interval", seconds=2, id="report")
    scheduler.shutdown()
    control = run(system, "control", "ran report")
    fault = run(system, "fault", "importing reports")
sys.exit(not (control == (True, ["report"]) and fault == (False, [])))
