"""The claims that each sample counts once in an epoch, and that a shuffled order changes between epochs.

A sample *counts* if it contributes to the gradient of a step. An *epoch* of the job is the nth pass of
each rank over a dataset, among the passes whose samples have counted.
Samples are known by their indices, so duplicate rows and augmentation do not matter.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import pairwise, zip_longest
from typing import Final, NamedTuple

from simharness.support.safe_repr import counted
from simharness.systems.training.pytorch.records import Batch, LoaderPass, Logs, RankLog
from simharness.systems.training.pytorch.verdicts import ClaimFailedError, InconclusiveError, NotApplicableError

_MIN_SHUFFLED: Final = 10
"""Fewer samples could keep their order by chance."""


class _Use(NamedTuple):
    """A sample that has counted."""

    step: int
    rank: int
    sample: int
    content: str


@dataclass
class _RankEpoch:
    """The share of one rank in an epoch."""

    loader: LoaderPass
    uses: list[_Use]
    batch_size: int
    positions: list[int]
    """The positions in the pass of the batches that have counted."""

    @property
    def has_gap(self) -> bool:
        return sorted(self.positions) != list(range(len(self.positions)))


@dataclass
class _JobEpoch:
    """One epoch of the job."""

    number: int
    """Counts from 1."""
    shares: list[_RankEpoch]

    @property
    def uses(self) -> list[_Use]:
        return sorted((use for share in self.shares for use in share.uses), key=lambda use: (use.step, use.rank))

    @property
    def expected(self) -> set[int]:
        """The samples that the loaders draw from."""
        samples: set[int] = set()
        for share in self.shares:
            loader = share.loader
            samples.update(range(loader.dataset_size or 0) if loader.subset is None else loader.subset)
        return samples

    @property
    def global_batch(self) -> int:
        return sum(share.batch_size for share in self.shares)


def check_sample_accounting(logs: Logs) -> None:
    """Check that each sample counts once in each epoch, apart from the sampler's padding and `drop_last`."""
    for rank, log in enumerate(logs):
        for number, step in enumerate(log.steps, 1):
            if step.keeps_gradient:
                rule = "the gradient of the previous step has not been zeroed, so its samples count again"
                raise ClaimFailedError(f"step {number}, rank {rank}: {rule}")
    datasets = [epochs for epochs in _epochs_by_dataset(logs) if not epochs[0].shares[0].loader.draws_freely]
    if not datasets:
        raise NotApplicableError("the sampler draws with replacement, or only some of the samples")
    has_overflowed = any(step.has_overflowed for log in logs for step in log.steps)
    for epochs in datasets:
        with _excusing(is_own_choice=epochs[0].shares[0].loader.is_custom):
            _check_epochs(epochs, has_overflowed=has_overflowed)
    for epochs in datasets:
        _require_complete_shards(epochs[0], logs)


def _require_complete_shards(epoch: _JobEpoch, logs: Logs) -> None:
    """If each rank has its own `Subset`, a sample in none of them may be held out, or lost when the script splits the data."""
    if len({share.loader.subset for share in epoch.shares}) == 1:
        return
    size = epoch.shares[0].loader.dataset_size or 0
    # Loaders for validation show which samples are held out.
    subsets = [loader.subset for log in logs for loader in log.passes.values() if loader.dataset_size == size]
    loaded = epoch.expected.union(*(subset for subset in subsets if subset is not None))
    if missing := [sample for sample in range(size) if sample not in loaded]:
        summary = f"{len(missing)} of {size} samples, such as sample {missing[0]}, are in no rank's shard"
        raise InconclusiveError(f"{summary}. We cannot tell if that is intended")


@contextmanager
def _excusing(*, is_own_choice: bool) -> Iterator[None]:
    """Turn a Fail into Inconclusive if we do not know what the sampler promises."""
    try:
        yield
    except ClaimFailedError as violation:
        if is_own_choice:
            raise InconclusiveError(f"{violation}. But the sampler is the script's own, and may intend that") from None
        raise


