"""See the tensors that a script saves, since some never affect a step, such as a moving average of the weights.

Each call of `torch.save` or `Module.state_dict` counts as a save. The latter covers other formats, such as
safetensors, but only for tensors that belong to a module. Only tensors of floats that have the shape of a
parameter count. Others, such as timings, may differ harmlessly.

Before the first step we know no parameters, so all dense tensors of floats count. But only `torch.save` is a save
then, because scripts also call `state_dict` to prepare for loading.
"""

import os
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import wraps
from typing import Any

import torch

from simharness.systems.training.pytorch.guest.digests import digest, untracked
from simharness.systems.training.pytorch.records import SavedTensors


def watch_saves(report: Callable[[SavedTensors], None], parameters: Callable[[], Sequence[torch.Tensor]]) -> None:
    """Hook into torch. `parameters` returns those of the optimizers that have taken a step."""
    save = torch.save
    state_dict = torch.nn.Module.state_dict
    trainer = (os.getpid(), threading.get_ident())

    @untracked
    def note(value: object) -> None:
        if (os.getpid(), threading.get_ident()) != trainer:  # another thread's save belongs to no certain step
            return
        known = parameters()
        shapes = {parameter.shape for parameter in known if parameter.numel() > 1}
        tensors = [(name, tensor) for name, tensor in _float_tensors(value) if tensor.shape in shapes or not known]
        names = {digest(_own_part(tensor)): name for name, tensor in tensors}
        if names:
            report(SavedTensors(names))

    @wraps(save)
    def note_and_save(obj: object, *args: Any, **kwargs: Any) -> Any:
        note(obj)
        return save(obj, *args, **kwargs)

    @wraps(state_dict)
    def note_state_dict(module: Any, *args: Any, **kwargs: Any) -> Any:
        state = state_dict(module, *args, **kwargs)
        is_submodule = args or kwargs.get("destination") is not None  # it gets the dictionary of its parent
        if parameters() and not is_submodule:
            note(state)
        return state

    torch.save = note_and_save
    torch.nn.Module.state_dict = note_state_dict


def _float_tensors(value: object, path: tuple[object, ...] = ()) -> Iterator[tuple[str, torch.Tensor]]:
    """Yield the tensors in nested containers, each with the keys that lead to it."""
    if isinstance(value, torch.nn.Module):
        value = dict(value.named_parameters())
    if isinstance(value, list | tuple):
        value = dict(enumerate(value))
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield from _float_tensors(item, (*path, key))
    elif _has_floats(_own_part(value)):
        yield ".".join(map(str, path)), value


def _own_part(value: Any) -> Any:
    """Return this rank's shard of FSDP2, because gathering the whole would wait for ranks that do not save."""
    return value.to_local() if isinstance(value, torch.Tensor) and hasattr(value, "to_local") else value


def _has_floats(value: Any) -> bool:
    # A sparse tensor, such as the graph of a cached dataset, may be far too large to make dense.
    is_plain = type(value) in (torch.Tensor, torch.nn.Parameter) and value.layout is torch.strided
    return is_plain and value.is_floating_point() and not (value.is_meta or value.is_nested)
