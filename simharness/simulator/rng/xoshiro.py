"""The xoshiro256** generator (Blackman and Vigna 2018) behind every random stream.

`streams.py` gives each stream an *address*, a byte string that is hashed to seed the generator.
Saved scenarios depend on the exact output. On the 64-bit state words a, b, c and d, one step of the
reference algorithm is:

    result = rotl(b * 5, 7) * 9
    t = b << 17
    c ^= a;  d ^= b;  b ^= c;  a ^= d;  c ^= t;  d = rotl(d, 45)

The code here computes the same values with fewer Python operations. In particular, `rotl(x, 7)` is
written as `x * 128` plus the top seven bits of x, and the overflow is masked off only at the end.
"""

from typing import Final

from siphash24 import siphash24

from simharness.support.units import U64_MAX

_LOW_32: Final = (1 << 32) - 1
_KEY: Final = (0x0123456789ABCDEF).to_bytes(8, "little") + (0xFEDCBA9876543210).to_bytes(8, "little")


def siphash(message: bytes, key: bytes = _KEY) -> int:
    """Return SipHash-2-4 of `message` as an unsigned 64-bit integer (Aumasson and Bernstein 2012)."""
    signed: int = siphash24(message, key=key).intdigest()
    return signed & U64_MAX


def _upper_half(b: int) -> int:
    """Return the upper 32 bits of `rotl(b * 5, 7) * 9`, the output for the state word `b`."""
    return ((b * (5 * 128 * 9) + ((b * 5 >> 57) & 127) * 9) >> 32) & _LOW_32


class Stream:
    """An independent sequence of random integers (xoshiro256**). Draws from one stream never change another.

    Get one from `HostRng.substream` or `HostRng.shared`.

    Example:
        >>> class Sampler(sim.Node):
        ...     def on_start(self):
        ...         stream = self.rng.shared("sampler", "batches")
        ...         self.record("Batch", items=[stream.below(100) for _ in range(3)])
        >>> show(Sampler)
        0 ms, a: {'kind': 'Batch', 'items': [37, 9, 86]}
        0 ms, b: {'kind': 'Batch', 'items': [37, 9, 86]}
    """

    __slots__ = ("_a", "_b", "_c", "_d")

    def __init__(self, address: bytes) -> None:
        self.reset(address)

    def reset(self, address: bytes) -> None:
        """Reseed this stream from `address`.

        :meta private:
        """
        self._a = siphash(address)
        self._b = siphash(address + b"\x01")
        self._c = siphash(address + b"\x02")
        self._d = siphash(address + b"\x03")
        if not (self._a | self._b | self._c | self._d):
            self._a = 1  # the all-zero state is a fixed point of the generator

    @property
    def state(self) -> tuple[int, int, int, int]:
        """The four state words, for tests.

        :meta private:
        """
        return self._a, self._b, self._c, self._d

    def _next(self) -> int:
        """Advance one step.

        The low 64 bits of the result are the draw, and the caller must mask off the rest.
        """
        b = self._b
        c = self._c ^ self._a
        d = self._d ^ b
        self._a ^= d
        self._b = b ^ c
        self._c = c ^ ((b << 17) & U64_MAX)
        self._d = ((d << 45) | (d >> 19)) & U64_MAX
        return b * (5 * 128 * 9) + ((b * 5 >> 57) & 127) * 9  # rotl(b * 5, 7) * 9

    def u64(self) -> int:
        """Draw 64 bits."""
        return self._next() & U64_MAX

    def u32(self) -> int:
        """Draw the upper 32 of 64 bits."""
        return (self._next() >> 32) & _LOW_32

    def halves(self) -> tuple[int, int]:
        """Draw 64 bits; return the upper and the lower 32."""
        word = self._next()
        return (word >> 32) & _LOW_32, word & _LOW_32

    def triple(self, needs_first: int = 1, needs_third: int = 1) -> tuple[int, int, int]:
        """Draw `u32` three times. Every send on a noisy link does this, so the three steps are unrolled.

        If `needs_first` or `needs_third` is 0, that value is not computed and is returned as 0. The
        stream advances by three steps regardless.

        :meta private:
        """
        a = self._a
        b = self._b
        first = _upper_half(b) if needs_first else 0
        c = self._c ^ a
        d = self._d ^ b
        a ^= d
        b, c = b ^ c, c ^ ((b << 17) & U64_MAX)

        # The rotation of `d` that ends a step is merged into the next step.
        second = _upper_half(b)
        c ^= a
        d = (((d << 45) & U64_MAX) | (d >> 19)) ^ b
        a ^= d
        b, c = b ^ c, c ^ ((b << 17) & U64_MAX)

        third = _upper_half(b) if needs_third else 0
        c ^= a
        d = (((d << 45) & U64_MAX) | (d >> 19)) ^ b
        self._a = a ^ d
        self._b = b ^ c
        self._c = c ^ ((b << 17) & U64_MAX)
        self._d = ((d << 45) & U64_MAX) | (d >> 19)
        return first, second, third

    def below(self, bound: int) -> int:
        """Draw an unbiased integer in [0, bound), 1 <= bound <= 2**32 (Lemire 2019: multiply, reject the short tail)."""
        assert 1 <= bound <= 1 << 32
        product = self.u32() * bound
        low = product & _LOW_32
        if low < bound:
            threshold = (1 << 32) % bound
            while low < threshold:
                product = self.u32() * bound
                low = product & _LOW_32
        return product >> 32
