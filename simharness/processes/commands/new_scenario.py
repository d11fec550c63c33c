"""Generates a scenario file that runs the same program on several simulated machines (peers).

`simharness run` uses it when given `--program` or a command instead of a file, and saves the result
as a starting point for the user. `simharness doctor` uses it for its trial runs.
"""

import json
from collections.abc import Sequence
from typing import Final

_HEAD_TEMPLATE: Final = """\
name = {name}
seed = 0
duration_ns = {seconds}_000_000_000

[{kind}]
{settings}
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
_PEER_TEMPLATE: Final = """
[[peers]]
id = "n{number}"
kind = "{kind}"
"""


def scenario_text(entry: str | None, args: Sequence[str], *, peers: int, seconds: int) -> str:
    """Return a scenario in which `peers` machines run the same code for `seconds`, with a link between each pair.

    `entry` is the `module:function` of a Python program, and `args` are its arguments. If `entry` is
    None, `args` is the command line of an executable.
    """
    values: dict[str, Sequence[str]]
    if entry is None:
        kind = "executable"
        values = {"command": args}
    else:
        kind = "program"
        values = {"entry": entry, "args": args}
    # JSON strings and arrays are also valid TOML, apart from the DEL character handled below.
    settings = "".join(f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in values.items() if value)
    head = _HEAD_TEMPLATE.format(name=json.dumps(entry or args[0]), kind=kind, settings=settings, seconds=seconds)
    head = head.replace("\x7f", "\\u007f")
    return head + "".join(_PEER_TEMPLATE.format(number=number, kind=kind) for number in range(1, peers + 1))
