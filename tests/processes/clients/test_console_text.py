"""Tests that the console shows users' names and texts as text, and never as HTML. It needs no browser.

The console's bundle runs in the Node.js that comes with Playwright's package. ``test_console.py`` has the same test for
Chromium, which is skipped where that is not installed.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlencode
from xml.etree import ElementTree

import playwright
import pytest

from harness.processes import Cluster, Node

pytestmark = pytest.mark.one_node

NODE_JS = Path(playwright.__file__).parent / "driver" / "node"
PROGRAM = Path(__file__).with_name("console_page.js")
MARKUP = """<img src=x onerror="alert('&amp;')"> <mark>"""
SCHEMA, TABLE, KEY = "console_text", "it's&lt;", "<u>k'"


@pytest.fixture(scope="module")
def node(cluster: Cluster) -> Iterator[Node]:
    """A node with two log records that have markup in every text, and in the name of a key."""
    node, table = cluster.nodes[0], f'{SCHEMA}."{TABLE}"'
    columns = """ts TIMESTAMPTZ, "a""b" TEXT INDEX USING FULLTEXT, plain TEXT, o OBJECT"""
    node.sql(f"CREATE TABLE {table} ({columns}) CLUSTERED INTO 1 SHARDS")
    rows = [[f"2026-01-01T00:00:0{second}Z", MARKUP, MARKUP, {KEY: MARKUP}] for second in range(2)]
    node.sql(f"INSERT INTO {table} VALUES (?, ?, ?, ?)", bulk_args=rows)
    yield node
    node.sql(f"DROP TABLE {table}")


def explore(node: Node, **state: str) -> ElementTree.Element:
    """Return the page of the Explore view for the table, with its records unfolded."""
    state |= {"schema": SCHEMA, "table": TABLE, "from": "2026-01-01T00:00:00Z", "to": "2026-01-01T00:01:00Z"}
    command = [NODE_JS, PROGRAM, f"{node.url}/#explore?{urlencode(state)}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr[-3000:]
    return ElementTree.fromstring(done.stdout)


def list_texts(page: ElementTree.Element, path: str) -> list[str]:
    return ["".join(element.itertext()) for element in page.iterfind(path)]


@pytest.mark.parametrize(("column", "search"), [('a"b', "img"), ("plain", "img"), ("plain", "")])
def test_explored_names_and_text_stay_text(node: Node, column: str, search: str) -> None:
    page = explore(node, text=column, search=search)
    assert list_texts(page, ".//details/summary/span") == [MARKUP] * 2
    assert list_texts(page, ".//mark") == search.split() * 2
    fields = {
        field.findtext("dt"): field.findtext("dd/button") or field.findtext("dd")
        for field in page.iterfind(".//dl/div")
    }
    assert fields['a"b'] == fields["plain"] == fields[f"o.{KEY}"] == MARKUP
    assert f"{SCHEMA}.{TABLE}" in list_texts(page, ".//option")
