"""A Sphinx extension that publishes the READMEs and bug reports in `properties/real/`.

Sphinx only reads pages under `docs/`, so the files are copied there before each build. Relative
links, both in the copies and in the regular pages, are rewritten to point at the copies.
"""

import os
import re
import shutil
from pathlib import Path
from typing import Final

from sphinx.application import Sphinx

_DOCS: Final = Path(__file__).resolve().parent
_COLLECTION: Final = _DOCS.parent / "properties" / "real"
_COPIES: Final = _DOCS / "systems" / "real"
_SUFFIX: Final = ".markdown"
"""The copies avoid `.md`, so that the documentation tests do not pick them up."""
_LINK: Final = re.compile(r"\[(?P<text>[^][]+)\]\((?!\w+:)(?P<path>[^)#\s]+)(?P<anchor>#[^)\s]*)?\)")
"""Matches a Markdown link to a file, but not to a URL."""


def _site_path(file: Path) -> Path:
    """Return the file that Sphinx reads in place of a file of the repository."""
    if file.suffix == ".md" and file.is_relative_to(_COLLECTION):
        return (_COPIES / file.relative_to(_COLLECTION)).with_suffix(_SUFFIX)
    return file


def _rewrite_links(text: str, page: Path) -> str:
    """Return the text of a page with the links that it needs on the site. A link to a directory becomes plain text."""

    def relink(link: re.Match[str]) -> str:
        target = page.parent.joinpath(link["path"]).resolve()
        if target.is_dir():
            return link["text"]
        relative_path = os.path.relpath(_site_path(target), _site_path(page).parent)
        anchor = link["anchor"] or ""
        return f"[{link['text']}]({relative_path}{anchor})"

    return _LINK.sub(relink, text)


def copy_pages(_app: Sphinx) -> None:
    """Copy each system's README and bug reports, marked as orphans because they are not in the sidebar."""
    shutil.rmtree(_COPIES, ignore_errors=True)
    for page in (_COLLECTION / "README.md", *_COLLECTION.glob("*/README.md"), *_COLLECTION.glob("*/findings/*/*.md")):
        copy = _site_path(page)
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_text(f"---\norphan: true\n---\n{_rewrite_links(page.read_text('utf-8'), page)}", "utf-8")


def link_copies(_app: Sphinx, page: str, source: list[str]) -> None:
    """Redirect a regular page's links to the copies. Sphinx passes the page's text as `source[0]`."""
    file = _DOCS / f"{page}.md"
    if file.exists():
        source[0] = _rewrite_links(source[0], file)


def setup(app: Sphinx) -> None:
    """Register the hooks."""
    app.add_source_suffix(_SUFFIX, "markdown")
    app.connect("builder-inited", copy_pages)
    app.connect("source-read", link_copies)
