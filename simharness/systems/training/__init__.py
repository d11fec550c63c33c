"""Fault-tolerant data-parallel training, written as state machines that do no network I/O.

A job has several workers and one coordinator, the hub. In each step the workers compute gradients
on different samples, and add them up with a ring all-reduce or through a parameter server.

Terms:

- State n: the weights, momentum and data cursor after n steps. Step n produces state n + 1.
- Base: the digest of the state from which a step starts.
- Incarnation: a peer's start count, which tells a restarted process from its predecessor.
- View: a numbered list of the worker processes (members) that train together.
- Generation: a counter that grows whenever the job rolls back to an earlier state.
- Lineage: the chain of committed steps that no rollback has undone.

Start reading at `hub` and `worker`. The rules are in docs/specification/training.md.
"""
