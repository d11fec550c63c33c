"""Parse the comment block at the top of a scenario file.

When pytest collects a scenario file as a test, this header tells it which result to expect:

    # reproduces: a lost write after a restart
    # expected: fail-until-fix
    # extends: none

Other comment lines are free text. §8.3 of the simulator specification defines the format.
"""

from itertools import takewhile
from typing import Final, Literal, NamedTuple, cast, get_args

import msgspec

from simharness.search.coverage.counters import check_counter
from simharness.simulator.plugins.fault_classes import is_fault_kind
from simharness.simulator.scenario_files.requirements import requirements_of
from simharness.support.errors import InputError

Expectation = Literal["pass-now", "fail-until-fix", "sensitivity-study"]
EXPECTATIONS: Final[tuple[str, ...]] = get_args(Expectation)
_REQUIRED_FIELDS: Final = ("reproduces", "expected", "extends")
_FIELDS: Final = (*_REQUIRED_FIELDS, "counter", "failure", "effects", "requires")
UNDECIDED_REPLAY: Final = (
    "a verdict is Inconclusive, so the run shows neither the bug nor its fix. "
    "Run the test again: its search tries other examples"
)


class Header(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of a header."""

    reproduces: str
    expected: Expectation
    extends: str
    counter: str | None = None
    """The counter that must be non-zero; for a sensitivity study only."""
    failure: str = ""
    """The name of the failure that `fail-until-fix` expects; empty for a Fail of any assertion."""
    effects: tuple[str, ...] | None = None
    """The kinds of fault that must each have an effect. Without this line, any one fault must."""
    requires: tuple[str, ...] = ()
    """Requirements for pip, such as `redis==4.5.1`. pytest skips the file unless all are installed."""


class _Field(NamedTuple):
    value: str
    location: str
    """The line, as an error names it."""


def header_of(text: str, *, file: str) -> Header:
    """Read the header of a scenario file.

    Raises:
        InputError: If a line is missing, given twice, or has an invalid value. The error names file and line.
    """
    fields = _read_fields(text, file)
    expected, location = fields["expected"]
    if expected not in EXPECTATIONS:
        raise InputError(
            file=file, field=location, rule=f"# expected: is one of {', '.join(EXPECTATIONS)}, not {expected!r}"
        )
    if (expected == "sensitivity-study") != ("counter" in fields):
        rule = "a sensitivity-study, and nothing else, names the counter that must be non-zero: `# counter: ...`"
        raise InputError(file=file, field=location, rule=rule)
    counter = None
    if "counter" in fields:
        counter, location = fields["counter"]
        check_counter(counter, file=file, field=location)
    return Header(
        reproduces=fields["reproduces"].value,
        expected=cast("Expectation", expected),
        extends=fields["extends"].value,
        counter=counter,
        failure=fields["failure"].value if "failure" in fields else "",
        effects=_read_effects(fields["effects"], file) if "effects" in fields else None,
        requires=requirements_of(text, file=file),
    )


def _read_effects(field: _Field, file: str) -> tuple[str, ...]:
    if field.value == "none":
        return ()
    kinds = tuple([kind.strip() for kind in field.value.split(",")])
    if not all(map(is_fault_kind, kinds)):
        rule = f"# effects: lists kinds of fault, such as `partition, restart`, or is `none`, not {field.value!r}"
        raise InputError(file=file, field=field.location, rule=rule)
    return kinds


def optional_header(text: str) -> Header | None:
    """Return the header of a scenario file, or None if it has no valid header."""
    try:
        return header_of(text, file="")
    except InputError:  # only pytest requires a header
        return None


def _read_fields(text: str, file: str) -> dict[str, _Field]:
    """Return the `# name: value` lines by name, checking for duplicate and missing fields."""
    comment_lines = list(takewhile(lambda line: line.startswith("#"), text.splitlines()))
    fields: dict[str, _Field] = {}
    for number, line in enumerate(comment_lines, 1):
        name, colon, value = line.lstrip("# ").partition(":")
        if not colon or name not in _FIELDS:
            continue
        location = f"line {number}"
        if name in fields:
            raise InputError(file=file, field=location, rule=f"# {name}: is given twice")
        fields[name] = _Field(value.strip(), location)

    last_line = max(1, len(comment_lines))
    for name in _REQUIRED_FIELDS:
        if name not in fields or not fields[name].value:
            rule = f"the comment block that opens a scenario lacks its line `# {name}: ...`"
            raise InputError(file=file, field=f"line {last_line}", rule=rule)
    return fields
