"""Fingerprints of `env_file`s and of shell variables, with which a replay notices that one has changed.

Scenarios are committed, and a plain hash would let a reader try billions of passwords. So the hash is scrypt, which makes
each guess expensive, and a fingerprint keeps only 16 bits of it, so that a long list of guesses has many false matches.
A random salt would make equal runs differ.
"""

from functools import lru_cache
from typing import Final

from simharness.support.safe_repr import printable

FINGERPRINT_DIGITS: Final = 4


@lru_cache(maxsize=64)
def slow_hash(text: str, salt: str) -> str:
    """Return a hash that is expensive to test guesses against. Its first digits are the fingerprint."""
    from hashlib import scrypt  # noqa: PLC0415  # slow to import

    data = text.encode(errors="backslashreplace")
    return scrypt(data, salt=salt.encode(errors="backslashreplace"), n=2**14, r=8, p=2, dklen=16).hex()


def change_note(source: str) -> str:
    """Return the note about an input whose fingerprint differs, such as `the variable API_TOKEN`."""
    return f"{printable(source)} has changed since the scenario was saved, so the run may differ"
