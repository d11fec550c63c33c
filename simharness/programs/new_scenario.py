"""Creates the scenario file that `simharness run --program` writes, as a starting point for the user."""

import json
from collections.abc import Sequence
from typing import Final

_TEXT: Final = """\
name = {name}
seed = 0
duration_ns = {seconds}_000_000_000

[program]
entry = {entry}
{args}
[default_link]
latency_ns = 5_000_000
jitter_stddev_ns = 500_000
loss_prob_ppm = 0
reorder_prob_ppm = 0
bandwidth_bps = 125_000_000
cold_dial_penalty_ns = 0
cache_warm_after_ns = 0
cache_invalidate_after_idle_ns = 60_000_000_000

[[meshes]]
shape = "full"
"""
_PEER: Final = """
[[peers]]
id = "n{number}"
kind = "program"
"""


def scenario_text(entry: str, args: Sequence[str], *, peers: int, seconds: int) -> str:
    """Return a scenario in which `peers` machines run the same program for `seconds`, with a link between each pair."""
    args_line = f"args = {json.dumps(args, ensure_ascii=False)}\n" if args else ""
    head = _TEXT.format(name=json.dumps(entry), entry=json.dumps(entry), args=args_line, seconds=seconds)
    head = head.replace("\x7f", "\\u007f")  # JSON allows this character in a string, and TOML does not
    return head + "".join(_PEER.format(number=number) for number in range(1, peers + 1))
