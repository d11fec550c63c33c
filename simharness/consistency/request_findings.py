"""Record what one request does by itself. The verdict needs that to tell whether the check could have failed."""

from simharness.consistency.answers import answer_text
from simharness.consistency.gaps import busy_services, gaps_of_request, has_effect
from simharness.consistency.script import is_success
from simharness.consistency.serial_runs import SerialRuns
from simharness.consistency.trial_list import CheckFindings
from simharness.consistency.trials import can_overlap


def add_request_findings(findings: CheckFindings, runs: SerialRuns, position: int) -> None:
    """Add what the request at `position` changes, and whether its server can overlap it with another request."""
    alone = runs.alone(position)
    findings.matched += dict.fromkeys(alone.ignored)
    findings.gaps += gaps_of_request(runs, position)
    findings.busy_services += busy_services(runs, position)
    changes_state = is_success(alone.first_answer.status) and bool(alone.first.state)
    findings.changes_state |= changes_state
    if not has_effect(runs, position):
        findings.without_effect.append(f"{runs.names[position]}, which answered {answer_text(alone.first_answer)},")

    if runs.options.races and changes_state:
        server = runs.service_by_peer[runs.requests[position].peer]
        findings.overlaps[server] = findings.overlaps.get(server) or _server_overlaps(runs, position)


def _server_overlaps(runs: SerialRuns, position: int) -> bool:
    """Tell whether a request's server handles two requests at once. The probe of an earlier request may have shown it."""

    def server_of(other: int) -> tuple[str, int]:
        return runs.service_by_peer[runs.requests[other].peer], runs.requests[other].port

    same_server = (other for other in range(1, position + 1) if server_of(other) == server_of(position))
    return any(runs.alone(other).first.state and can_overlap(runs, other) for other in same_server)
