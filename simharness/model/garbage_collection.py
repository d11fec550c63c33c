"""How often Python's garbage collector runs."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_OBJECTS: Final = 100_000


def collect_rarely() -> None:
    """Collect after 100,000 new objects. A run makes many objects that stay and few cycles, so collections find little."""
    gc.set_threshold(_OBJECTS)


@contextmanager
def rare_collections() -> Iterator[None]:
    """Collect rarely inside the block only, for runs in a process of another program, such as pytest."""
    before = gc.get_threshold()
    collect_rarely()
    try:
        yield
    finally:
        gc.set_threshold(*before)


def collect_no_more() -> None:
    """Skip the collections at the end of the process. They search all objects, although the system takes the memory back."""
    gc.freeze()
