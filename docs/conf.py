"""The Sphinx configuration of the documentation site. Build the site with `.ci/docs`."""

import re
import sys
from pathlib import Path

from sphinx.application import Sphinx

from simharness.support.version import VERSION

sys.path.insert(0, str(Path(__file__).parent))

project = "simharness"
release = VERSION
extensions = ["myst_parser", "sphinx_copybutton", "api_pages", "collection_pages"]
myst_heading_anchors = 4
highlight_language = "none"

html_theme = "furo"
html_theme_options = {"light_css_variables": {"code-font-size": "75%"}}  # 90 columns fit without scrolling
html_title = f"simharness {VERSION}"
html_show_copyright = False
copybutton_prompt_text = r"\$ |>>> |\.\.\. "
copybutton_prompt_is_regexp = True

default_role = "literal"  # docstrings mark code with single backticks
python_maximum_signature_line_length = 70
toc_object_entries_show_parents = "hide"


def add_navigation(app: Sphinx, page: str, source: list[str]) -> None:
    """Build the sidebar from the index page's link lists, so that the page itself can stay plain Markdown."""
    if page == app.config.root_doc:
        for section in source[0].split("\n## ")[1:]:
            entries = "\n".join(re.findall(r"^- \[[^]]+\]\((\S+)\.md\)", section, re.MULTILINE))
            if entries:
                source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {section.splitlines()[0]}\n\n{entries}\n```\n"


def setup(app: Sphinx) -> None:
    """Register the hooks."""
    app.connect("source-read", add_navigation)
