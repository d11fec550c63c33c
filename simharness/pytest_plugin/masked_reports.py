"""A plugin that masks the secrets in the report of a search or a scenario file, before any other plugin reads it.

The terminal, JUnit, `--sim-json` and the controller of pytest-xdist all get their text from that report.
"""

from collections.abc import Generator

import pytest

from simharness.pytest_plugin.collect import ScenarioItem
from simharness.pytest_plugin.reports import as_longrepr
from simharness.pytest_plugin.session_state import IS_SEARCH, RECORDS_ATTRIBUTE
from simharness.support.secret_masks import REFERENCE, map_strings
from simharness.support.secret_sources import is_literal, known_secrets, secrets_from, shell_candidates

_HAS_SEARCHED = pytest.StashKey[bool]()
"""Only the report of the call has the records, but that of the teardown repeats its output."""


def masked_id(parameter: str) -> str | None:
    """Return the test id for a parameter that contains a secret, as in `secret-API_TOKEN`; None for any other parameter."""
    found = [candidate for candidate in shell_candidates() if not candidate.is_plain and not is_literal(candidate)]
    masked = secrets_from(found).mask_setting(parameter)
    if masked == parameter:
        return None
    # A reference would be resolved when a file that holds the id is read.
    return REFERENCE.sub(r"secret-\g<name>", masked).encode("unicode_escape").decode()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Mask the failure, the captured output and the records."""
    report = yield
    if hasattr(report, RECORDS_ATTRIBUTE):
        item.stash[_HAS_SEARCHED] = True
    if not (_HAS_SEARCHED in item.stash or IS_SEARCH in item.stash or isinstance(item, ScenarioItem)):
        return report

    mask = known_secrets().mask
    report.sections = [(title, mask(text)) for title, text in report.sections]
    if hasattr(report, RECORDS_ATTRIBUTE):
        setattr(report, RECORDS_ATTRIBUTE, map_strings(getattr(report, RECORDS_ATTRIBUTE), mask, keeps_fields=True))
    if isinstance(report.longrepr, tuple):
        path, line, reason = report.longrepr
        report.longrepr = (path, line, mask(reason))
    elif isinstance(report.longrepr, str):
        report.longrepr = mask(report.longrepr)
    elif report.longrepr is not None and (text := mask(str(report.longrepr))) != str(report.longrepr):
        report.longrepr = as_longrepr(text, report.location)
    return report
