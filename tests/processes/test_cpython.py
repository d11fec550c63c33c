"""Test modules of CPython pass inside a simulated peer, apart from the tests that the documentation counts."""

import re
import sys
from importlib.util import find_spec

import pytest

from tests.documents import ROOT
from tests.processes.running import run

ROW = re.compile(r"\| (?P<modules>`test_[^|]+`) \| (?P<tests>\d+) \| (?P<wrong>\d+) \|")
TABLE = ROW.findall(ROOT.joinpath("docs/systems/tested_software.md").read_text("utf-8"))


def test_the_table_is_read() -> None:
    """Each row has the modules, the number of tests, and the number of those that do not pass."""
    assert ("`test_selectors`", "121", "0") in TABLE


@pytest.mark.slow
@pytest.mark.skipif(
    not (find_spec("test") and find_spec("test.test_asyncio")), reason="this Python lacks its own tests"
)
@pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="the table is about Python 3.11")
@pytest.mark.parametrize(("modules", "tests", "wrong"), TABLE)
@pytest.mark.nightly
def test_modules_of_cpython_pass(modules: str, tests: str, wrong: str) -> None:
    """As many tests run and fail as the table says."""
    done = []
    for module in re.findall(r"`(.+?)`", modules):
        done += run("cpython:main", args=[module], seconds=3600, max_busy_calls=10**9).of("a", "Tested")
    assert sum(one["count"] for one in done) == int(tests)
    assert len({name for one in done for name in one["wrong"]}) == int(wrong), [one["wrong"] for one in done]
