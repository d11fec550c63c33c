"""Approximately normal latency jitter, computed with integers only (§5.2, §7.4).

Floating-point results can differ between platforms, which would make runs irreproducible. A `Link`
therefore draws a random byte and uses it as an index into a table of normal quantiles.
"""

from typing import Final

# Entry i is 1024 times the normal quantile of (i + 1/2) / 256, rounded; the table is antisymmetric,
# so jitter is symmetric.
# fmt: off
TABLE: Final[tuple[int, ...]] = (
    -2955, -2581, -2391, -2260, -2157, -2073, -2000, -1937, -1880, -1828, -1781, -1737, -1696, -1658, -1622, -1587,
    -1555, -1524, -1494, -1466, -1438, -1412, -1386, -1362, -1338, -1315, -1292, -1270, -1249, -1228, -1208, -1188,
    -1168, -1149, -1131, -1112, -1094, -1077, -1060, -1043, -1026, -1009, -993, -977, -962, -946, -931, -916, -901,
    -886, -872, -858, -843, -829, -816, -802, -788, -775, -762, -748, -735, -722, -710, -697, -684, -672, -660, -647,
    -635, -623, -611, -599, -587, -575, -564, -552, -540, -529, -518, -506, -495, -484, -472, -461, -450, -439, -428,
    -417, -406, -396, -385, -374, -363, -353, -342, -332, -321, -311, -300, -290, -279, -269, -258, -248, -238, -227,
    -217, -207, -197, -187, -176, -166, -156, -146, -136, -126, -116, -105, -95, -85, -75, -65, -55, -45, -35, -25,
    -15, -5, 5, 15, 25, 35, 45, 55, 65, 75, 85, 95, 105, 116, 126, 136, 146, 156, 166, 176, 187, 197, 207, 217, 227,
    238, 248, 258, 269, 279, 290, 300, 311, 321, 332, 342, 353, 363, 374, 385, 396, 406, 417, 428, 439, 450, 461, 472,
    484, 495, 506, 518, 529, 540, 552, 564, 575, 587, 599, 611, 623, 635, 647, 660, 672, 684, 697, 710, 722, 735, 748,
    762, 775, 788, 802, 816, 829, 843, 858, 872, 886, 901, 916, 931, 946, 962, 977, 993, 1009, 1026, 1043, 1060, 1077,
    1094, 1112, 1131, 1149, 1168, 1188, 1208, 1228, 1249, 1270, 1292, 1315, 1338, 1362, 1386, 1412, 1438, 1466, 1494,
    1524, 1555, 1587, 1622, 1658, 1696, 1737, 1781, 1828, 1880, 1937, 2000, 2073, 2157, 2260, 2391, 2581, 2955,
)
# fmt: on


def sample_ns(index: int, stddev_ns: int) -> int:
    """Return the jitter of table entry `index` for one standard deviation, rounded to the nearest nanosecond.

    Halves are rounded away from zero, so that the entries i and 255 - i add up to exactly zero. No
    sample exceeds 2.886 deviations.
    """
    scaled = TABLE[index] * stddev_ns
    # Undo the table's scale: add half of 1024 to round, and shift by 10 bits to divide.
    if scaled >= 0:
        return (scaled + 512) >> 10
    return -((-scaled + 512) >> 10)
