"""Renders every HTML page and SVG picture, with one Jinja environment.

The data of a run may be untrusted. So every value is escaped, and its control and bidirectional
characters are made visible. Secrets are masked. All markup belongs in the templates, where this applies.
"""

from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simharness.support.safe_repr import printable
from simharness.support.secret_sources import known_secrets

if TYPE_CHECKING:
    from jinja2 import Environment

_TEMPLATES: Final = Path(__file__).with_name("templates")


def render(template: str, /, **values: object) -> str:
    """Return a template with its values filled in. A page extends `base.html`, and needs no other file.

    Args:
        template: The name of a file in `templates/`, or a result of `template_beside`.
        values: The variables and functions that the template uses.
    """
    return _environment().get_template(template).render(values)


def template_beside(module_file: str) -> str:
    """Return the name of a system's own template: `report.html` for the `__file__` of `report.py`."""
    return str(Path(module_file).absolute().with_suffix(".html"))


@cache
def _environment() -> "Environment":
    from jinja2 import Environment, FunctionLoader, StrictUndefined  # noqa: PLC0415  # slow to import

    return Environment(
        loader=FunctionLoader(lambda name: _TEMPLATES.joinpath(name).read_text("utf-8")),
        autoescape=True,
        finalize=_printable_text,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        keep_trailing_newline=True,
    )


def _printable_text(value: object) -> object:
    if type(value) is not str:  # the output of a macro is `Markup`, a subclass
        return value
    return printable(known_secrets().mask(value))
