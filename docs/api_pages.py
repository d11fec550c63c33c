"""A Sphinx extension that generates the API reference.

The hand-written *overview*, `reference/api.md`, lists the public names in sections. Before each
build, `write_pages` turns every section into a reStructuredText page in `reference/api/`, with one
directive per name. Signatures and docstrings come from the source code, through `api_source`.
Two more hooks link the overview and the type annotations to those pages.
"""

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

from simharness.simulator.scenario.mutations import Mutation

_OVERVIEW = "reference/api"
_FULL_NAMES = {name.rpartition(".")[2]: f"simharness.{name}" for name in LISTED}
_INTERNAL_REMARKS = re.compile(r"\s\(§[^)]*\)|\n +draw: Given by Hypothesis\.")
_BUILT_BY_THE_HARNESS = (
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
    "Event",
    "Judgement",
    "Run",
    "Verdict",
    "Facts",
    "SnapshotView",
    "SweepTarget",
    "DiskFullError",
    "SyncFailedError",
    "Mutation",
    "NodeFault",
    "ServiceFault",
)
"""Classes whose constructor a user does not call. They show their fields in place of a signature."""
_NAPOLEON = Config(napoleon_use_ivar=True, napoleon_use_rtype=False)


def _overview_name(name: str) -> str:
    """Return a name as the overview spells it, with its namespace: `PeerKill` becomes `fault.PeerKill`."""
    first, dot, member = name.partition(".")
    return _FULL_NAMES.get(first, first).removeprefix("simharness.") + dot + member


def _format_type(annotation: ast.expr, module: str) -> str:
    """Format an annotation from `module`, expanding the type aliases that have no entry in the reference."""

    def expand_alias(match: re.Match[str]) -> str:
        name = match[0]
        node = getattr(top_level(module).get(name), "node", None)
        is_alias = isinstance(node, ast.Assign) and not isinstance(node.value, ast.Call)
        is_listed = _overview_name(name) in LISTED and find(_overview_name(name)).module == module
        if not is_alias or is_listed:
            return name
        return _format_type(node.value, module)

    is_quoted = isinstance(annotation, ast.Constant) and isinstance(annotation.value, str)
    text = annotation.value if is_quoted else ast.unparse(annotation)
    text = re.sub(r"^ClassVar\[(.*)\]$", r"\1", text)
    text = text.replace("st.", "").replace("PositiveInt", "int")
    text = re.sub(r"Annotated\[(\w+), [^]]*\]", r"\1", text)
    return re.sub(r"\w+", expand_alias, text)


def _simplify_code(code: str, module: str) -> str:
    """Make code easier to read: inline the `MAX_...` constants, hide typing helpers, and group long digits."""
    code = re.sub(r"\b(?:DEFAULT_)?MAX_\w+", lambda name: repr(getattr(import_module(module), name[0])), code)
    code = re.sub(r": Unpack\[\w+\]", "", code).replace("MappingProxyType({})", "{}")
    return re.sub(r"\b\d{4,}\b", lambda number: f"{int(number[0]):_}", code)


def _format_signature(function: Definition) -> str:
    """Return the parameters and the result of a function, as its caller sees them."""
    arguments = ast.parse(ast.unparse(function.node)).body[0].args  # a copy
    # Hypothesis's `@composite` supplies the first parameter, `draw`, and wraps the result in a strategy.
    is_composite = "composite" in function.decorators
    positional = arguments.posonlyargs or arguments.args
    if positional and (is_composite or positional[0].arg in {"self", "cls"}):
        del positional[0]
    for argument in ast.walk(arguments):
        if isinstance(argument, ast.arg):
            argument.annotation = ast.Name(_format_type(argument.annotation, function.module))
    result = _format_type(function.node.returns, function.module)
    if is_composite:
        result = f"SearchStrategy[{result}]"
    parameters = _simplify_code(ast.unparse(arguments), function.module)
    return f"({parameters})" if result == "None" else f"({parameters}) -> {result}"


