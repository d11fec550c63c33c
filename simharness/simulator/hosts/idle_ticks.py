"""Lets a host say when it next has something to do, so that the engine skips its ticks until then."""

from typing import Any, final


@final
class IdleTicks:
    """Lets the engine skip the ticks of an idle host, which makes runs faster.

    Store one in the host's `idle_ticks` attribute, and set `until_ns` in any call.

    The host must behave the same whether or not an idle tick is skipped. The engine never skips the
    first tick after a start or pause, nor a tick of a host with `uses_wall_clock` while its clock is
    wrong. Live runs skip none.

    Example:
        >>> class Sleeper(sim.Node):
        ...     def __init__(self, context):
        ...         super().__init__(context)
        ...         self.idle_ticks, self.due_ns = sim.extension.IdleTicks(), 600 * MS
        ...
        ...     def on_tick(self):
        ...         if self.now_ns >= self.due_ns:
        ...             self.record("Woke")
        ...             self.due_ns += 600 * MS
        ...         self.idle_ticks.until_ns = self.due_ns
        >>> show(Sleeper)
        616 ms, a: {'kind': 'Woke'}
        626 ms, b: {'kind': 'Woke'}
    """

    __slots__ = ("checked_until_ns", "skipped")

    def __init__(self) -> None:
        self.checked_until_ns = 0
        """The validated value of `until_ns`. The engine uses it directly, because a property is slower.

        :meta private:
        """
        self.skipped = 0
        """The engine adds one for each tick that it skips.

        A host that counts ticks reads it and sets it back to 0.
        """

    @property
    def until_ns(self) -> Any:
        """Ticks before this time would return no action.

        The engine sets it to 0 before each `recv`, which may move a deadline.

        Raises:
            TypeError: If it is set to something other than an integer.
        """
        return self.checked_until_ns

    @until_ns.setter
    def until_ns(self, at_ns: Any) -> None:
        if type(at_ns) is not int:
            raise TypeError(f"until_ns must be an integer, such as 2**60 for no deadline, not {type(at_ns).__name__}")
        self.checked_until_ns = at_ns
