"""Builds the Markdown of all generated reference pages."""

from pathlib import Path

from tests.reference import data_types, functions, settings, system_tables
from tests.reference.session import open_session

DIRECTORY = Path(__file__).parents[2] / "docs/reference"


def build_pages(node):
    """Return the text of each page by its file name. The node must be new, because the examples create objects."""
    with open_session(node) as session:
        return {
            "functions.md": functions.build_page(session),
            "types.md": data_types.build_page(session),
            "settings.md": settings.build_page(),
            "system-tables.md": system_tables.build_page(),
        }