def _format_constructor(cls: Definition) -> str:
    """Return a class's signature, from `__init__` or from the fields of a struct or named tuple. It may be empty."""
    if cls.name in _BUILT_BY_THE_HARNESS:
        return ""
    body = definitions(cls.node.body, cls.module)
    if "__init__" in body:
        return _format_signature(body["__init__"])
    keywords = [keyword.arg for keyword in cls.node.keywords]
    if "frozen" not in keywords and "NamedTuple" not in _base_names(cls):
        return ""

    parameters = []
    for member in (*_inherited_members(cls), *body.values()):
        node = member.node
        if isinstance(node, ast.AnnAssign) and "ClassVar" not in ast.unparse(node.annotation):
            default = f" = {ast.unparse(node.value)}" if node.value else ""
            parameters.append(f"{member.name}: {_format_type(node.annotation, cls.module)}{default}")
    if not parameters:
        return ""
    if "kw_only" in keywords:
        parameters.insert(0, "*")
    return _simplify_code(f"({', '.join(parameters)})", cls.module)


def _base_names(cls: Definition) -> list[str]:
    return [ast.unparse(base) for base in cls.node.bases]


def _inherited_members(cls: Definition) -> list[Definition]:
    """Return the members that a struct inherits from `Mutation` or from private base classes."""
    if issubclass(getattr(import_module(cls.module), cls.name), Mutation):
        # The classes between a fault and `Mutation` add no fields.
        return top_level(Mutation.__module__)[Mutation.__name__].members
    members = []
    for base in _base_names(cls):
        if base.startswith("_"):
            members += top_level(cls.module)[base].members
    return members


def _shown_members(cls: Definition) -> list[Definition]:
    """Return the members of a class, without those through which the harness drives a fault."""
    if not issubclass(getattr(import_module(cls.module), cls.name, object), Mutation):
        return cls.members
    for_users = ("kind", "at_ns", "drawn_from", "steps", "milder", "describe") if cls.name == "Mutation" else ()
    return [member for member in cls.members if member.name in for_users or not hasattr(Mutation, member.name)]


def _render_definition(item: Definition, module: str = "") -> str:
    """Return the Sphinx directive for a definition. `module` is its public module, and is empty for a class member."""
    signature = ""
    options = {"module": module}
    paragraphs = [_as_rst(item.docstring)]
    if isinstance(item.node, ast.ClassDef):
        kind = "class"
        signature = _format_constructor(item)
        base_notes = [
            _add_links(f"A subclass of `{base}`.") for base in _base_names(item) if _overview_name(base) in LISTED
        ]
        members = [_render_definition(member) for member in _shown_members(item) if member.docstring or not signature]
        paragraphs = [*base_notes, *paragraphs, *members]
    elif not isinstance(item.node, ast.FunctionDef):
        kind = "data" if module else "attribute"
        options |= _variable_options(item)
    elif any(name.endswith("property") for name in item.decorators):
        kind = "property"
        options["type"] = _format_type(item.node.returns, item.module)
    else:
        kind = "function" if module else "method"
        signature = _format_signature(item)
        # These options are flags without a value. The space keeps them from being dropped as empty.
        options |= {name: " " for name in item.decorators if name in {"classmethod", "staticmethod", "abstractmethod"}}
    option_lines = "".join(f":{name}: {value}\n" for name, value in options.items() if value)
    return f".. py:{kind}:: {item.name}{signature}\n" + indent("\n\n".join([option_lines, *paragraphs]), "   ")


def _variable_options(variable: Definition) -> dict[str, str]:
    """Return the directive options `type` and `value` for a constant or an attribute."""
    node = variable.node
    options = {}
    if isinstance(node, ast.AnnAssign):
        options["type"] = _format_type(node.annotation, variable.module).removeprefix("Final")
    is_set_by_constructor = ast.unparse(node).startswith("self.")
    if node.value is not None and not is_set_by_constructor:
        value = ast.unparse(node.value)
        is_computed = " for " in value or "lambda" in value
        if not is_computed:
            options["value"] = _simplify_code(value, variable.module)
    return options


