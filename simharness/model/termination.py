"""The end of a run."""

from typing import Literal

import msgspec


class Termination(msgspec.Struct, frozen=True, kw_only=True):
    """How a run ended (ruling B6)."""

    reason: Literal["duration", "early", "aborted"]
    at_ns: int
    detail: str = ""
