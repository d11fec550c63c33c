"""Check whether the Python packages that a scenario needs are installed.

A scenario file can list them in its opening comment, as in `# requires: redis==4.5.1 rq`.
"""

from collections.abc import Iterable
from importlib.metadata import PackageNotFoundError, version
from itertools import takewhile

from packaging.requirements import InvalidRequirement, Requirement

from simharness.support.errors import InputError


def requirements_of(text: str, *, file: str) -> tuple[str, ...]:
    """Return the requirements for pip in the opening comment of a scenario file.

    Raises:
        InputError: If one is invalid.
    """
    for number, line in enumerate(takewhile(lambda line: line.startswith("#"), text.splitlines()), 1):
        field, _, words = line.lstrip("# ").partition(":")
        if field == "requires":
            for word in words.split():
                try:
                    Requirement(word)
                except InvalidRequirement:
                    rule = f"{word!r} is not a requirement. Separate requirements with spaces: `# requires: redis==4.5.1 rq`"
                    raise InputError(file=file, field=f"line {number}", rule=f"# requires: {rule}") from None
            return tuple(words.split())
    return ()


def unmet_requirements(requirements: Iterable[str], *, any_version: bool = False) -> str:
    """Return a reason to skip, such as "needs rq", or an empty string if all requirements are met."""
    unmet = []
    for requirement in map(Requirement, requirements):
        try:
            installed = version(requirement.name)
        except PackageNotFoundError:
            unmet.append(str(requirement))
        else:
            if not (any_version or requirement.specifier.contains(installed, prereleases=True)):
                unmet.append(f"{requirement} ({installed} is installed)")
    return f"needs {', '.join(unmet)}" if unmet else ""
