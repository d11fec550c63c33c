"""Generates the API reference. `reference/api.md` lists the names by group, and each group becomes a page in `reference/api/`."""

import ast
import re
from importlib import import_module
from pathlib import Path
from textwrap import indent

from api_source import ITEM, LISTED, NAME, Definition, definitions, find, top_level
from docutils import nodes
from sphinx.addnodes import pending_xref
from sphinx.application import Sphinx
from sphinx.ext.napoleon import Config, GoogleDocstring

from simharness.simulator.scenario.mutations import BaseMutation

_OVERVIEW = "reference/api"
_FULL_NAMES = {name.rpartition(".")[2]: f"simharness.{name}" for name in LISTED}
_FOR_DEVELOPERS = re.compile(r"\s\(§[^)]*\)|\n +draw: Given by Hypothesis\.")
_BUILT_BY_THE_HARNESS = (
    *(
        "World",
        "Service",
        "ServiceSystem",
        "SimulationMachine",
        "Timer",
        "HostContext",
        "HostRng",
        "Stream",
        "Clock",
        "Trace",
    ),
    *(
        "Event",
        "Judgement",
        "Run",
        "Verdict",
        "Facts",
        "SnapshotView",
        "SweepTarget",
        "DiskFullError",
        "SyncFailedError",
    ),
)
"""Classes whose constructor a user does not call. They show their fields in place of a signature."""
_NAPOLEON = Config(napoleon_use_ivar=True, napoleon_use_rtype=False)


def _listed(name: str) -> str:
    """Return a name as the overview has it. Code and docstrings may leave out the namespace."""
    first, dot, member = name.partition(".")
    return _FULL_NAMES.get(first, first).removeprefix("simharness.") + dot + member


def _type(annotation: ast.expr, module: str) -> str:
    """Return an annotation as the source has it. An alias that the reference lacks is replaced by its value."""

    def expanded(word: re.Match[str]) -> str:
        alias = getattr(top_level(module).get(word[0]), "node", None)
        is_alias = isinstance(alias, ast.Assign) and not isinstance(alias.value, ast.Call) and word[0] != "Mutation"
        is_listed = _listed(word[0]) in LISTED and find(_listed(word[0])).module == module
        return _type(alias.value, module) if is_alias and not is_listed else word[0]

    is_quoted = isinstance(annotation, ast.Constant) and isinstance(annotation.value, str)
    text = annotation.value if is_quoted else ast.unparse(annotation)
    return re.sub(r"\w+", expanded, re.sub(r"^ClassVar\[(.*)\]$", r"\1", text).replace("st.", ""))


def _readable(code: str, module: str) -> str:
    """Return code with the values of limits in place of their names, and with grouped digits."""
    code = re.sub(r"\b(?:DEFAULT_)?MAX_\w+", lambda name: repr(getattr(import_module(module), name[0])), code)
    code = re.sub(r": Unpack\[\w+\]", "", code).replace("MappingProxyType({})", "{}")
    return re.sub(r"\b\d{4,}\b", lambda number: f"{int(number[0]):_}", code)


def _signature(function: Definition) -> str:
    """Return the parameters and the result of a function, as its caller sees them."""
    arguments = ast.parse(ast.unparse(function.node)).body[0].args  # a copy
    is_composite = "composite" in function.decorators
    first = arguments.posonlyargs or arguments.args
    if first and (is_composite or first[0].arg in {"self", "cls"}):
        del first[0]
    for argument in ast.walk(arguments):
        if isinstance(argument, ast.arg):
            argument.annotation = ast.Name(_type(argument.annotation, function.module))
    result = _type(function.node.returns, function.module)
    result = f"SearchStrategy[{result}]" if is_composite else result
    return f"({_readable(ast.unparse(arguments), function.module)})" + ("" if result == "None" else f" -> {result}")


def _constructor(cls: Definition) -> str:
    """Return the signature of a class: that of `__init__`, or the fields of a struct or a named tuple."""
    body, bases = definitions(cls.node.body, cls.module), [ast.unparse(base) for base in cls.node.bases]
    keywords = [keyword.arg for keyword in cls.node.keywords]
    if cls.name in _BUILT_BY_THE_HARNESS:
        return ""
    if "__init__" in body:
        return _signature(body["__init__"])
    if "frozen" not in keywords and "NamedTuple" not in bases:
        return ""
    inherited = [item for base in bases if base.startswith("_") for item in top_level(cls.module)[base].members]
    if issubclass(getattr(import_module(cls.module), cls.name), BaseMutation):  # its families add no fields
        inherited = top_level(BaseMutation.__module__)[BaseMutation.__name__].members
    fields = [
        f"{item.name}: {_type(item.node.annotation, cls.module)}"
        + (f" = {ast.unparse(item.node.value)}" if item.node.value else "")
        for item in (*inherited, *body.values())
        if isinstance(item.node, ast.AnnAssign) and "ClassVar" not in ast.unparse(item.node.annotation)
    ]
    return _readable(f"({', '.join(['*'] * ('kw_only' in keywords) + fields)})", cls.module) if fields else ""


