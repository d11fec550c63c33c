"""Follow each batch from its `DataLoader` into the gradient.

A batch that a loader delivers need not be trained on: frameworks prefetch it, skip it after a
restart, or use it for validation. So we mark the tensors of a batch, and pass the mark on to whatever
is computed from them. When a marked tensor meets a parameter, the result requires a gradient.
The batch *counts* once a backward pass reaches that result.

A mark is lost if the data leaves torch on its way to the model. The steps then have no batches,
and the claims about samples are Inconclusive.
"""

import operator
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
import torch
from torch.overrides import TorchFunctionMode
from torch.utils import data
from torch.utils.data._utils import fetch
from torch.utils.data.dataloader import _BaseDataLoaderIter
from torch.utils.weak import WeakIdKeyDictionary

from simharness.systems.training.pytorch.guest.digests import digest, random_states, tensors_in
from simharness.systems.training.pytorch.records import Batch, LoaderPass

_KNOWN_SAMPLERS: Final = ("torch.", "accelerate.")


class _Fetched(NamedTuple):
    """A collated batch with its description, on the way from a loader's worker to the script."""

    collated: Any
    batch: Batch


class BatchTracker(TorchFunctionMode):  # type: ignore[misc]  # mypy does not read torch
    """Sees every torch function that the main thread calls, once `install` has run.

    Args:
        report: Receives each pass over a loader.
        before_loading: Called before a loader delivers a batch.
        around_backward: Encloses each backward pass.
    """

    def __init__(
        self,
        report: Callable[[LoaderPass], None],
        before_loading: Callable[[], None],
        around_backward: Callable[[], AbstractContextManager[None]],
    ) -> None:
        super().__init__()
        self._report = report
        self._before_loading = before_loading
        self._around_backward = around_backward
        self._datasets: list[Any] = []
        self._marks: Any = WeakIdKeyDictionary()
        """The batches from which each tensor was computed."""
        self._passes: Any = WeakIdKeyDictionary()
        """For each iterator of a loader: its pass, and the number of batches that it has delivered."""
        self._pass_count = 0
        self.counted: list[Batch] = []
        """The batches that have counted, with repeats. Like the next three, it covers the time since `begin_step`."""
        self.epsilon = 0.0
        self.has_batch_norm = False
        self.own_generators: list[Any] = []
        """The `torch.Generator`s from which the script has drawn floats."""

    def install(self) -> None:
        """Start tracking. The workers of a loader inherit the hooks if they are forked."""
        for fetcher in (fetch._MapDatasetFetcher, fetch._IterableDatasetFetcher):
            fetcher.fetch = _describing(fetcher.fetch)
        next_batch = _BaseDataLoaderIter.__next__
        reset_iterator = _BaseDataLoaderIter._reset

        def deliver(iterator: Any) -> Any:
            self._before_loading()
            fetched = next_batch(iterator)
            return self._mark(iterator, fetched) if isinstance(fetched, _Fetched) else fetched

        def reset(iterator: Any, *args: Any, **kwargs: Any) -> None:
            self._passes.pop(iterator, None)  # with persistent workers, one iterator makes all passes
            reset_iterator(iterator, *args, **kwargs)

        _BaseDataLoaderIter.__next__ = deliver
        _BaseDataLoaderIter._reset = reset
        self.__enter__()

    def begin_step(self) -> None:
        """Forget what has happened in the previous step."""
        self.counted.clear()
        self.epsilon = 0.0
        self.has_batch_norm = False
        self.own_generators = []

    def counted_batches(self) -> tuple[Batch, ...]:
        """Return the batches that have counted, in the order of their delivery. A whole batch hides its slices."""
        by_place: dict[tuple[int, int], Batch] = {}
        for batch in sorted(self.counted, key=operator.attrgetter("loader_pass", "position", "is_split")):
            by_place.setdefault((batch.loader_pass, batch.position), batch)
        return tuple(by_place.values())

    def _mark(self, iterator: Any, fetched: _Fetched) -> Any:
        if iterator not in self._passes:
            self._passes[iterator] = (_describe_pass(iterator, self._pass_count, self._datasets), 0)
            self._pass_count += 1
        loader_pass, position = self._passes[iterator]
        self._passes[iterator] = (loader_pass, position + 1)
        is_complete = position + 1 == _length(iterator._index_sampler)
        if position == 0 or is_complete:
            self._report(msgspec.structs.replace(loader_pass, batch_count=position + 1 if is_complete else None))
        batch = msgspec.structs.replace(fetched.batch, loader_pass=loader_pass.number, position=position)
        for tensor in tensors_in(fetched.collated):
            self._marks[tensor] = frozenset([batch])
        return fetched.collated

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if func is torch.Tensor.backward or func is torch.autograd.backward:
            with self._around_backward():
                return func(*args, **kwargs)
        result = func(*args, **kwargs)
        if func is torch.nn.functional.batch_norm and kwargs.get("training"):
            self.has_batch_norm = True
        outputs = _direct_tensors([result])
        if not outputs:
            return result
        if kwargs.get("generator") is not None and outputs[0].is_floating_point():  # a sampler draws integers
            self.own_generators.append(kwargs["generator"])
        sources = [tensor for tensor in _direct_tensors([*args, *kwargs.values()]) if tensor in self._marks]
        for output in outputs:
            if _is_in_graph(output) and output.is_floating_point():
                self.epsilon = max(self.epsilon, torch.finfo(output.dtype).eps)
            if sources:
                self._pass_on(sources, output)
        return result

    def _pass_on(self, sources: Sequence[torch.Tensor], output: torch.Tensor) -> None:
        if _is_in_graph(output):
            batches = [batch for source in sources for batch in self._marks[source]]
            output.grad_fn.register_prehook(partial(self._count, batches))
        elif output.dim():  # a scalar, such as the number of labels, does not carry the samples
            marks = [_sliced(self._marks[source], source, output) for source in sources]
            self._marks[output] = frozenset().union(*marks)

    def _count(self, batches: Sequence[Batch], _gradients: object) -> None:
        self.counted += batches


