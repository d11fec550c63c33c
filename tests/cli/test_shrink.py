"""`shrink` on the command line."""

import re
from pathlib import Path
from typing import Any

import pytest

from simharness.search.shrink import candidate_runs
from simharness.search.shrink.signature import first_failure
from tests.cli.support import BREAKS, Terminal


@pytest.mark.slow
def test_ctrl_c_during_a_shrink(simharness: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """`shrink` writes the smallest scenario so far. It fails like the original one, and shrinks further."""
    more = '[[mutations]]\nat_ns = 900_000_000\nkind = "peer_pause"\npeer = "a"\nduration_ns = 1_000_000\n'
    file = simharness.write("big.toml", BREAKS, more * 3)
    # A long run, so that the shrinker still has to cut it when it is interrupted.
    Path(file).write_text(re.sub(r"duration_ns = \S+", "duration_ns = 9_000_000_000", Path(file).read_text(), count=1))
    runs = iter(range(3))

    def find_or_interrupt(*arguments: Any, **options: Any) -> Any:
        if next(runs, None) is None:
            raise KeyboardInterrupt
        return first_failure(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(candidate_runs, "first_failure", find_or_interrupt)
        said = simharness("shrink", file, "--out", "small.toml")
    assert (said.code, said.err) == (130, "interrupted\n")
    assert "mutations    3 -> 0" in said.out
    assert simharness("run", "small.toml").code == 1
    assert simharness("shrink", "small.toml", "--out", "minimum.toml").code == 0
