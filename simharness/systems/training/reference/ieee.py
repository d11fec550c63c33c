"""Convert exactly between little-endian float64 vectors and fixed-point integers.

Training runs record their weights as float64 bytes. The reference implementation decodes them into
integers with a common power-of-two denominator, so that it can check them without any rounding.

An IEEE 754 float64 consists of a sign bit, an 11-bit exponent field and 52 fraction bits.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

_BYTES: Final = 8
_FRACTION_BITS: Final = 52
_IMPLICIT_BIT: Final = 1 << _FRACTION_BITS
_FRACTION_MASK: Final = _IMPLICIT_BIT - 1
_SIGN_BIT: Final = 1 << 63
_BIAS: Final = 1075
"""A normal number equals its integer mantissa times 2 ** (exponent field - _BIAS)."""
_MAX_EXPONENT: Final = 0x7FF
"""An exponent field of all ones, which marks infinity and NaN."""


class Vector(NamedTuple):
    """The numbers `values[j] / 2**bits`."""

    values: tuple[int, ...]
    bits: int

    def over(self, bits: int) -> list[int]:
        """Return the numerators for the denominator `2**bits`. Requires `bits >= self.bits`."""
        shift = bits - self.bits
        assert shift >= 0
        return [value << shift for value in self.values]


def decode(text: str) -> Vector | None:
    """Decode a hex string of float64 numbers. Return None if it is malformed or a number is not finite."""
    try:
        data = bytes.fromhex(text)
    except ValueError:
        return None
    if len(data) % _BYTES:
        return None
    fractions: list[tuple[int, int]] = []  # (numerator, fractional bits) of each number
    common_bits = 0
    for offset in range(0, len(data), _BYTES):
        word = int.from_bytes(data[offset : offset + _BYTES], "little")
        exponent = (word >> _FRACTION_BITS) & _MAX_EXPONENT
        if exponent == _MAX_EXPONENT:
            return None
        mantissa = word & _FRACTION_MASK
        if exponent:
            mantissa |= _IMPLICIT_BIT
        else:
            exponent = 1  # A subnormal number has the smallest normal exponent, but no implicit bit.
        if not mantissa:
            fractions.append((0, 0))
            continue

        # Reduce the fraction, to keep the common denominator small. `x & -x` is the lowest set bit.
        trailing_zeros = (mantissa & -mantissa).bit_length() - 1
        mantissa >>= trailing_zeros
        bits = _BIAS - exponent - trailing_zeros
        if bits < 0:
            mantissa <<= -bits
            bits = 0
        common_bits = max(common_bits, bits)
        fractions.append((-mantissa if word & _SIGN_BIT else mantissa, bits))
    return Vector(tuple(numerator << (common_bits - bits) for numerator, bits in fractions), common_bits)


def encode(values: Sequence[int], bits: int) -> bytes:
    """Encode the numbers `values[j] / 2**bits`. Each must be zero or exactly a normal float64."""
    return b"".join(_encode_word(value, bits).to_bytes(_BYTES, "little") for value in values)


def _encode_word(value: int, bits: int) -> int:
    if not value:
        return 0
    mantissa = abs(value)
    length = mantissa.bit_length()
    trailing_zeros = (mantissa & -mantissa).bit_length() - 1
    assert length - trailing_zeros <= _FRACTION_BITS + 1, "not a float64"
    # Normalise: move the leading 1 to the position of the implicit bit.
    shift = _FRACTION_BITS + 1 - length
    mantissa = mantissa << shift if shift >= 0 else mantissa >> -shift
    exponent = _BIAS - bits - shift
    assert 0 < exponent < _MAX_EXPONENT, "out of the range of normal numbers"
    sign = _SIGN_BIT if value < 0 else 0
    return sign | (exponent << _FRACTION_BITS) | (mantissa & _FRACTION_MASK)
