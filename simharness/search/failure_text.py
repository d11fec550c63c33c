"""Put a failure into words.

A report has four parts: the headline, the explanation (claim, evidence and steps), the history, and an
ending of labelled lines such as `replay:`. It comes in two lengths:

- `describe` returns the full report, for the exception, `pytest -v` and `report.md`.
- `report/report_text.py` fits the short report on one screen, from `explanation` and `brief_ending`.

To add a labelled line, edit `_full_ending`, and also `brief_ending` if the short report needs the line.
"""

import shlex
from collections.abc import Sequence
from textwrap import shorten
from typing import Final

from simharness.search.example.example_code import example_code
from simharness.search.example.step import Replayed
from simharness.search.failure_paths import REPORT, folder, scenario_path
from simharness.search.failures import SHARED_STATE, Failure, PropertyFailedError, failed_class, replayed_steps
from simharness.search.replay_commands import best_replay_line, look_lines, replay_lines
from simharness.search.session_options import Session
from simharness.simulator.checks.claims import (
    milliseconds,
)
from simharness.simulator.hosts.kind import PeerFacts
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.mutations import as_table
from simharness.simulator.scenario.scenario import PeerDecl, Scenario, mutation_counts
from simharness.simulator.scenario_files.kind_config import resolve_config
from simharness.support.safe_repr import file_and_line, responsible_frame, without_controls

_MAX_ERROR_LINES: Final = 16
_MAX_STEPS: Final = 30
_MAX_PEER_GROUPS: Final = 4
_MAX_COMMENT_LENGTH: Final = 150
_SHOWN_LINK_SETTINGS: Final = ("latency_ns", "jitter_stddev_ns", "loss_prob_ppm", "reorder_prob_ppm")

_CAN_SHRINK_MORE: Final = "note:     shrinking stopped early. To continue: simharness shrink {}"
_SHRINK_SECONDS: Final = (
    "          Only pytest shrinks drawn values too. To give it more time, {}pass --sim-shrink-seconds={}"
)
_KNOWN: Final = (
    "known:    found earlier; this is the saved example, with the current settings and fault kinds of the test.\n"
    "          The seed below belongs to the search that found it.\n"
    "          It runs first until it passes. To forget it, remove {}"
)


def failure_error(failure: Failure, session: Session) -> PropertyFailedError:
    """Return the exception that reports a failure."""
    return failed_class(failure.kind)(failure, describe(failure, session))


def describe(
    failure: Failure,
    session: Session,
    history: Sequence[str] = (),
    *,
    cause: Sequence[str] = (),
    has_page: bool = True,
    may_run: bool = True,
) -> str:
    """Return the full report.

    Args:
        failure: The failure to report.
        session: Supplies the paths and options in the commands.
        history: The lines about the faults and about what led to the failure.
        cause: The lines that name and prove the cause of a failed trial. They come first.
        has_page: Whether the failure's folder has a run page.
        may_run: Whether the steps may run again if the failure has not kept them.
    """
    evidence, steps = explanation(failure, session, may_run=may_run)
    lines = [*cause, failure.headline, *evidence]
    if steps:
        lines += ["", *steps, ""]
    if history:
        lines += [*history, ""]
    lines += _full_ending(failure, session, has_page=has_page)
    return without_controls("\n".join(lines))


def _full_ending(failure: Failure, session: Session, *, has_page: bool) -> list[str]:
    """Return the labelled lines of the full report."""
    discovery = failure.discovery
    file = scenario_path(failure, session)

    lines = [f"note:     {note}" for note in failure.notes]
    lines.append(f"scenario: {file}  ({_scenario_size(failure.scenario)}, seed {failure.scenario.seed})")
    if discovery.runtime:
        lines.append(f"runtime:  {discovery.runtime}")
    if discovery.known_from:
        lines.append(_KNOWN.format(discovery.known_from))
    if discovery.can_shrink_more:
        lines += _how_to_shrink_more(file, session)
    lines += _warning_lines(failure)
    lines += [f"replay:   {line}" for line in replay_lines(failure, session)]
    if discovery.blob:
        lines.append(f"replay:   {discovery.blob}")
    lines += [f"look at:  {line}" for line in look_lines(failure, session, has_page=has_page)]
    return lines


def brief_ending(failure: Failure, session: Session, *, has_page: bool) -> list[str]:
    """Return the labelled lines of the short report."""
    discovery = failure.discovery

    lines = [f"note:     {note}" for note in failure.notes]
    if discovery.known_from:
        lines.append(f"known:    found earlier. To forget it, remove {discovery.known_from}")
    if discovery.can_shrink_more:
        lines.append(_CAN_SHRINK_MORE.format(shlex.quote(scenario_path(failure, session))))
    lines += _warning_lines(failure)
    lines.append(f"replay:   {best_replay_line(failure, session)}")
    lines += [f"look at:  {line}" for line in look_lines(failure, session, has_page=has_page)]
    lines.append(f"details:  {folder(failure, session)}/{REPORT}, or pytest -v")
    return lines


