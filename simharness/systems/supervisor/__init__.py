"""A job supervisor that keeps one job alive on a batch scheduler (Slurm or Kubeflow) despite faults.

Several supervisors may run at once, and any of them may crash. They perform no I/O themselves, but
yield the calls in `effects.py`. Start reading at `process.py` (the main loop) and `decide.py` (the
protocol). `world/` simulates their environment. The package uses these terms:

- The *record* is the job's append-only log of event batches. Its *version* is the number of
  batches.
- An *incarnation* is one start of a supervisor process.
- A *submission* is one try at running the job, and an *attempt* is one Start call for a submission.
- An *object* is what a Start creates in the scheduler. It is *gated* (cannot run) until it is
  opened.
- One object per submission is chosen as *canonical* and may be opened. The others are *retired*.
- An object is *condemned* once it may be stopped, and *verified* once it has ended for good.
- A *bounded call* is a Hold, Release or Requeue. It can only take effect for a limited time.
- An *escalation* is a question to the human operator.
- The job is *settled* once it has an outcome, everything is cleaned up, and the record is closed.
"""
