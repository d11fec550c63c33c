"""The cache of encodings."""

from simharness.systems.swim.wire import Cache


def test_a_value_is_computed_again_only_after_the_cache_was_full() -> None:
    computed = []
    cache = Cache(lambda key: computed.append(key) or -key, 2)
    assert [cache[key] for key in (1, 2, 1, 3, 1)] == [-1, -2, -1, -3, -1]
    assert computed == [1, 2, 3, 1]
