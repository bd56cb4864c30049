"""Configures Sphinx, which builds the manual as a static site (``make docs``).

The site's root is the root of the repository, so relative links are the same as in plain Markdown. A link to a source
file copies that file into the site, and a link to a folder of sources is shown as plain text.
"""

from __future__ import annotations

import re
from pathlib import Path

from docutils.nodes import document
from sphinx.addnodes import pending_xref
from sphinx.application import Sphinx

project = html_title = "cratepy"
extensions = ["myst_parser"]
root_doc = "README"
include_patterns = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "docs/**"]
exclude_patterns = [".*", "build", "data", "**/node_modules"]
myst_heading_anchors = 4
myst_enable_extensions = ["strikethrough"]
smartquotes = False
highlight_language = "text"
# Pygments does not know all of cratepy's SQL, such as object literals.
suppress_warnings = ["misc.highlighting_failure"]
html_theme = "furo"
html_static_path = ["static"]
html_css_files = ["manual.css"]
html_js_files = ["manual.js"]
html_copy_source = html_show_copyright = html_use_index = False

#: The sections of the sidebar, by folder. A new page in one of these folders appears without any edit here.
SECTIONS = {
    "docs": "Manual",
    "docs/start": "Start",
    "docs/guides": "Guides",
    "docs/operations": "Operations",
    "docs/reference": "Reference",
    "docs/releases": "Releases",
    "docs/architecture": "Internals",
    "docs/architecture/formats": "File formats",
    "docs/decisions": "Design decisions",
}


def setup(app: Sphinx) -> None:
    app.connect("source-read", _add_navigation)
    app.connect("doctree-read", _unlink_folders)
    app.connect("build-finished", _write_start_page)


def _add_navigation(app: Sphinx, page: str, source: list[str]) -> None:
    """Append the sidebar's table of contents to the root page, so that no page needs Sphinx's own markup.

    Each section starts with its README, followed by the pages that the indexes list, in that order, and the rest.
    """
    if page != root_doc:
        return
    listed = [*_list_indexed_pages(app, "docs"), *_list_indexed_pages(app, "docs/architecture")]
    ordered = dict.fromkeys([*(f"{folder}/README" for folder in SECTIONS), *listed, *sorted(app.env.found_docs)])
    for folder, caption in SECTIONS.items():
        pages = [name for name in ordered if name in app.env.found_docs and name.rpartition("/")[0] == folder]
        if folder == "docs/releases":
            pages.insert(0, "CHANGELOG")
        source[0] += _toctree(caption, pages)
    source[0] += _toctree("Development", ["CONTRIBUTING"])


def _list_indexed_pages(app: Sphinx, folder: str) -> list[str]:
    """Return the pages that the tables of a folder's README link to."""
    lines = Path(app.srcdir, folder, "README.md").read_text(encoding="utf-8").splitlines()
    tables = "".join(line for line in lines if line.startswith("|"))
    return [f"{folder}/{name}" for name in re.findall(r"\]\(([\w./-]+)\.md", tables)]


def _toctree(caption: str, pages: list[str]) -> str:
    return "\n".join(["", "```{toctree}", ":hidden:", f":caption: {caption}", "", *pages, "```", ""])


def _unlink_folders(app: Sphinx, tree: document) -> None:
    """Replace links to existing folders, and to Markdown files outside the manual, by their text.

    Any other link without a target remains, and fails the build.
    """
    for link in list(tree.findall(pending_xref)):
        target = link["reftarget"]
        if link["refdomain"] == "doc":
            is_outside = target not in app.env.found_docs and Path(app.srcdir, f"{target}.md").is_file()
        else:
            is_outside = (
                not target.startswith("#") and Path(app.srcdir, link["refdoc"]).parent.joinpath(target).is_dir()
            )
        if is_outside:
            link.replace_self(link.children)


def _write_start_page(app: Sphinx, error: Exception | None) -> None:
    """Make ``index.html``, which web servers look for, a copy of the root page."""
    if error is None and app.builder.name == "html":
        Path(app.outdir, "index.html").write_bytes(Path(app.outdir, f"{root_doc}.html").read_bytes())
