"""Finds a name in a text."""

import re
from collections.abc import Iterable


def mentions(text: str, names: Iterable[str]) -> bool:
    """Tell whether one of the names occurs as a whole word."""
    return any(re.search(rf"(?i)(?<!\w){re.escape(name)}(?!\w)", text) for name in names)