def _render_entry(listed: str) -> str:
    """Return the reStructuredText for one name in the overview."""
    item = find(listed)
    if isinstance(item.node, ast.Module):
        return f".. py:module:: simharness.{listed}\n\n{_as_rst(item.docstring)}"
    return _render_definition(item, f"simharness.{listed}".rpartition(".")[0])


def _add_links(text: str) -> str:
    """Turn public names in backticks into links. A bare lowercase name could be a parameter, so it needs the prefix `sim.`."""

    def link(match: re.Match[str]) -> str:
        prefix, name = match.groups()
        target = _overview_name(name)
        owner = target.rpartition(".")[0]
        # `scenario.peers` is an attribute of a variable, although `scenario` is also a namespace.
        is_member = owner in LISTED and isinstance(find(owner).node, ast.ClassDef)
        may_be_parameter = not prefix and not name[0].isupper() and "." not in name
        if may_be_parameter or not (target in LISTED or is_member):
            return match[0]
        return f":py:obj:`{match[0][1:-1]} <simharness.{target}>`"

    return re.sub(r"`(sim\.)?([\w.]+)`", link, text)


def _as_rst(docstring: str) -> str:
    return str(GoogleDocstring(_add_links(_INTERNAL_REMARKS.sub("", docstring)), _NAPOLEON))


def _sections_by_page(overview: str) -> dict[str, str]:
    """Return the sections of the overview that list names, by the name of their page."""
    sections = [section for section in overview.split("\n## ")[1:] if ITEM.search(section)]
    return {section.partition("\n")[0].lower().replace(" ", "_"): section for section in sections}


def write_pages(app: Sphinx) -> None:
    """Replace the generated pages with one page per section of the overview."""
    folder = Path(app.srcdir, _OVERVIEW)
    folder.mkdir(exist_ok=True)
    for stale_page in folder.glob("*.rst"):
        stale_page.unlink()
    for page, section in _sections_by_page(folder.with_suffix(".md").read_text("utf-8")).items():
        title, summary, _ = section.split("\n\n", 2)
        # Convert the summary's Markdown links to reStructuredText.
        summary = re.sub(r"\[([^]]+)\]\((\S+)\.md\)", r":doc:`\1 <../\2>`", _add_links(summary))
        parts = [f"{title}\n{'=' * len(title)}", summary, "The examples share :ref:`a small setup <api-setup>`."]
        for heading, names in ITEM.findall(section):
            parts += [f"{heading}\n{'-' * len(heading)}", *map(_render_entry, NAME.findall(names))]
        folder.joinpath(f"{page}.rst").write_text("\n\n".join(parts) + "\n", "utf-8")


def link_overview(_app: Sphinx, page: str, source: list[str]) -> None:
    """Link the names of the overview to their entries, and add the pages to the sidebar."""
    if page == _OVERVIEW:
        overview, heading, setup = source[0].partition("## Setup")
        pages = "\n".join(f"api/{name}" for name in _sections_by_page(overview))
        overview = re.sub(r"`([A-Za-z][\w.]+)`", r"{py:obj}`\1 <simharness.\1>`", overview)
        source[0] = f"{overview}(api-setup)=\n{heading}{setup}\n```{{toctree}}\n:hidden:\n\n{pages}\n```\n"


def link_type(app: Sphinx, env: object, node: pending_xref, text: nodes.Element) -> nodes.Element | None:
    """Link a type in a signature to its entry in another module."""
    if node["refdomain"] != "py" or node["reftarget"] not in _FULL_NAMES:
        return None
    target = _FULL_NAMES[node["reftarget"]]
    return app.env.get_domain("py").resolve_xref(env, node["refdoc"], app.builder, "obj", target, node, text)


def setup(app: Sphinx) -> None:
    """Register the hooks."""
    app.connect("builder-inited", write_pages)
    app.connect("source-read", link_overview)
    app.connect("missing-reference", link_type)