def _scenario_size(scenario: Scenario) -> str:
    peers = _counted(len(scenario.peers), "peers")
    if scenario.test is not None:  # a test function may inject faults by hand, and ends by itself
        return peers
    mutations = [_counted(number, plural) for plural, number in mutation_counts(scenario).items()]
    return ", ".join([peers, *mutations, milliseconds(scenario.duration_ns)])


def _counted(number: int, plural: str) -> str:
    noun = plural[:-1] if number == 1 else plural
    return f"{number} {noun}"


def _warning_lines(failure: Failure) -> list[str]:
    if not failure.differs:
        return []
    first, *rest = failure.differs
    return [f"warning:  {first}", *(f"          {line}" for line in rest)]


def _how_to_shrink_more(file: str, session: Session) -> list[str]:
    lines = [_CAN_SHRINK_MORE.format(shlex.quote(file))]
    if seconds := session.options.large_shrink_seconds or session.options.shrink_seconds:
        # A known failure is not shrunk again, so more time alone would not help.
        forget = f"remove {session.known_file} and " if session.known_file else ""
        lines.append(_SHRINK_SECONDS.format(forget, 2 * seconds))
    return lines


def explanation(failure: Failure, session: Session, *, may_run: bool = True) -> tuple[list[str], list[str]]:
    """Return two blocks of lines: the claim with its evidence, and the steps as Python. `may_run` is as in `describe`."""
    replayed = replayed_steps(failure) if may_run else failure.replayed

    evidence = []
    if failure.claim:
        evidence.append(f"claim: {failure.claim}")
    if replayed is not None and replayed.error is not None:
        evidence += _error_lines(replayed.error.error)
    evidence += failure.evidence

    steps = []
    if failure.discovery.machine and failure.kind != SHARED_STATE and failure.scenario.test is None:
        steps = _steps_as_python(failure, replayed, scenario_path(failure, session))
    return _indented(evidence), _indented(steps)


def _indented(lines: Sequence[str]) -> list[str]:
    return [f"  {line}" for line in lines]


def _error_lines(error: BaseException) -> list[str]:
    """Return the user's failing line and the error message. Under pytest, the message has the values of an `assert`."""
    message = f"{type(error).__name__}: {error}".removesuffix(": ")
    lines = message.splitlines()[:_MAX_ERROR_LINES]
    frame = responsible_frame(error)
    if frame is not None:
        lines.insert(0, f"{file_and_line(error)}: {frame.line}")
    return lines


def _steps_as_python(failure: Failure, replayed: Replayed | None, file: str) -> list[str]:
    """Return code that repeats a failure. Comments name what the example has drawn for its peers and links."""
    scenario = failure.scenario
    steps = example_code(scenario, replayed)
    if len(steps) > _MAX_STEPS:
        half = _MAX_STEPS // 2
        gap = f"...  # {len(steps) - 2 * half} more steps; the scenario file has them all"
        steps = [*steps[:half], gap, *steps[-half:]]
    comments = [*_peer_comments(scenario), _link_comment(scenario)]
    return [
        *(f"# {shorten(comment, _MAX_COMMENT_LENGTH)}" for comment in comments),
        f"state = {failure.discovery.machine}.from_file({file!r})",
        *steps,
    ]


def _peer_comments(scenario: Scenario) -> list[str]:
    """Return a line for each group of peers with the same kind and settings."""
    ids_by_description: dict[str, list[str]] = {}
    for peer in scenario.peers:
        # Shorten first, so that peers share a line if they differ only in settings that are cut off.
        description = shorten(f"{peer.kind} {_config_text(scenario, peer)}", _MAX_COMMENT_LENGTH)
        ids_by_description.setdefault(description, []).append(peer.id)
    comments = [f"{', '.join(ids)}: {description}" for description, ids in ids_by_description.items()]
    return comments[:_MAX_PEER_GROUPS]


def _link_comment(scenario: Scenario) -> str:
    settings = as_table(scenario.default_link)
    shown = [f"{name}={value}" for name, value in settings.items() if value and name in _SHOWN_LINK_SETTINGS]
    return f"links: {', '.join(shown)}"


def _config_text(scenario: Scenario, peer: PeerDecl) -> str:
    """Return the settings of a peer that are not the defaults of its kind."""
    kind = KINDS.get(peer.kind)
    ids = tuple([other.id for other in scenario.peers])
    facts = PeerFacts(
        id=peer.id, initial_state=peer.initial_state, tick_period_ns=scenario.tick_period_ns(peer), peer_ids=ids
    )
    defaults = {} if kind is None or not peer.kind_config else resolve_config(kind, {}, facts).config
    return ", ".join(f"{name}={value!r}" for name, value in peer.kind_config.items() if defaults.get(name) != value)
