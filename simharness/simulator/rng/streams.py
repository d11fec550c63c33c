"""Keyed random streams: each stream has a documented address, so draws in one stream never change another (§7.2).

A stream's address is a tagged tuple under the scenario seed. SipHash-2-4 of the address, with the key fixed below, gives the four
state words of a xoshiro256** generator (Blackman and Vigna 2018); the simulator has no other source of randomness.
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
        self._root, self._host_id = root, host_id
        self._stream: Stream | None = None

    def _own(self) -> Stream:
        if self._stream is None:
            self._stream = self._root.host(self._host_id, "kind")
        return self._stream

    def u64(self) -> int:
        """Draw 64 bits."""
        return self._own().u64()

    def u32(self) -> int:
        """Draw 32 bits."""
        return self._own().u32()

    def below(self, bound: int) -> int:
        """Draw an unbiased integer from 0 to `bound - 1`. `bound` is from 1 to `2**32`."""
        return self._own().below(bound)

    def substream(self, label: str) -> Stream:
        """Return a new `Stream` for this host. The same labels give the same numbers, so create it once."""
        return self._root.host(self._host_id, label)

    def shared(self, name: str, label: str) -> Stream:
        """Return a new `Stream` that is the same for every host in the run. `name` is your packaged system's name."""
        return self._root.system(name, label)


class Root:
    """The root of the randomness tree of one run, seeded by the scenario's `seed` (u64)."""

    def __init__(self, seed: int) -> None:
        self._seed = seed.to_bytes(8, "little")

    def _stream(self, tag: bytes, *parts: str) -> Stream:
        # Ids contain no NUL byte (ruling L9), so different addresses have different encodings.
        return self._at(b"\0".join((tag, *(part.encode() for part in parts))))

    def _at(self, address: bytes) -> Stream:
        return Stream(self._seed + address)

    def link(self, source: str, target: str) -> Stream:
        """Return the stream of the directed leg `source` to `target` (§5.6)."""
        return self._stream(b"link", source, target)

    def duplicates(self, source: str, target: str) -> Stream:
        """Return the stream of the copies of messages from host `source` to host `target` (ruling N24)."""
        return self._stream(b"link", source, target, "dup")

    def dials(self, source: str, target: str) -> Stream:
        """Return the stream that decides which dials from host `source` to host `target` fail (ruling N27)."""
        return self._stream(b"link", source, target, "dial")

    def host(self, host_id: str, label: str) -> Stream:
        """Return the stream `label` of one host."""
        return self._stream(b"host", host_id, label)

    def system(self, name: str, label: str) -> Stream:
        """Return a stream that all hosts of the system `name` share."""
        return self._stream(b"system", name, label)

    def mutation(self, index: int) -> Stream:
        """Return the stream of the mutation with this index (§7.2)."""
        return self._at(b"mutation\0" + index.to_bytes(8, "little"))

    def host_rng(self, host_id: str) -> HostRng:
        """Return the generator handed to a host at construction (§6.1)."""
        return HostRng(self, host_id)


class RedrawnRoot(Root):
    """A root that can replace all random numbers from some time of the run on."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._streams: list[Stream] = []

    def _at(self, address: bytes) -> Stream:
        stream = super()._at(address)
        self._streams.append(stream)
        return stream

    def redraw(self, seed: int) -> None:
        """Give every stream a new state that depends on `seed`; later streams have it as their seed."""
        self._seed = seed.to_bytes(8, "little")
        for number, stream in enumerate(self._streams):
            stream.reset(self._seed + b"redrawn\0" + number.to_bytes(8, "little"))

    def mix_in(self, seed: int) -> None:
        """Redraw, so that all later numbers depend on the seed so far and on this one."""
        self.redraw(siphash(self._seed + seed.to_bytes(8, "little")))
