"""Reduce tensors and random generators to small values that can be compared between processes."""

import hashlib
import math
import random
from array import array
from collections.abc import Callable, Iterable, Mapping
from functools import wraps
from typing import Any, Final, ParamSpec, TypeVar

import numpy as np
import torch

_P = ParamSpec("_P")
_T = TypeVar("_T")

_SKETCH_SIZE: Final = 32
_PLAIN_TYPES: Final = (str, bytes, int, float, type(None))
_LEAF_TYPES: Final = (torch.Tensor, *_PLAIN_TYPES)


def untracked(function: Callable[_P, _T]) -> Callable[_P, _T]:
    """Hide the torch calls of our own function from `BatchTracker`, which would slow them down several times."""

    @wraps(function)
    def call(*args: _P.args, **kwargs: _P.kwargs) -> _T:
        with torch._C.DisableTorchFunction():
            return function(*args, **kwargs)

    return call


def leaves_of(value: Any) -> list[Any]:
    """Return the values inside nested lists, tuples, mappings and data classes."""
    if isinstance(value, _LEAF_TYPES):
        return [value]
    if isinstance(value, Mapping):
        value = [value[key] for key in sorted(value, key=str)]
    elif hasattr(type(value), "__dataclass_fields__"):
        value = [getattr(value, name, None) for name in value.__dataclass_fields__]
    if isinstance(value, list | tuple):
        return [leaf for item in value for leaf in leaves_of(item)]
    return [value]


def tensors_in(value: Any) -> list[torch.Tensor]:
    """Return the tensors among the leaves of a value."""
    return [leaf for leaf in leaves_of(value) if isinstance(leaf, torch.Tensor)]


def whole(tensor: Any) -> torch.Tensor:
    """Return a plain, dense tensor. For a shard of FSDP2 this is a collective call, which all ranks make here."""
    tensor = tensor.detach()
    if hasattr(tensor, "full_tensor"):
        tensor = tensor.full_tensor()
    dense: torch.Tensor = tensor if tensor.layout is torch.strided else tensor.to_dense()
    return dense


@untracked
def digest(value: Any) -> str:
    """Return the digest of a nested value. An unknown object contributes only its type, since its text may hold an address."""
    hasher = hashlib.blake2b(digest_size=6)
    for leaf in leaves_of(value):
        if isinstance(leaf, torch.Tensor):
            # A single element counts as contiguous with any stride, but `view` needs a last stride of 1.
            column = whole(leaf).resolve_conj().flatten().contiguous().unsqueeze(-1)
            hasher.update(column.view(torch.uint8).numpy().tobytes())
        elif isinstance(leaf, _PLAIN_TYPES):
            hasher.update(repr(leaf).encode())
        elif hasattr(leaf, "tobytes"):  # arrays and images
            hasher.update(leaf.tobytes())
        else:
            hasher.update(type(leaf).__name__.encode())
    return hasher.hexdigest()


def unordered_digest(values: Iterable[Any]) -> str:
    """Return a digest that ignores the order, since scripts often collect their parameters in a set."""
    return digest(sorted(map(digest, values)))


def sketch(tensors: Iterable[torch.Tensor]) -> tuple[str, ...]:
    """Return a count sketch: each coordinate is added, with a pseudo-random sign, to one of a few sums.

    The distance between two sketches estimates the distance between their tensors (Charikar, Chen and Farach-Colton, 2002).
    """
    rows = []
    for tensor in tensors:
        values = (torch.view_as_real(tensor) if tensor.is_complex() else tensor).flatten().double().numpy()
        # The size is the seed, so that the order of the tensors does not matter.
        codes = np.random.default_rng(len(values)).integers(2 * _SKETCH_SIZE, size=len(values), dtype=np.uint8)
        sums = np.bincount(codes, weights=values, minlength=2 * _SKETCH_SIZE)
        with np.errstate(invalid="ignore"):  # infinite gradients
            rows.append(sums[:_SKETCH_SIZE] - sums[_SKETCH_SIZE:])
    columns = [[row[index] for row in rows] for index in range(_SKETCH_SIZE)]
    return tuple(float.hex(math.fsum(column) if np.isfinite(column).all() else math.nan) for column in columns)


def random_states() -> dict[str, str]:
    """Return the digest of each global random generator, by its module."""
    _, words, next_gaussian = random.getstate()
    return {
        "torch": digest(torch.get_rng_state()),
        "numpy": digest(np.random.get_state()),  # noqa: NPY002  # scripts use the global generator
        "random": digest([array("L", words), next_gaussian]),
    }
