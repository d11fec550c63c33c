"""Find the parts of a test that its consistency check does not cover, so that they are never silently green."""

from collections.abc import Iterator
from fnmatch import fnmatchcase

from simharness.consistency.answers import answer_text, is_server_error, redirects_to_login
from simharness.consistency.fault_points import compared_writes, hold_points
from simharness.consistency.order import Order
from simharness.consistency.script import HttpAnswer, HttpRequest, is_success
from simharness.consistency.serial_runs import SerialRuns
from simharness.processes.protocols import http
from simharness.services.shared.service_table import ConsistencyTrial


def has_effect(runs: SerialRuns, position: int) -> bool:
    """Tell whether a request that should write does change the state. One that need not write always passes."""
    return _need_not_write(runs, position) or _changes_state(runs, position)


def _changes_state(runs: SerialRuns, position: int) -> bool:
    """Tell whether a request succeeds and changes the state, at its own place in the test or at an earlier one.

    The test may expect a refusal, as for the last seat. That request changes the state if it is sent earlier.
    A server error is not such a refusal: an earlier request may have left the server broken.
    """
    request = runs.requests[position]
    if is_server_error(runs.alone(position).first_answer):
        return False
    for start in range(position, 0, -1):
        read = runs.serial(Order((position,), start)).first
        (answer,) = read.answers
        # A refusal can change the state too, through a session or an audit log.
        if read.state and not _is_refusal(request, answer):
            return True
    return False


def optional_writers(runs: SerialRuns, trial: ConsistencyTrial) -> tuple[str, ...]:
    """Return the names of the trial's requests that change the state although they need not, as a GET may."""
    positions = [position for position in dict.fromkeys(trial.requests) if _need_not_write(runs, position)]
    writers = [
        position for position in positions if runs.alone(position).first.state and not _is_refused(runs, position)
    ]
    return tuple([runs.names[position] for position in writers])


def is_working(runs: SerialRuns, trial: ConsistencyTrial, position: int) -> bool:
    """Tell whether a request does what it is meant to do. A saved trial is not fixed if its login has merely stopped working."""
    if _need_not_write(runs, position) and runs.names[position] not in trial.writers:
        return not _is_refused(runs, position)
    return _changes_state(runs, position)


def _need_not_write(runs: SerialRuns, position: int) -> bool:
    is_allowed = any(fnmatchcase(runs.names[position], pattern) for pattern in runs.options.allow_no_effect)
    return is_allowed or http.is_safe(runs.requests[position].method)


def _is_refused(runs: SerialRuns, position: int) -> bool:
    (answer,) = runs.alone(position).first.answers
    return _is_refusal(runs.requests[position], answer)


def _is_refusal(request: HttpRequest, answer: HttpAnswer) -> bool:
    return not is_success(answer.status) or redirects_to_login(request, answer)


def gaps_of_test(runs: SerialRuns) -> Iterator[str]:
    """Describe what the test does, or has turned off, that no trial covers."""
    for peer in runs.baseline.other_servers:
        yield f"the test's messages to `{peer}`, which are not HTTP. To test a command, start it with `world.run`"
    if not runs.options.races:
        yield "races (races=False)"
    if not runs.options.faults:
        yield "faults (faults=False)"


def gaps_of_request(runs: SerialRuns, position: int) -> Iterator[str]:
    """Describe what one request does that no trial covers."""
    options = runs.options
    name = runs.names[position]
    run = runs.alone(position)
    (answer,) = run.first.answers
    if _is_refused(runs, position):
        yield f"a successful {name}, which answered {answer_text(answer)}"
    if options.races and run.first.state and not _has_statement_to_hold(runs, position):
        yield f"races inside {name}, which sends no statement that can be held"
    for visit in compared_writes(run, options):
        site = visit.interaction.site
        if site.type == "request" and not (options.observes or site.other in options.sql_servers):
            yield f"the state of `{site.other}` (observe=)"


def _has_statement_to_hold(runs: SerialRuns, position: int) -> bool:
    points = hold_points(runs, Order.of(position))
    return any(not point.visit.interaction.site.opens_connection for point in points)


def busy_services(runs: SerialRuns, position: int) -> list[str]:
    """Return the services that get a message, or write something, after a request. A worker that only polls is not busy."""
    services = [runs.service_by_peer[runs.requests[position].peer]]
    for visit in runs.alone(position).visits:
        site = visit.interaction.site
        if site.type == "request":
            services.append(site.other)
        if visit.is_write:
            services.append(site.service)
    return list(dict.fromkeys(services))
