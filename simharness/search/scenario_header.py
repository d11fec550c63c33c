"""The comment block at the top of a scenario file (§8.3): what it reproduces, and the expected result."""

from typing import Final, Literal, cast, get_args

import msgspec

from simharness.search.coverage.counters import check_counter
from simharness.simulator.scenario_files.requirements import requirements_of
from simharness.support.errors import InputError

Expectation = Literal["pass-now", "fail-until-fix", "sensitivity-study"]
EXPECTATIONS: Final[tuple[str, ...]] = get_args(Expectation)
_FIELDS: Final = ("reproduces", "expected", "extends", "counter", "failure", "requires")


class Header(msgspec.Struct, frozen=True, kw_only=True):
    """The lines of the block that the test checks."""

    reproduces: str
    expected: Expectation
    extends: str
    counter: str | None = None
    """The counter that must be non-zero; for a sensitivity study only."""
    failure: str = ""
    """The name of the failure that `fail-until-fix` expects; empty for a Fail of any assertion."""
    requires: tuple[str, ...] = ()
    """Requirements for pip, such as `redis==4.5.1`. pytest skips the file unless all are installed."""


def header_of(text: str, *, file: str) -> Header:
    """Read the header of a scenario file.

    Raises:
        InputError: If a line is missing, given twice, or has an invalid value. The error names file and line.
    """
    fields: dict[str, tuple[str, str]] = {}
    end = 1
    for number, line in enumerate(text.splitlines(), 1):
        if not line.startswith("#"):
            break
        end = number
        field, colon, value = line.lstrip("# ").partition(":")
        if colon and field in _FIELDS:
            location = f"line {number}"
            if field in fields:
                raise InputError(file=file, field=location, rule=f"# {field}: is given twice")
            fields[field] = value.strip(), location
    for field in _FIELDS[:3]:
        if not fields.get(field, ("", ""))[0]:
            rule = f"the comment block that opens a scenario lacks its line `# {field}: ...`"
            raise InputError(file=file, field=f"line {end}", rule=rule)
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
        reproduces=fields["reproduces"][0],
        expected=cast("Expectation", expected),
        extends=fields["extends"][0],
        counter=counter,
        failure=fields.get("failure", ("", ""))[0],
        requires=requirements_of(text, file=file),
    )
