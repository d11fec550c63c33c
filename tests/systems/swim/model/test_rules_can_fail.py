"""Each rule of the model can fail."""

from simharness.systems.swim.model import lockstep
from simharness.systems.swim.model.rules import Rule
from tests.systems.swim.model import test_membership_rules, test_name_rules, test_probe_rules

GROUPS = [group for group in Rule.__subclasses__() if group.__module__.startswith(str(lockstep.__package__))]


def test_each_rule_is_broken_by_a_case() -> None:
    """The tests of these tables run each case, and require its rule as the first broken one."""
    broken = {
        *[rule for rule, _, _ in (*test_membership_rules.PLANTED_BUGS, *test_membership_rules.FAULTY_PARTS)],
        *[case[-1] for case in (*test_probe_rules.PLANTED_BUGS, *test_probe_rules.CHANGED_FUNCTIONS)],
        *[rule.name for rule in test_name_rules.WRONG_LINES],
    }
    assert sorted(broken) == sorted(name for group in GROUPS for name in group.__members__)
