"""Lets a host say when it next has something to do, so that the engine skips its ticks until then."""


class IdleTicks:
    """Keep one as the attribute `idle_ticks` of a host, and set `until_ns` in any call.

    The host must behave alike whether an idle tick is skipped or not. The engine never skips the first tick after a start or a
    pause, nor a tick while a host reads a wrong clock. Live runs skip none.
    """

    __slots__ = ("skipped", "until_ns")

    def __init__(self) -> None:
        self.until_ns = 0
        """Ticks before this time would return no action. The engine sets it to 0 before each `recv`, which may move a deadline."""
        self.skipped = 0
        """The engine adds one for each tick that it skips. A host that counts ticks reads it and sets it back to 0."""
