"""Identifiers of peers and relays (§5.1, ruling L9)."""

import re
from functools import lru_cache
from typing import Final

ID_RULE: Final = "an id is 1 to 64 characters of A-Z a-z 0-9 . _ - and does not start with a dot"
_ID: Final = re.compile(r"(?!\.)[A-Za-z0-9._-]{1,64}")


@lru_cache(maxsize=4_096)  # readers check the id of each record
def is_valid_id(text: str) -> bool:
    """Tell whether `text` may name a peer or a relay; ids become directory names (ruling L9)."""
    return _ID.fullmatch(text) is not None
