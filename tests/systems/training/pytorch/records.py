"""Records of a job, made without torch."""

from collections.abc import Sequence
from typing import Any

from simharness.systems.training.pytorch.records import Batch, LoaderPass, Logs, RankLog, Step


def step(number: int, **changes: Any) -> Step:
    """Return the step with this number of a job without a loader."""
    fields: dict[str, Any] = {
        "optimizer": 0,
        "weights_before": f"weights {number - 1}",
        "weights_after": f"weights {number}",
        "buffers": "",
        "optimizer_state": (f"state {number}",),
        "optimizer_settings": "",
        "learning_rates": (0.1,),
        "random_state": {},
        "gradient": f"gradient {number}",
        "gradient_sketch": sketch(number),
        "epsilon": 2**-23,
        "batches": (),
        "inputs": (f"row {number}",),
        "input_shapes": ((4,),),
        "has_batch_norm": False,
        "keeps_gradient": False,
        "has_overflowed": False,
    }
    return Step(**fields | changes)


def sketch(value: float) -> tuple[str, ...]:
    return (float(value).hex(),)


def attempt(numbers: Sequence[int], ranks: int = 2) -> Logs:
    return [RankLog([step(number) for number in numbers]) for _ in range(ranks)]


def log_of(epochs: Sequence[Sequence[int]], batch_size: int, size: int, **loader: Any) -> RankLog:
    """Return the log of a rank that trains on these indices in each epoch."""
    log = RankLog()
    settings = {"subset": None, "shuffles": True, "drops_last": False, "draws_freely": False, "is_custom": False}
    for number, indices in enumerate(epochs):
        settings["batch_count"] = len(range(0, len(indices), batch_size))
        log.add(LoaderPass(number=number, dataset=0, dataset_size=size, **settings | loader))
        for position, start in enumerate(range(0, len(indices), batch_size)):
            own = tuple(indices[start : start + batch_size])
            batch = Batch(
                loader_pass=number, position=position, indices=own, contents=tuple(map(str, own)), is_random=False
            )
            log.add(step(len(log.steps) + 1, batches=(batch,)))
    return log
