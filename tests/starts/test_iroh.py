"""Real iroh endpoints talk QUIC. iroh cannot bind a socket without `IP_PKTINFO`."""

import pytest

from simharness.systems.swim import membership
from tests.documents import ROOT
from tests.processes.executable.support import needs, python, run
from tests.stateful.running import explore

pytestmark = [pytest.mark.slow, pytest.mark.nightly, needs(packages=("iroh",))]
SCRIPT = str(ROOT / "tests/processes/apps/iroh_ping.py")


def test_datagrams_are_echoed_and_no_option_is_refused() -> None:
    ran, again = (run(dict.fromkeys("ab", python(SCRIPT)), seconds=20) for _ in range(2))
    assert len(ran.of("a", "Echoed")) >= 15
    assert (ran.failures(), ran.of("a", "ProgramErrorTolerated")) == ([], [])
    assert again.digest == ran.digest


class SwimOverIroh(membership.RestartRejoins):
    member = membership.Member(
        "executable", config=python(str(ROOT / "properties/real/iroh/member.py")), settle_ms=20_000, max_peers=3
    )
    max_examples = 2


def test_a_swim_over_iroh_takes_a_restarted_member_back() -> None:
    result, error = explore(SwimOverIroh)
    assert error is None
    assert result.goals
    assert all(result.goals.values())
