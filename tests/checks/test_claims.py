"""The claim of an assertion in words."""

import msgspec
import pytest

from simharness.checks.claims import claim_of
from simharness.model.assertions import Verdict
from tests.checks.registered import ASSERTION_TYPES


@pytest.mark.parametrize("assertion", ASSERTION_TYPES, ids=lambda each: each.__struct_config__.tag)
def test_a_claim_names_its_subject(assertion: type[msgspec.Struct]) -> None:
    """Every parameter that is not a time or a number stands in the claim, and no name of a parameter is left."""
    named = {field.name: f"<{field.name}>" for field in msgspec.structs.fields(assertion)}
    verdict = Verdict(name="a0", kind=str(assertion.__struct_config__.tag), parameters=named, outcome="Fail")
    claim = claim_of(verdict)
    assert "`" not in claim
    subjects = {"peer", "peers", "relay", "name", "observers", "event_kind", "message_kind"} & named.keys()
    assert all(f"<{subject}>" in claim for subject in subjects)


def test_limits_that_are_not_set_are_left_out() -> None:
    """A relay is judged over the whole run, unless a window is given."""
    verdict = Verdict(
        name="a0", kind="relay_queue_depth_bounded", parameters={"relay": "r", "max_bytes": 9}, outcome="Fail"
    )
    assert claim_of(verdict) == "The relay r never holds more than 9 bytes."