def _check_epochs(epochs: Sequence[_JobEpoch], *, has_overflowed: bool) -> None:
    for epoch in epochs:
        _check_repeats(epoch)
    for epoch in epochs:
        is_last = epoch is epochs[-1]
        # A job may stop in the middle of its last epoch. The earlier ones then decide.
        if not is_last or len(epochs) == 1 or any(share.has_gap for share in epoch.shares):
            _check_missing(epoch, is_last=is_last, has_overflowed=has_overflowed)


def _check_repeats(epoch: _JobEpoch) -> None:
    uses = epoch.uses
    size = len(epoch.expected)
    # A sampler repeats the fewest samples that give each rank the same number of samples, or of full batches.
    paddings = (-size % len(epoch.shares), -size % epoch.global_batch)
    repeats = len(uses) - len({use.sample for use in uses})
    if repeats == 0 or (repeats in paddings and len(uses) == size + repeats):
        return
    first_uses: dict[int, _Use] = {}
    is_other_data = False
    for use in uses:
        first = first_uses.setdefault(use.sample, use)
        if first is use:
            continue
        if first.rank != use.rank and first.content != use.content:
            is_other_data = True
            continue
        again = f"step {use.step}, rank {use.rank}: sample {use.sample} counts again in epoch {epoch.number}"
        before = f"It has counted in step {first.step} on rank {first.rank}"
        raise ClaimFailedError(f"{again}. {before}. The epoch has {counted(repeats, 'repeat')}")
    assert is_other_data
    raise InconclusiveError(
        f"in epoch {epoch.number}, the ranks load the same indices, but get different data. Either each has a dataset "
        "of its own, or they repeat each other's samples with random augmentation"
    )


def _check_missing(epoch: _JobEpoch, *, is_last: bool, has_overflowed: bool) -> None:
    uses = epoch.uses
    expected = epoch.expected
    missing = sorted(expected - {use.sample for use in uses})
    drops_last = any(share.loader.drops_last for share in epoch.shares)
    has_used_all_batches = all(len(share.positions) == share.loader.batch_count for share in epoch.shares)
    if not missing or (drops_last and has_used_all_batches and len(missing) < epoch.global_batch):
        return
    summary = (
        f"{len(missing)} of {len(expected)} samples do not count in epoch {epoch.number}, such as sample {missing[0]}"
    )
    if has_overflowed:
        raise InconclusiveError(
            f"{summary}, but `GradScaler` skips steps whose gradient overflows. Give it a lower first scale"
        )
    has_gap = any(share.has_gap for share in epoch.shares)
    if is_last and not has_gap:
        raise InconclusiveError(f"{summary}, but the job may have stopped early. Train for two epochs")
    if not has_gap and any(share.loader.batch_count is None for share in epoch.shares):
        raise InconclusiveError(f"{summary}, but the script has left the loader before its end")
    by_rank = ", ".join(f"{len(share.uses)} on rank {share.uses[0].rank}" for share in epoch.shares)
    raise ClaimFailedError(f"steps {uses[0].step} to {uses[-1].step}: {summary}. The samples that count: {by_rank}")


def check_epochs_shuffled(logs: Logs) -> None:
    """Check that no epoch of a loader that shuffles has the order of the previous one."""
    shuffled = [epochs for epochs in _epochs_by_dataset(logs) if _may_shuffle(epochs)]
    if not shuffled:
        raise NotApplicableError("the sampler does not shuffle, or draws one endless sequence")
    for epochs in shuffled:
        with _excusing(is_own_choice=not epochs[0].shares[0].loader.shuffles):
            orders_changed = [
                _has_new_order(earlier, later)
                for earlier, later in pairwise(epochs)
                if earlier.uses[-1].step < later.uses[0].step
            ]
        if not any(orders_changed):
            raise InconclusiveError(f"train for two epochs of at least {_MIN_SHUFFLED} samples, to compare their order")


def _may_shuffle(epochs: Sequence[_JobEpoch]) -> bool:
    share = epochs[0].shares[0]
    if share.loader.draws_freely and len(epochs) == 1 and share.loader.batch_count is None:
        return False
    # A sampler of the script's own need not say that it shuffles, so we also look at its order.
    order = [use.sample for use in share.uses]
    return share.loader.shuffles or (share.loader.is_custom and order != sorted(order))


