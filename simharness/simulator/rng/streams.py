"""Independent random streams, all derived from the scenario's seed (§7.2).

Every link and host has its own streams, so an extra draw in one place changes no numbers elsewhere.
A stream is identified by its *address*, such as ("link", "a", "b"). `Root` combines the address
with the seed, and `Stream` hashes the result to get its initial state.

Changing an address or its encoding changes the runs of all saved scenarios.
"""

from simharness.simulator.rng.xoshiro import Stream, siphash

__all__ = ["HostRng", "RedrawnRoot", "Root", "Stream", "siphash"]


class HostRng:
    """One host's random number generator. It depends only on the scenario seed and the host id.

    Use it instead of the `random` module, which would make runs nondeterministic.

    Example:
        >>> class Dice(sim.Node):
        ...     def on_start(self):
        ...         self.record("Rolled", eyes=1 + self.rng.below(6))
        >>> show(Dice)
        0 ms, a: {'kind': 'Rolled', 'eyes': 5}
        0 ms, b: {'kind': 'Rolled', 'eyes': 3}
    """

    def __init__(self, root: "Root", host_id: str) -> None:
        self._root = root
        self._host_id = host_id
        self._stream: Stream | None = None

    def _default_stream(self) -> Stream:
        if self._stream is None:
            self._stream = self._root.host(self._host_id, "kind")
        return self._stream

    def u64(self) -> int:
        """Draw 64 bits."""
        return self._default_stream().u64()

    def u32(self) -> int:
        """Draw 32 bits."""
        return self._default_stream().u32()

    def below(self, bound: int) -> int:
        """Draw an unbiased integer from 0 to `bound - 1`. `bound` is from 1 to `2**32`."""
        return self._default_stream().below(bound)

    def substream(self, label: str) -> Stream:
        """Return a new `Stream` for this host. The same labels give the same numbers, so create it once."""
        return self._root.host(self._host_id, label)

    def shared(self, name: str, label: str) -> Stream:
        """Return a new `Stream` that is the same for every host in the run.

        `name` is your packaged system's name.
        """
        return self._root.system(name, label)


class Root:
    """The factory for the streams of one run. `seed` is an unsigned 64-bit integer.

    Each call returns a new stream at its beginning, so callers must create a stream once and keep it.
    """

    def __init__(self, seed: int) -> None:
        self._seed = seed.to_bytes(8, "little")

    def _stream(self, tag: bytes, *parts: str) -> Stream:
        # Ids contain no NUL byte, so different addresses have different encodings.
        return self._create_stream(b"\0".join((tag, *(part.encode() for part in parts))))

    def _create_stream(self, address: bytes) -> Stream:
        return Stream(self._seed + address)

    def link(self, source: str, target: str) -> Stream:
        """Return the stream of the directed leg `source` to `target` (§5.6)."""
        return self._stream(b"link", source, target)

    def duplicates(self, source: str, target: str) -> Stream:
        """Return the stream for duplicating the messages from host `source` to host `target`."""
        return self._stream(b"link", source, target, "dup")

    def dials(self, source: str, target: str) -> Stream:
        """Return the stream that decides which dials from host `source` to host `target` fail."""
        return self._stream(b"link", source, target, "dial")

    def host(self, host_id: str, label: str) -> Stream:
        """Return the stream `label` of one host."""
        return self._stream(b"host", host_id, label)

    def system(self, name: str, label: str) -> Stream:
        """Return a stream that all hosts of the system `name` share."""
        return self._stream(b"system", name, label)

    def mutation(self, index: int) -> Stream:
        """Return the stream of the mutation with this index (§7.2)."""
        return self._create_stream(b"mutation\0" + index.to_bytes(8, "little"))

    def host_rng(self, host_id: str) -> HostRng:
        """Return the generator handed to a host at construction (§6.1)."""
        return HostRng(self, host_id)


class RedrawnRoot(Root):
    """A root that can be reseeded in the middle of a run, so that runs share a prefix and then diverge.

    A service test uses this to start its services in the same way for every example. Explaining a
    failure uses it to rerun the rest of a failing scenario with other random numbers.
    """

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._streams: list[Stream] = []

    def _create_stream(self, address: bytes) -> Stream:
        stream = super()._create_stream(address)
        self._streams.append(stream)
        return stream

    def redraw(self, seed: int) -> None:
        """Reseed all existing streams in place, and use `seed` for the streams that are created later."""
        self._seed = seed.to_bytes(8, "little")
        for number, stream in enumerate(self._streams):
            stream.reset(self._seed + b"redrawn\0" + number.to_bytes(8, "little"))

    def mix_in(self, seed: int) -> None:
        """Reseed with a hash of the current seed and `seed`, so that later draws depend on both."""
        self.redraw(siphash(self._seed + seed.to_bytes(8, "little")))
