"""Replace secrets in text by references, from which the same text can be restored.

A *reference* names a variable and holds nothing of its value:

    {{secret:API_TOKEN}}                  a variable of the user's environment
    {{secret:API_TOKEN@local.env}}        a variable of an `env_file`
    {{secret:DATABASE_URL|password|url}}  the password in its value, percent-encoded
    {{secret:API_TOKEN|0-12}}             its first 12 characters, which a shortened line has kept
    {{secret:API_TOKEN#9f2c}}             in a scenario: with the fingerprint of the variable

Masking loses nothing, so a check that reads a bundle sees the events as they were recorded, even
if a secret is also an ordinary word. `secret_sources.py` decides which values are secrets.
"""

import html
import re
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from json import dumps
from typing import Any, Final, NamedTuple
from urllib.parse import quote, quote_plus, unquote, unquote_plus

MIN_CHARS: Final = 6
"""A shorter value is never masked."""
OPENING: Final = "{{secret:"
REFERENCE: Final = re.compile(
    r"\{\{secret:(?P<name>[\w.%~-]+)(?:@(?P<file>[\w.%~/-]+))?(?P<steps>(?:\|[\w-]+)*)(?:#(?P<fingerprint>\w+))?\}\}"
)

_URL_PASSWORD: Final = re.compile(r"://[^/:@\s]*:([^\s]+)@")
_HEADER_TOKEN: Final = re.compile(r"\b(?:Bearer|Basic|Token) +([\w.~+/=-]+)", re.IGNORECASE)
_PARAMETER: Final = r"""(?<!\w)(\w+) *= *(?:'((?:\\.|[^'\\])*)'|"([^"]*)"|\{([^}]*)\}|([^%s]+))"""
"""`name=value`, where the value is in quotes or braces, or ends at a separator."""
_SLICE: Final = re.compile(r"(\d{1,9})-(\d{1,9})")
_ELLIPSIS: Final = re.compile(r"\.\.\.|…")
_MIN_CUT_CHARS: Final = 4
"""The shortest start or end of a secret that is masked next to an ellipsis."""
_MIN_FRAGMENT_CHARS: Final = 2 * MIN_CHARS
"""The shortest part of a secret that is masked anywhere. It contains one of the secret's blocks of `MIN_CHARS`."""
_LOOKS_RANDOM: Final = re.compile(r"[A-Za-z0-9]{12}|[A-Za-z][0-9]|[0-9][A-Za-z]|[a-z][A-Z]")
"""Other parts of a secret, such as `http://localhost`, are too common to give it away."""
_MAX_CACHED_STRINGS: Final = 10_000


def _to_bytes(value: str) -> bytes:
    return value.encode(errors="backslashreplace")


def _escape(value: str) -> str:
    return repr(value)[1:-1]


