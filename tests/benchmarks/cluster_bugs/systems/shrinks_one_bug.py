"""A pytest plugin that shrinks only a failure whose report matches the file `pattern`, and then creates the file `shrunk`."""

import re
from pathlib import Path

from simharness.search import judge

shrink_failure = judge.shrink_failure


def shrink_if_it_matches(failure, *arguments):
    pattern = Path("pattern").read_text()
    if not any(re.search(pattern, report.read_text()) for report in Path().glob(".simharness/failures/*/report.md")):
        return failure
    shrunk = shrink_failure(failure, *arguments)
    Path("shrunk").write_text(shrunk.toml())
    return shrunk


judge.shrink_failure = shrink_if_it_matches
