"""Creates the scenario file that `simharness run` writes for a program or a command, as a starting point for the user."""

import json
from collections.abc import Sequence
from typing import Final

_TEXT: Final = """\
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
_PEER: Final = """
[[peers]]
id = "n{number}"
kind = "{kind}"
"""


def scenario_text(entry: str | None, args: Sequence[str], *, peers: int, seconds: int) -> str:
    """Return a scenario in which `peers` machines run the same code for `seconds`, with a link between each pair.

    With an `entry` they run that program with `args`. Without one, `args` are the command of an executable.
    """
    kind, values = ("executable", {"command": args}) if entry is None else ("program", {"entry": entry, "args": args})
    settings = "".join(f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in values.items() if value)
    head = _TEXT.format(name=json.dumps(entry or args[0]), kind=kind, settings=settings, seconds=seconds)
    head = head.replace("\x7f", "\\u007f")  # JSON allows this character in a string, and TOML does not
    return head + "".join(_PEER.format(number=number, kind=kind) for number in range(1, peers + 1))
