"""Ready-made properties for an unchanged PyTorch training script.

Describe the script in a `Job`. `properties` runs its ranks as plain processes and kills them, and
`Cluster` runs them under `torchrun` on simulated machines. Both watch the script through the
same probe, and judge its records with the same claims.

Terms:

- Probe: our hooks in torch, which watch the script from inside each rank.
- Claim: a statement about the probe's records. A property is the pytest test that checks one.
- Global batch: the samples of all ranks in one step. *One worker* is a single rank with that batch.
- Step: one call of an optimizer's `step`.
- Attempt: one start of all ranks, until they finish or crash.
- Run: the attempts from an empty checkpoint directory to the end of the job.
- Uninterrupted run: a run without a crash. All other runs are compared with it.

Start reading at `suite.py`. `records.py` has what `guest/probe.py` observes. `gradients.py`, `samples.py`,
`resume.py`, `checkpoints.py` and `model_files.py` judge it, and `runner/` starts and kills the processes.
`crash_search.py` draws the crashes. A `Cluster` starts at `cluster.py` instead, and then `scheduler.py` and `listings.py`.
Only `guest/` and `__main__.py` import torch.

Example:
    >>> from simharness.systems.training import pytorch
    >>> JOB = pytorch.Job("train.py --batch 4", ranks=2, one_worker="--batch 8", checkpoints="checkpoints")
    >>> TestTraining = pytorch.properties(JOB)  # doctest: +SKIP
"""

from simharness.support import public_names as _public_names

TYPE_CHECKING = False  # as in `typing`, which is slow to import
if TYPE_CHECKING:
    from simharness.systems.training.pytorch.cluster import Cluster as Cluster
    from simharness.systems.training.pytorch.job import Job as Job
    from simharness.systems.training.pytorch.suite import properties as properties
else:  # each rank imports this package, and must not pay for pytest and Hypothesis

    def __getattr__(name: str) -> object:
        """Import a public name."""
        return _public_names.import_name(__name__, name)

    def __dir__() -> list[str]:
        """Return the public names."""
        return __getattr__("__all__")