def _has_new_order(earlier: _JobEpoch, later: _JobEpoch) -> bool:
    """Return False if the orders agree, but are too short to tell. The later epoch may be incomplete."""
    pairs = [
        (earlier_use.sample, later_use.sample)
        for earlier_share, later_share in zip(earlier.shares, later.shares, strict=False)
        for earlier_use, later_use in zip(earlier_share.uses, later_share.uses, strict=False)
    ]
    if any(before != after for before, after in pairs):
        return True
    if len(pairs) < _MIN_SHUFFLED:
        return False
    raise ClaimFailedError(
        f"step {later.uses[0].step}, all ranks: epoch {later.number} has the samples of epoch {earlier.number} in the "
        "same shuffled order. A `DistributedSampler` needs `set_epoch`"
    )


def _epochs_by_dataset(logs: Logs) -> list[list[_JobEpoch]]:
    """Return the epochs over each dataset."""
    groups_by_rank = [_group_by_dataset(_shares_of(rank, log)) for rank, log in enumerate(logs)]
    sizes_by_rank = [[group[0].loader.dataset_size for group in groups] for groups in groups_by_rank]
    if any(sizes != sizes_by_rank[0] for sizes in sizes_by_rank):
        raise InconclusiveError(
            "the datasets of the ranks differ in size, so we cannot tell what an epoch should contain"
        )
    return [
        [
            _JobEpoch(number, [share for share in shares if share])
            for number, shares in enumerate(zip_longest(*groups), 1)
        ]
        for groups in zip(*groups_by_rank, strict=True)
    ]


def _group_by_dataset(shares: Sequence[_RankEpoch]) -> list[list[_RankEpoch]]:
    """A script may rebuild its dataset for each epoch, so objects with only one pass are known by their size."""
    passes = Counter((share.loader.dataset, share.loader.subset) for share in shares)
    groups: dict[object, list[_RankEpoch]] = {}
    for share in shares:
        identity = (share.loader.dataset, share.loader.subset)
        groups.setdefault(identity if passes[identity] > 1 else share.loader.dataset_size, []).append(share)
    return list(groups.values())


def _shares_of(rank: int, log: RankLog) -> Sequence[_RankEpoch]:
    shares: dict[int, _RankEpoch] = {}
    for step_number, batch in _counted_batches(rank, log):
        loader = log.passes[batch.loader_pass]
        if loader.dataset_size is None or batch.indices is None:
            raise InconclusiveError("the dataset has no length or no integer indices, like an `IterableDataset`")
        if batch.is_split:
            raise InconclusiveError(
                f"step {step_number}, rank {rank}: the script trains on slices of its loader's batch"
            )
        share = shares.setdefault(batch.loader_pass, _RankEpoch(loader, [], len(batch.indices), []))
        share.positions.append(batch.position)
        samples = zip_longest(batch.indices, batch.contents[: len(batch.indices)], fillvalue="")
        share.uses += [_Use(step_number, rank, int(index), str(content)) for index, content in samples]
    return list(shares.values())


def _counted_batches(rank: int, log: RankLog) -> Iterator[tuple[int, Batch]]:
    """Yield each batch with the number of its first step. Several optimizers may train on one batch, as in a GAN."""
    optimizers_by_batch: dict[tuple[int, int], set[int]] = {}
    for number, step in enumerate(log.steps, 1):
        for batch in step.batches:
            optimizers = optimizers_by_batch.setdefault((batch.loader_pass, batch.position), set())
            if step.optimizer in optimizers:
                raise InconclusiveError(
                    f"step {number}, rank {rank}: the script trains again on a batch that it has kept"
                )
            if not optimizers:
                yield number, batch
            optimizers.add(step.optimizer)
    if not optimizers_by_batch:
        raise InconclusiveError(
            f"no batch of a DataLoader reaches a gradient on rank {rank}. Either the script uses none, "
            "or the data leaves torch before it reaches the model, or the loader's workers are not forked"
        )
