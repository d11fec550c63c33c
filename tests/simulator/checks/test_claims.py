"""The claim of an assertion in words."""

import re

import msgspec
import pytest

from simharness.simulator.checks.claims import claim_of
from simharness.simulator.scenario.assertions import Verdict
from tests.simulator.checks.registered import ASSERTION_TYPES


@pytest.mark.parametrize("assertion", ASSERTION_TYPES, ids=lambda each: each.__struct_config__.tag)
def test_a_claim_has_its_parameters(assertion: type[msgspec.Struct]) -> None:
    """With or without the optional parameters, it has each value, and neither a placeholder nor a reference."""
    fields = msgspec.structs.fields(assertion)
    for given in (fields, [field for field in fields if field.required]):
        named = {field.name: f"<{field.name}>" for field in given}
        claim = claim_of(
            Verdict(name="a0", kind=str(assertion.__struct_config__.tag), parameters=named, outcome="Fail")
        )
        assert not re.search("`|ruling|§", claim)
        assert all(value in claim for value in named.values())


def test_other_parameters_follow_the_paragraph() -> None:
    """The paragraph does not name the window."""
    parameters = {"kind": "relay_queue_depth_bounded", "relay": "r", "max_bytes": 9, "window_end_ns": 5_000_000}
    verdict = Verdict(name="a0", kind="relay_queue_depth_bounded", parameters=parameters, outcome="Fail")
    assert claim_of(verdict) == "The relay r never holds more than 9 bytes. (window_end: 5 ms)"
