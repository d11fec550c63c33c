"""The command of a rank, and the records of its probe. Both sides import this module, so it needs no torch.

A *digest* is a short hash of exact bytes. The digest of several tensors does not depend on their order.
"""

from dataclasses import dataclass, field
from enum import Enum

import msgspec


class Command(msgspec.Struct, frozen=True):
    """A script or a module, with its arguments."""

    target: str
    is_module: bool
    arguments: tuple[str, ...]

    def source_files(self) -> list[str]:
        """Return the files that may run first, relative to the working directory: the script, or a module and its packages."""
        if not self.is_module:
            return [self.target]
        parts = self.target.split(".")
        packages = ["/".join(parts[:length]) for length in range(1, len(parts) + 1)]
        return [
            *(f"{package}/__init__.py" for package in packages),
            f"{packages[-1]}.py",
            f"{packages[-1]}/__main__.py",
        ]

    def with_arguments(self, further: tuple[str, ...]) -> "Command":
        """Return the command with further arguments at its end."""
        return msgspec.structs.replace(self, arguments=(*self.arguments, *further))


def torchrun_variables(rank: int, ranks: int) -> dict[str, str]:
    """Return what `torchrun` sets for a rank on a single machine, except for the port. A job with one rank gets none."""
    return {
        **dict.fromkeys(("RANK", "LOCAL_RANK", "ROLE_RANK"), str(rank)),
        **dict.fromkeys(("WORLD_SIZE", "LOCAL_WORLD_SIZE", "ROLE_WORLD_SIZE"), str(ranks)),
        "GROUP_RANK": "0",
        "GROUP_WORLD_SIZE": "1",
        "TORCHELASTIC_RUN_ID": "simharness",
        "MASTER_ADDR": "127.0.0.1",
        "GLOO_SOCKET_IFNAME": "lo",
    }


class Import(msgspec.Struct, frozen=True):
    """An import statement. The names matter, because a package such as transformers loads each on first use."""

    module: str
    names: tuple[str, ...]


class LoaderPass(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """One pass over a `DataLoader`. It is reported at its first batch, and again at its last."""

    number: int
    """Counts the passes over all loaders of the rank, including those for validation."""
    dataset: int
    """Tells the dataset objects of the rank apart."""
    dataset_size: int | None
    """None for an `IterableDataset`."""
    subset: tuple[int, ...] | None
    """The indices that the loader draws from, if a `Subset` or the sampler restricts them."""
    shuffles: bool
    drops_last: bool
    draws_freely: bool
    """Whether the sampler does not promise each sample once, as with replacement."""
    is_custom: bool
    """Whether the script's own sampler chooses the indices, so that we do not know what it promises."""
    batch_count: int | None = None
    """None until the loader has delivered its last batch."""


class Batch(msgspec.Struct, frozen=True, kw_only=True):
    """One batch of samples from a loader."""

    loader_pass: int
    position: int
    indices: tuple[int, ...] | None
    """The index of each sample in the dataset below all `Subset`s. None if the dataset has no integer indices."""
    contents: tuple[str, ...]
    """The digest of each sample, before the batch is collated."""
    is_random: bool
    """Whether loading the batch drew from a global random generator, as augmentation does."""
    is_split: bool = False
    """Whether the script has trained only on slices of the batch, so that we cannot tell on which samples."""


class Step(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """One optimizer step of one rank."""

    optimizer: int
    """Tells the optimizers of an attempt apart."""
    weights_before: str
    weights_after: str
    buffers: str
    """The digest of the model's persistent buffers, such as the statistics of BatchNorm."""
    optimizer_state: tuple[str, ...]
    """A digest for each parameter that has a state before the step. With ZeRO, each rank has only some."""
    optimizer_settings: str
    """The digest of the settings other than the learning rate, such as the weight decay."""
    learning_rates: tuple[float, ...]
    random_state: dict[str, str]
    """The digest of each random generator that was drawn from since the previous step, by its module or class."""
    gradient: str
    gradient_sketch: tuple[str, ...]
    """A random projection of the gradient, which nearly keeps distances. Hexadecimal, since JSON has no NaN.

    Parameters of equal size share their projection, so it cannot tell if their gradients are swapped.
    """
    epsilon: float
    """The machine epsilon of the least precise type in the forward pass."""
    batches: tuple[Batch, ...]
    """The batches whose backward pass has contributed to the gradient."""
    inputs: tuple[str, ...]
    """The digest of each row of the first tensor that the model was called with. This needs no loader."""
    input_shapes: tuple[tuple[int, ...], ...]
    """The distinct shapes of those rows."""
    has_batch_norm: bool
    """Whether the forward pass has normalised with batch statistics."""
    keeps_gradient: bool
    """Whether the gradient of the optimizer's previous step was not zeroed, and so is part of this one."""
    has_overflowed: bool
    """Whether a backward pass since the previous step had an infinite gradient, for which `GradScaler` skips a step."""
    saved_tensors: dict[str, str] = {}
    """The tensors that the script has saved between this step and the next. `RankLog` collects it from `SavedTensors`."""


class SavedTensors(msgspec.Struct, frozen=True, tag=True):
    """The script saves tensors that have the shape of a parameter."""

    names: dict[str, str]
    """The name of each tensor, by its digest."""


Observation = LoaderPass | Step | SavedTensors
"""A record of the probe."""


class Moment(Enum):
    """When a `Listing` is made."""

    START = "start"
    BEFORE_STEP = "before step"
    DURING_STEP = "during step"
    """The training has not moved on since the previous listing, so any change was made in the background."""
    EXIT = "exit"


class Listing(msgspec.Struct, frozen=True, tag=True):
    """The checkpoint directory of a `Cluster`, as a rank sees it."""

    moment: Moment
    steps: int
    """The number of steps that the rank has finished in this attempt."""
    files: dict[str, str]
    """The digest of each file, by its path. A log keeps its digest when it is only appended to."""


class Waiting(msgspec.Struct, frozen=True, tag=True):
    """The rank is about to take a step or to exit, and waits until the runner lets it."""

    is_at_exit: bool


class Raised(msgspec.Struct, frozen=True, tag=True):
    """The script has ended with an exception."""

    description: str


Record = Observation | Waiting | Raised


@dataclass
class RankLog:
    """The records of one rank in one attempt."""

    steps: list[Step] = field(default_factory=list)
    passes: dict[int, LoaderPass] = field(default_factory=dict)
    listings: list[Listing] = field(default_factory=list)
    saved_before_steps: list[dict[str, str]] = field(default_factory=list)
    """The tensors of each `torch.save` that no step precedes, as in `Step.saved_tensors`."""

    def add(self, record: Observation | Listing) -> None:
        """Keep a record."""
        if isinstance(record, Step):
            self.steps.append(record)
        elif isinstance(record, LoaderPass):
            self.passes[record.number] = record
        elif isinstance(record, Listing):
            self.listings.append(record)
        elif self.steps:
            step = self.steps[-1]
            self.steps[-1] = msgspec.structs.replace(step, saved_tensors=step.saved_tensors | record.names)
        else:
            self.saved_before_steps.append(record.names)


Logs = list[RankLog]
"""The log of each rank of one attempt."""
