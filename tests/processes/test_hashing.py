"""Sets of objects have the same order in every process."""

import pytest

from simharness.processes.program import template_process
from tests.processes.running import Ran, run


def run_in_new_template(entry: str) -> Ran:
    """Run a program in a process that shares no memory addresses with earlier ones."""
    template_process._template.cache_clear()
    return run(f"hashing:{entry}")


@pytest.mark.parametrize("entry", ["all_kinds", "pool", "tasks"])
def test_the_order_of_a_set_is_the_same_in_every_process(entry: str) -> None:
    first = run_in_new_template(entry)
    assert first.failures() == []
    assert first.printed() == run_in_new_template(entry).printed()


def test_objects_without_weak_references_keep_their_hashes() -> None:
    """They are kept in memory for some time, but many of them do not fill it."""
    assert run("hashing:many_slots").printed() == ["True"]


@pytest.mark.slow
def test_no_container_keeps_a_hash_from_before_the_change() -> None:
    """Each dictionary, set and frozen set of the process finds all its keys, and weak references agree on each hash."""
    ran = run("hashing:stale_hashes")
    assert (ran.failures(), ran.printed()) == ([], [])


def test_the_caches_of_typing_can_evict_their_entries() -> None:
    """Evicting an entry that has an outdated hash corrupts the heap."""
    assert run("hashing:evict_typing_caches").printed() == ["fine"]
