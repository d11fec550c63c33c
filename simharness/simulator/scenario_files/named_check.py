"""Import the code that an `[[assertions]]` entry names, and check the entry's parameters against it.

The code must be a function with `@check` or a subclass of `Assertion`, so that such an entry cannot
call an arbitrary function with arguments of its choice. `checks/named_check.py` runs the code.
"""

import inspect
from typing import Any

from simharness.simulator.plugins.registry import check_reference
from simharness.simulator.scenario.assertions import Assertion
from simharness.simulator.scenario.checks import MARK
from simharness.simulator.scenario_files.error_text import quote_text
from simharness.simulator.scenario_files.schema import Complain
from simharness.support.code_reference import load_reference
from simharness.support.errors import InputError


def import_check(reference: str) -> Any:
    """Import a check function or an assertion class, by its registered name or as `module:name`.

    Raises:
        InputError: If it cannot be imported, or is neither of the two. Other code is never called.
    """
    registered = None if ":" in reference else check_reference(reference)
    code = load_reference(reference) if registered is None else load_reference(registered, installed_only=True)
    if isinstance(code, type) and issubclass(code, Assertion):
        if code.__struct_config__.tag == reference:
            return code
        rule = f"the tag of this assertion is {quote_text(str(code.__struct_config__.tag))}; name it by its tag"
    elif hasattr(code, MARK) and not isinstance(code, type):
        return code
    else:
        rule = f"{quote_text(reference)} is not a check; decorate the function with simharness.check"
    raise InputError(file=reference, field="(check)", rule=rule)


def resolve_check_table(entry: dict[str, Any], complain: Complain) -> Any:
    """Return the function or class that an entry names. On a mistake, report it and return None."""
    kind = entry["kind"]
    parameters = {key: value for key, value in entry.items() if key != "kind"}
    try:
        code = import_check(kind)
        if not isinstance(code, type):  # the loader checks the fields of a class
            inspect.signature(code).bind(None, **parameters)  # None stands in for the run's trace
    except InputError as error:
        complain("kind", error.problems[0].rule)
    except TypeError as error:
        complain("", f"{error} of the check {kind}")
    else:
        return code
    return None