def _is_in_graph(tensor: torch.Tensor) -> bool:
    # Under `no_grad`, even reading `grad_fn` raises for a view of a parameter that has been changed in place.
    return bool(torch.is_grad_enabled() and tensor.grad_fn is not None)


def _direct_tensors(values: Sequence[Any]) -> list[torch.Tensor]:
    """Like `tensors_in`, for the arguments or results of a torch function. Each call pays for this."""
    tensors = []
    for value in values:
        if isinstance(value, torch.Tensor):
            tensors.append(value)
        elif isinstance(value, tuple | list):
            tensors += [item for item in value if isinstance(item, torch.Tensor)]
    return tensors


def _sliced(batches: frozenset[Batch], source: torch.Tensor, output: torch.Tensor) -> frozenset[Batch]:
    """Mark the batches as split if `output` has only some of the rows of `source`."""
    has_fewer_rows = output.shape[1:] == source.shape[1:] and output.shape[:1] < source.shape[:1]
    is_one_row = output.shape == source.shape[1:]
    if has_fewer_rows or is_one_row:
        return frozenset(msgspec.structs.replace(batch, is_split=True) for batch in batches)
    return batches


def _describing(fetch_batch: Callable[[Any, Any], Any]) -> Callable[[Any, Any], _Fetched]:
    """Wrap the method that loads and collates a batch. It may run in a worker process."""

    def fetch_and_describe(fetcher: Any, keys: Any) -> _Fetched:
        collate = fetcher.collate_fn
        contents: list[str] = []

        def collate_and_describe(samples: Any) -> Any:
            is_list = fetcher.auto_collation and isinstance(samples, list)
            contents.extend(map(digest, samples if is_list else [samples]))
            return collate(samples)

        states_before = random_states()
        fetcher.collate_fn = collate_and_describe
        try:
            collated = fetch_batch(fetcher, keys)
        finally:
            fetcher.collate_fn = collate
        batch = Batch(
            loader_pass=0,  # only the process that receives the batch knows these two
            position=0,
            indices=_base_indices(fetcher.dataset, keys if fetcher.auto_collation else [keys]),
            contents=tuple(contents),
            is_random=random_states() != states_before,
        )
        return _Fetched(collated, batch)

    return fetch_and_describe


def _base_indices(dataset: Any, keys: Any) -> tuple[int, ...] | None:
    """Translate the keys of a dataset into indices of the dataset below all its `Subset`s."""
    try:
        indices = [operator.index(key) for key in keys]
    except TypeError:
        return None
    while isinstance(dataset, data.Subset):
        indices = [int(dataset.indices[index]) for index in indices]
        dataset = dataset.dataset
    return tuple(indices)


def number_of(value: object, known: list[Any]) -> int:
    """Return the position of this very object in a list, after appending it if it is new."""
    if not any(other is value for other in known):
        known.append(value)
    return [other is value for other in known].index(True)


def _describe_pass(iterator: Any, number: int, datasets: list[Any]) -> LoaderPass:
    dataset = base = iterator._dataset
    while isinstance(base, data.Subset):
        base = base.dataset
    samplers = list(_nested_samplers(iterator._index_sampler))
    innermost = samplers[-1]

    keys: Any = None
    if isinstance(innermost, data.SubsetRandomSampler):
        keys = innermost.indices
    elif isinstance(innermost, list | tuple | range):
        keys = innermost
    elif dataset is not base:
        keys = range(len(dataset))

    def any_sampler_has(setting: str) -> bool:
        return any(getattr(sampler, setting, False) is True for sampler in samplers)

    is_random = isinstance(innermost, data.RandomSampler | data.WeightedRandomSampler)
    return LoaderPass(
        number=number,
        dataset=number_of(base, datasets),
        is_custom=keys is not innermost
        and not getattr(type(innermost).__iter__, "__module__", "").startswith(_KNOWN_SAMPLERS),
        dataset_size=None if isinstance(base, data.IterableDataset) else _length(base),
        subset=None if keys is None else _base_indices(dataset, keys),
        shuffles=is_random or isinstance(innermost, data.SubsetRandomSampler) or any_sampler_has("shuffle"),
        drops_last=any_sampler_has("drop_last"),
        draws_freely=any_sampler_has("replacement") or (is_random and _length(innermost) != _length(dataset)),
    )


def _nested_samplers(sampler: Any) -> Iterator[Any]:
    """Yield a sampler and those that it wraps, under the attribute names that torch and the frameworks use."""
    while sampler is not None:
        yield sampler
        wrapped = (getattr(sampler, name, None) for name in ("batch_sampler", "sampler"))
        sampler = next((inner for inner in wrapped if inner is not None), None)


def _length(sized: Any) -> int | None:
    try:
        return len(sized)
    except (TypeError, NotImplementedError):
        return None
