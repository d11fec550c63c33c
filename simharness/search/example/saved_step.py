"""Write and parse the steps of a state machine in a scenario file.

A step is one call of a rule. Its line has the virtual time in nanoseconds, then the call as Python:

    0: keys_0 = state.add_key(key='z')
    50000000: state.put(data=data(...), key=keys_0, socket=drawn('<Socket>', 'QQE=')); drew(7)

The code is only parsed, never executed. An argument is a literal (`Plain`), the name of an earlier
result in a Hypothesis bundle (`FromBundle`), or the encoded random choices that generated it
(`Chosen`). Choices are the last resort, because their meaning changes with the strategy and the
Hypothesis version. `drew(...)` lists the values that the rule drew from `st.data()`.
"""

import ast
import re
from dataclasses import dataclass
from typing import Final

from simharness.search.draws._hypothesis import decode_choices, encode_choices
from simharness.search.shrink.origin import Choices

_LINE: Final = re.compile(r"(?P<at_ns>\d{1,20}): (?P<code>.*?)(?:  # (?P<choices>[\w+/=]+))?")


@dataclass(frozen=True)
class Plain:
    """A value that can be rebuilt from its source text; see `support/plain_values.py`."""

    text: str

    def __str__(self) -> str:
        return self.text


@dataclass(frozen=True)
class FromBundle:
    """The result of an earlier step. It is saved by name, because a fix may change its value."""

    text: str
    """The name, such as `keys_0`."""

    def __str__(self) -> str:
        return self.text


@dataclass(frozen=True)
class Chosen:
    """A value that only its strategy can build again, from the same choices."""

    text: str
    """How the value looked. A replay compares it, to notice that the strategy has changed."""
    choices: Choices = ()
    bundles: str = ""
    """A hash of the bundles that the strategy has read; empty if it has read none."""

    def __str__(self) -> str:
        if self == DATA:
            return self.text
        words = [self.text, encode_choices(self.choices)]
        if self.bundles:
            words.append(self.bundles)
        return f"drawn({', '.join(map(repr, words))})"


DATA: Final = Chosen("data(...)")
"""The value of `st.data()`. A step's draws from it are in `SavedStep.draws`."""

Value = Plain | FromBundle | Chosen

Target = str | tuple[str, ...]
"""The name that a result gets in one bundle; a tuple of names if the rule has returned `multiple(...)`."""


@dataclass(frozen=True)
class SavedStep:
    """One call of a rule, with its drawn values. `str` writes its line, and `parse_step` reads it."""

    at_ns: int
    rule: str
    arguments: tuple[tuple[str, Value], ...] = ()
    targets: tuple[Target, ...] = ()
    draws: tuple[Value, ...] = ()
    """The values drawn with `st.data()`."""
    other_choices: Choices = ()
    """The choices that values made after they were drawn, as those of `st.randoms()` do."""

    @property
    def made(self) -> tuple[str, ...]:
        """The names of the values that the step added to bundles."""
        names = []
        for target in self.targets:
            if isinstance(target, str):
                names.append(target)
            else:
                names.extend(target)
        return tuple(names)

    @property
    def code(self) -> str:
        """The call as Python, for a report."""
        return self._format_call([f"{name}={value.text}" for name, value in self.arguments])

    def _format_call(self, arguments: list[str]) -> str:
        # Without its quotes, a tuple of names reads as an unpacking target: `(keys_0, keys_1)`.
        targets = [
            str(target).replace("'", "") if isinstance(target, tuple) else target for target in self.targets if target
        ]
        return " = ".join([*targets, f"state.{self.rule}({', '.join(arguments)})"])

    def __str__(self) -> str:
        call = self._format_call([f"{name}={value}" for name, value in self.arguments])
        draws = f"; drew({', '.join(map(str, self.draws))})" if self.draws else ""
        others = f"  # {encode_choices(self.other_choices)}" if self.other_choices else ""
        return f"{self.at_ns}: {call}{draws}{others}"


def parse_step(line: str) -> SavedStep | None:
    """Return the step of a line; None if the line is damaged."""
    match = _LINE.fullmatch(line)
    if match is None:
        return None
    try:
        return _read_step(int(match["at_ns"]), match["code"], match["choices"] or "")
    except (SyntaxError, ValueError, RecursionError, MemoryError):  # `ast.parse` can raise any of these
        return None


def _read_step(at_ns: int, code: str, other_choices: str) -> SavedStep:
    """Parse `[targets =] state.rule(name=value, ...)[; drew(...)]`. Raise `ValueError` for other code."""
    statements = ast.parse(code).body
    draws: list[ast.expr] = []
    match statements:
        case [_, ast.Expr(ast.Call(ast.Name("drew"), drawn_values, []))]:
            draws = drawn_values
            statements.pop()
    match statements:
        case [ast.Expr(call) | ast.Assign(value=call) as statement]:
            targets = statement.targets if isinstance(statement, ast.Assign) else []
        case _:
            raise ValueError(code)
    match call:
        case ast.Call(ast.Attribute(ast.Name("state"), rule), [], keywords) if all(item.arg for item in keywords):
            return SavedStep(
                at_ns,
                rule,
                arguments=tuple([(str(item.arg), _read_value(item.value, code)) for item in keywords]),
                targets=tuple(map(_read_target, targets)),
                draws=tuple([_read_value(node, code) for node in draws]),
                other_choices=_read_choices(other_choices),
            )
    raise ValueError(code)


def _read_target(node: ast.expr) -> Target:
    match node:
        case ast.Name(name):
            return name
        case ast.Tuple(items) if all(isinstance(item, ast.Name) for item in items):
            return tuple(map(ast.unparse, items))
    raise ValueError(node)


def _read_value(node: ast.expr, code: str) -> Value:
    source = ast.get_source_segment(code, node) or ""
    match node:
        case ast.Name(name) if name not in ("inf", "nan"):  # those two are the `repr` of floats
            return FromBundle(name)
        case ast.Call(ast.Name("drawn"), args):
            match [item.value if isinstance(item, ast.Constant) else None for item in args]:
                case [str(text), str(choices)]:
                    return Chosen(text, _read_choices(choices))
                case [str(text), str(choices), str(bundles)]:
                    return Chosen(text, _read_choices(choices), bundles)
            raise ValueError(source)
    return DATA if source == DATA.text else Plain(source)


def _read_choices(word: str) -> Choices:
    choices = decode_choices(word)
    if choices is None:
        raise ValueError(word)
    return choices
