"""Checks that a name from the command line is one of the known ones."""

from collections.abc import Iterable

from simharness.model.errors import InputError


def choose(name: str, choices: Iterable[str], *, what: str, field: str = "(arguments)") -> str:
    """Return `name`.

    Raises:
        InputError: If it is not one of the choices. The error lists them.
    """
    known = tuple(choices)
    if name not in known:
        rule = f"unknown {what} {name!r}; choose from {', '.join(known)}"
        raise InputError(file="(command line)", field=field, rule=rule)
    return name


def choose_defects(names: Iterable[str], known: Iterable[str]) -> tuple[str, ...]:
    """Return the defects of the command line, without duplicates. Upper and lower case are equal.

    Raises:
        InputError: If one is unknown.
    """
    return tuple(dict.fromkeys([choose(name.upper(), known, what="bug", field="--bug") for name in names]))