def _base64(offset: int, value: str) -> str:
    """Return the base64 digits that depend only on `value`, if it starts at `offset` modulo 3 in longer data."""
    data = bytes(offset) + _to_bytes(value)
    return b64encode(data).decode()[(offset * 8 + 5) // 6 : len(data) * 8 // 6]


def parts_of(value: str) -> dict[str, str]:
    """Return the parts of a value that a program may use alone, by the step that names them in a reference.

    These are the `password` of a URL, the `token` of an authorization header, and the parameters of
    a query or a connection string, as written (`param-NAME`) and percent-decoded (`decoded-NAME`).
    """
    parts = {}
    if password := _URL_PASSWORD.search(value):
        parts["password"] = unquote(password[1])
    if token := _HEADER_TOKEN.search(value):
        parts["token"] = token[1]
    if re.search(r"[?&]\w+=", value):
        separators = r"?&\s"
    elif re.match(r"[^=]*=[^\s;]*;", value):
        separators = ";"
    else:
        separators = r"\s"
    for name, *alternatives in re.findall(_PARAMETER % separators, value):
        text = "".join(alternatives)
        parts[f"param-{name}"] = text
        parts[f"decoded-{name}"] = unquote_plus(text)
    return parts


_ENCODINGS: Final[Mapping[str, Callable[[str], str]]] = {
    "repr": _escape,
    "quoted": lambda value: _escape(f'{value}"')[:-1],  # in a longer string with both kinds of quotes
    "repr2": lambda value: _escape(_escape(value)),
    "bytes": lambda value: repr(_to_bytes(value))[2:-1],
    "json": lambda value: dumps(value)[1:-1],
    "utf8json": lambda value: dumps(value, ensure_ascii=False)[1:-1],
    "url": lambda value: quote(_to_bytes(value), safe=""),
    "path": lambda value: quote(_to_bytes(value)),
    "form": lambda value: quote_plus(_to_bytes(value)),
    "shell": lambda value: value.replace("'", "'\"'\"'"),
    "sql": lambda value: value.replace("'", "''"),
    "html": html.escape,
    "jinja": lambda value: html.escape(value).replace("&quot;", "&#34;").replace("&#x27;", "&#39;"),  # Go too
    "xml": partial(html.escape, quote=False),
    "hex": lambda value: _to_bytes(value).hex(),
    "base64": partial(_base64, 0),
    "base64_1": partial(_base64, 1),
    "base64_2": partial(_base64, 2),
}


def label_of(name: str, file: str = "") -> str:
    """Return how a reference names a variable."""
    label = quote(_to_bytes(name), safe="")
    return f"{label}@{quote(_to_bytes(file))}" if file else label


def text_of_reference(reference: re.Match[str], value: str) -> str | None:
    """Return what a reference stands for if its variable has `value`; None if it has an unknown step."""
    for step in reference["steps"].split("|")[1:]:
        if step.partition("-")[0] in ("password", "token", "param", "decoded"):
            value = parts_of(value).get(step, "")
        elif step in _ENCODINGS:
            value = _ENCODINGS[step](value)
        elif bounds := _SLICE.fullmatch(step):
            value = value[int(bounds[1]) : int(bounds[2])]
        else:
            return None
    return value


def map_strings(value: Any, change: Callable[[str], str], *, keeps_fields: bool = False) -> Any:
    """Return plain data with each string changed. A `kind` is a name in the code, and stays.

    With `keeps_fields`, so does each key that looks like the name of a field.
    """
    if isinstance(value, str):
        return change(value)
    if isinstance(value, Mapping):
        table = {}
        for key, item in value.items():
            keeps_key = not isinstance(key, str) or (keeps_fields and _is_field(key))
            new_key = key if keeps_key else change(key)
            keeps_item = key == "kind" and _is_name(item)
            table[new_key] = item if keeps_item else map_strings(item, change, keeps_fields=keeps_fields)
        return table
    if isinstance(value, list | tuple):
        return [map_strings(item, change, keeps_fields=keeps_fields) for item in value]
    return value


def _is_name(value: object) -> bool:
    return isinstance(value, str) and value.replace("_", "").isalpha()


@lru_cache(maxsize=1024)
def _is_field(key: str) -> bool:
    """Tell whether a key consists of ordinary words. Readers expect such a key, even if a secret is the same word."""
    return key.isidentifier() and not _LOOKS_RANDOM.search(key)


class Span(NamedTuple):
    """The characters [start, end) of a text, and the reference that replaces them."""

    start: int
    end: int
    reference: str


class _Form(NamedTuple):
    """A secret in one encoding."""

    label: str
    text: str

    def span(self, start: int, offset: int, length: int) -> Span:
        """Return the span at `start` that has `length` characters of this form, from `offset` on."""
        part = "" if length == len(self.text) else f"|{offset}-{offset + length}"
        return Span(start, start + length, f"{OPENING}{self.label}{part}}}}}")


class Secrets:
    """Masks a fixed list of (label, value) pairs. Of two equal values, the first names the reference."""

    def __init__(self, values: Sequence[tuple[str, str]]) -> None:
        labels = {value: label for label, value in reversed(values)}
        for label, value in values:
            for encoding, encode in _ENCODINGS.items():
                labels.setdefault(encode(value), f"{label}|{encoding}")
        self._forms = [_Form(label, text) for text, label in labels.items() if len(text) >= MIN_CHARS]
        self._blocks = [
            (form.text[offset : offset + MIN_CHARS], offset, form)
            for form in self._forms
            if len(form.text) > _MIN_FRAGMENT_CHARS
            for offset in range(0, len(form.text) - MIN_CHARS + 1, MIN_CHARS)
        ]
        self._masked: dict[str, str] = {}
        """Earlier results. The events of a run repeat few strings."""

    def __bool__(self) -> bool:
        return bool(self._forms)

    def mask(self, text: str) -> str:
        """Return text without the secrets, and without their parts."""
        if len(text) < MIN_CHARS or not self._forms:
            return text
        masked = self._masked.get(text)
        if masked is None:
            if len(self._masked) >= _MAX_CACHED_STRINGS:
                self._masked.clear()
            masked = self._masked[text] = _replace(text, self.spans(text))
        return masked

    def mask_setting(self, text: str) -> str:
        """Mask a string of a scenario. A part of a secret stays, or a replay would need a variable that it never used."""
        return _replace(text, [*self._whole_spans(text), *self._cut_spans(text)])

    def mask_fields(self, fields: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return a table without secrets. The names of its own fields stay."""
        for key, value in fields.items():  # most events are flat and have no secret
            if type(value) is not int and (type(value) is not str or self.mask(value) != value):
                break
            if self._mask_key(key) != key:
                break
        else:
            return fields
        return {
            self._mask_key(key): value if key == "kind" and _is_name(value) else map_strings(value, self.mask)
            for key, value in fields.items()
        }

    def _mask_key(self, key: Any) -> Any:
        return self.mask(key) if isinstance(key, str) and not _is_field(key) else key

    def spans(self, text: str) -> list[Span]:
        """Return where a text has secrets or parts of them. The spans may overlap."""
        return [*self._whole_spans(text), *self._cut_spans(text), *self._fragment_spans(text)]

    def _whole_spans(self, text: str) -> Iterator[Span]:
        for form in self._forms:
            if form.text in text:
                yield from (form.span(start, 0, len(form.text)) for start in _positions(form.text, text))

    def _cut_spans(self, text: str) -> Iterator[Span]:
        """Yield the start of a secret before an ellipsis, and its end after one."""
        for ellipsis in _ELLIPSIS.finditer(text):
            cut, resumed = ellipsis.span()
            for form in self._forms:
                size = len(form.text)
                before = text[max(0, cut - size) : cut]
                for start in _positions(form.text[:_MIN_CUT_CHARS], before):
                    if form.text.startswith(head := before[start:]):
                        yield form.span(cut - len(head), 0, len(head))
                after = text[resumed : resumed + size]
                for start in _positions(form.text[-_MIN_CUT_CHARS:], after):
                    if form.text.endswith(tail := after[: start + _MIN_CUT_CHARS]):
                        yield form.span(resumed, size - len(tail), len(tail))

    def _fragment_spans(self, text: str) -> Iterator[Span]:
        """Yield the long parts of secrets, such as a line of a private key or the end of a wrapped line."""
        if len(text) < _MIN_FRAGMENT_CHARS:
            return
        for block, offset, form in [entry for entry in self._blocks if entry[0] in text]:
            end = 0
            for position in _positions(block, text):
                if position < end:
                    continue
                shift = position - offset
                start = end = position
                while start > max(0, shift) and text[start - 1] == form.text[start - 1 - shift]:
                    start -= 1
                while end < min(len(text), shift + len(form.text)) and text[end] == form.text[end - shift]:
                    end += 1
                if end - start >= _MIN_FRAGMENT_CHARS and _LOOKS_RANDOM.search(text, start, end):
                    yield form.span(start, start - shift, end - start)


def _positions(part: str, text: str) -> Iterator[int]:
    position = text.find(part)
    while position >= 0:
        yield position
        position = text.find(part, position + 1)


def _replace(text: str, spans: list[Span]) -> str:
    """Replace the spans that do not overlap an earlier or a longer one. References in the text stay as they are."""
    if not spans:
        return text
    existing = [Span(*match.span(), match[0]) for match in REFERENCE.finditer(text)]
    parts = []
    done = 0
    for span in sorted(existing + spans, key=lambda span: (span.start, -span.end)):
        if span.start >= done:
            parts += [text[done : span.start], span.reference]
            done = span.end
        elif span.end > done:
            parts.append(_without_start(span, done - span.start))
            done = span.end
    return "".join([*parts, text[done:]])


def _without_start(span: Span, chars: int) -> str:
    """Return the reference for the rest of a span, whose first characters another reference covers."""
    return f"{span.reference.removesuffix('}}')}|{chars}-{span.end - span.start}}}}}"
