"""Derive the system randomness that a program's Python code uses from its peer's seed.

Peers are forked from a *template* process that has already imported their libraries. A library may
create an unseeded `random.Random` on import, before any peer's seed is known. Such a generator gets
a placeholder seed, and each peer seeds it properly after the fork.
"""

import _random
import os
import random
import sys
import uuid
from typing import Any, Final

_MULTICAST_BIT: Final = 40
"""The bit that marks a node id of `uuid` as random instead of a hardware address (RFC 9562 section 6.10)."""
_PLACEHOLDER_SEED: Final = 0x7E3A_91C5_D04B
"""Any number that no program would choose."""


class SystemRandomness:
    """A seeded replacement for `os.urandom`. It is created in the template; each peer then calls `reseed`."""

    def __init__(self) -> None:
        self._source = _random.Random(0)
        self._unseeded: list[random.Random] | None = []
        """The generators that have the placeholder seed. None after `reseed`."""

    def seed_for(self, generator: random.Random) -> int:
        """Return the seed of a generator that was given none."""
        if self._unseeded is None:
            return int.from_bytes(self.urandom(32), "little")
        self._unseeded.append(generator)
        return _PLACEHOLDER_SEED

    def has_used_generator(self) -> bool:
        """Return whether an import has used a generator with the placeholder seed, and so cannot be shared."""
        fresh = random.Random(_PLACEHOLDER_SEED).getstate()  # noqa: S311  # not for secrets
        return any(random.Random.getstate(generator) != fresh for generator in self._unseeded or ())

    def seed_bytes(self, seed: int) -> None:
        """Seed the bytes that the system gives from now on."""
        self._source.seed(seed)

    def reseed(self, seed: int) -> None:
        """Seed all random numbers of this process."""
        self.seed_bytes(seed)
        unseeded = self._unseeded
        self._unseeded = None
        for generator in unseeded or ():
            generator.seed()
        vars(uuid)["_node"] = int.from_bytes(self.urandom(6), "big") | 1 << _MULTICAST_BIT
        # These modules drew their key on import, possibly in the template.
        for process in filter(None, map(sys.modules.get, ("multiprocessing.process", "billiard.process"))):
            key = random.Random(f"authkey {seed}").randbytes(32)  # noqa: S311  # it must be reproducible
            process.current_process().authkey = key

    def urandom(self, size: int) -> bytes:
        """Return `size` random bytes."""
        if size < 0:
            raise ValueError("negative argument not allowed")
        return self._source.getrandbits(size * 8).to_bytes(size, "little") if size else b""

    def getrandom(self, size: int, flags: int = 0) -> bytes:
        """Return `size` random bytes."""
        del flags
        return self.urandom(size)


def defer_seeds(source: SystemRandomness) -> None:
    """Let the source seed each generator that is given no seed."""
    original = random.Random.seed

    def seed(self: random.Random, a: Any = None, version: int = 2) -> None:
        original(self, source.seed_for(self) if a is None else a, version)

    random.Random.seed = seed
    random.seed = random._inst.seed  # it still referred to the original `Random.seed`


def install(source: SystemRandomness) -> None:
    """Replace the functions that read random bytes from the system."""
    defer_seeds(source)
    random._urandom = source.urandom  # type: ignore[attr-defined]  # private, so it has no stub
    os.urandom = source.urandom
    if hasattr(os, "getrandom"):
        os.getrandom = source.getrandom
    uuid._generate_time_safe = None  # type: ignore[attr-defined]  # it asks a C library
    uuid._UuidCreate = None  # type: ignore[attr-defined]  # private, so it has no stub