def _directive(item: Definition, module: str = "") -> str:
    """Return the entry of a name of `module`; without one, that of a member of a class."""
    node, options, parts = item.node, {"module": module}, [_as_rst(item.docstring)]
    if isinstance(node, ast.ClassDef):
        kind, signature = "class", _constructor(item)
        parts[:0] = [
            _links(f"A subclass of `{base}`.") for base in map(ast.unparse, node.bases) if _listed(base) in LISTED
        ]
        parts += [_directive(member) for member in item.members if member.docstring or not signature]
    elif not isinstance(node, ast.FunctionDef):
        kind, signature = "data" if module else "attribute", ""
        annotation = _type(node.annotation, item.module) if isinstance(node, ast.AnnAssign) else ""
        options["type"] = annotation.removeprefix("Final")
        is_set_by_constructor = ast.unparse(node).startswith("self.")
        value = "" if node.value is None or is_set_by_constructor else ast.unparse(node.value)
        options["value"] = "" if " for " in value or "lambda" in value else _readable(value, item.module)
    elif any(name.endswith("property") for name in item.decorators):
        kind, signature, options["type"] = "property", "", _type(node.returns, item.module)
    else:
        kind, signature = "function" if module else "method", _signature(item)
        options |= {name: " " for name in item.decorators if name in {"classmethod", "staticmethod", "abstractmethod"}}
    head = "".join(f":{name}: {value}\n" for name, value in options.items() if value)
    return f".. py:{kind}:: {item.name}{signature}\n" + indent("\n\n".join([head, *parts]), "   ")


def _entry(listed: str) -> str:
    """Return the entry of a name in the overview."""
    item = find(listed)
    if isinstance(item.node, ast.Module):
        return f".. py:module:: simharness.{listed}\n\n{_as_rst(item.docstring)}"
    return _directive(item, f"simharness.{listed}".rpartition(".")[0])


def _links(text: str) -> str:
    """Turn the public classes and constants in backticks into links. Names in lower case may be parameters, and need `sim.`."""

    def link(match: re.Match[str]) -> str:
        prefix, name = match.groups()
        target = _listed(name)
        owner = target.rpartition(".")[0]
        # `scenario.peers` is an attribute of a variable, although `scenario` is also a namespace.
        is_member = owner in LISTED and isinstance(find(owner).node, ast.ClassDef)
        may_be_parameter = not prefix and not name[0].isupper() and "." not in name
        if may_be_parameter or not (target in LISTED or is_member):
            return match[0]
        return f":py:obj:`{match[0][1:-1]} <simharness.{target}>`"

    return re.sub(r"`(sim\.)?([\w.]+)`", link, text)


def _as_rst(docstring: str) -> str:
    return str(GoogleDocstring(_links(_FOR_DEVELOPERS.sub("", docstring)), _NAPOLEON))


def _groups(overview: str) -> dict[str, str]:
    """Return the sections of the overview that list names, by the name of their page."""
    sections = [section for section in overview.split("\n## ")[1:] if ITEM.search(section)]
    return {section.partition("\n")[0].lower().replace(" ", "_"): section for section in sections}


def write_pages(app: Sphinx) -> None:
    """Write one page for each group."""
    folder = Path(app.srcdir, _OVERVIEW)
    folder.mkdir(exist_ok=True)
    for old in folder.glob("*.rst"):
        old.unlink()
    for page, section in _groups(folder.with_suffix(".md").read_text("utf-8")).items():
        title, summary, _ = section.split("\n\n", 2)
        summary = re.sub(r"\[([^]]+)\]\((\S+)\.md\)", r":doc:`\1 <../\2>`", _links(summary))
        parts = [f"{title}\n{'=' * len(title)}", summary, "The examples share :ref:`a small setup <api-setup>`."]
        for heading, names in ITEM.findall(section):
            parts += [f"{heading}\n{'-' * len(heading)}", *map(_entry, NAME.findall(names))]
        folder.joinpath(f"{page}.rst").write_text("\n\n".join(parts) + "\n", "utf-8")


def link_overview(_app: Sphinx, page: str, source: list[str]) -> None:
    """Link the names of the overview to their entries, and add the pages to the sidebar."""
    if page == _OVERVIEW:
        overview, heading, setup = source[0].partition("## Setup")
        pages = "\n".join(f"api/{name}" for name in _groups(overview))
        overview = re.sub(r"`([A-Za-z][\w.]+)`", r"{py:obj}`\1 <simharness.\1>`", overview)
        source[0] = f"{overview}(api-setup)=\n{heading}{setup}\n```{{toctree}}\n:hidden:\n\n{pages}\n```\n"


def link_type(app: Sphinx, env: object, node: pending_xref, text: nodes.Element) -> nodes.Element | None:
    """Link a type in a signature to its entry in another module."""
    target = _FULL_NAMES.get(node["reftarget"]) if node["refdomain"] == "py" else None
    return target and app.env.get_domain("py").resolve_xref(env, node["refdoc"], app.builder, "obj", target, node, text)


def setup(app: Sphinx) -> None:
    """Register the hooks."""
    app.connect("builder-inited", write_pages)
    app.connect("source-read", link_overview)
    app.connect("missing-reference", link_type)
