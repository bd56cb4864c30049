"""Tests that the manual's examples print what the pages show, and that its lists are complete."""

import json
import re
import shutil
import sys
from pathlib import Path

import psycopg
import pytest

from cratepy.errors import CLIENT_ERRORS, Fault, SQLParseError
from cratepy.functions.analysis.analyzers import (
    BUILTIN_ANALYZERS,
    CHAR_FILTER_NAMES,
    TOKEN_FILTER_NAMES,
    TOKENIZER_NAMES,
)
from harness.processes import Cluster
from tests.fuzz.servers import postgres_dsn
from tests.processes.examples import ROOT, check_page, text_rows
from tests.processes.readme import check_readme

PAGES = [
    "docs/start/telemetry.md",
    "docs/guides/clients.md",
    "docs/guides/http.md",
    "docs/reference/errors.md",
    "docs/guides/table-design.md",
    "docs/guides/indexes.md",
    "docs/guides/concurrent-writes.md",
    "docs/guides/transactions.md",
    "docs/guides/changing-a-schema.md",
    "docs/reference/postgresql.md",
    "docs/reference/objects.md",
    "docs/guides/objects-and-arrays.md",
    "docs/guides/full-text-search.md",
    "docs/guides/geo.md",
    "docs/guides/vectors.md",
    "docs/operations/inspecting.md",
    "docs/reference/promql.md",
]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("examples"), size=1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture(scope="module")
def postgres():
    with postgres_dsn() as dsn:
        if dsn is None:
            pytest.skip("needs Debian's postgresql")
        yield dsn


def read(page):
    return (ROOT / page).read_text()


def table_rows(page, header):
    """Return the cells, without their backticks, of all tables in the page whose header starts with ``header``."""
    tables = re.findall(rf"^\| {re.escape(header)} \|.*\n.*\n((?:\|.*\n)+)", read(page), re.MULTILINE)
    assert tables
    return [[cell.strip("`") for cell in line[2:-2].split(" | ")] for table in tables for line in table.splitlines()]


@pytest.mark.parametrize("page", PAGES)
def test_the_examples_print_what_the_page_shows(node, page, tmp_path):
    text = read(page)
    if "\ncurl " in text and not shutil.which("curl"):
        pytest.skip("needs curl")
    check_page(text, node, tmp_path)


def test_the_readme_grows_a_cluster_and_loses_a_node(tmp_path):
    if not shutil.which("curl"):
        pytest.skip("needs curl")
    check_readme(Path(sys.prefix), tmp_path)


@pytest.mark.parametrize(
    "text",
    [
        "```sql\nSELECT 1 AS a;\n```\n\n```text\na\n-\n2\n```\n",
        "```python\nprint('127.0.0.1:4200'[:3])\n```\n\n```text\n128\n```\n",
        "```sh\nfalse 127.0.0.1:4200\n```\n",
        "```sh\necho '{\"error\": 1}' # 127.0.0.1:4200\n```\n",
    ],
)
def test_a_wrong_example_is_noticed(node, text, tmp_path):
    with pytest.raises(AssertionError):
        check_page(text, node, tmp_path)


def test_the_reference_on_time_series_continues_the_examples_of_the_guide(node, tmp_path):
    check_page(read("docs/guides/time-series.md") + read("docs/reference/time-series.md"), node, tmp_path)


def test_rows_are_piped_from_postgres_as_shown(node, postgres, tmp_path):
    with psycopg.connect(postgres, autocommit=True) as connection:
        connection.execute("CREATE TABLE customers AS SELECT 1 AS id, 'Ada' AS name")
    check_page(read("docs/start/moving.md"), node, tmp_path, {"OLD": postgres})
    assert node.sql("SELECT name FROM customers WHERE id = 1")["rows"] == [["Ada"]]


@pytest.mark.parametrize(
    ("page", "header", "column"),
    [
        ("docs/reference/differences.md", "Expression | CrateDB", 2),
        ("docs/reference/objects.md", "Expression | Result", 1),
    ],
)
def test_the_listed_expressions_give_the_listed_json(node, page, header, column):
    rows = table_rows(page, header)
    answers = {row[0]: node.sql(f"SELECT {row[0]}")["rows"][0][0] for row in rows}
    assert answers == {row[0]: json.loads(row[column]) for row in rows}


@pytest.mark.parametrize(("server", "column"), [("postgres", 1), ("node", 2)])
def test_the_differences_from_postgres_are_as_listed(request, server, column):
    def answer(expression):
        try:
            return text_rows(connection.execute(f"SELECT {expression}"))[0][0] or "an empty string"
        except psycopg.DataError:
            return "an error"

    rows = table_rows("docs/reference/differences.md", "Expression | PostgreSQL")
    running = request.getfixturevalue(server)
    with psycopg.connect(running if server == "postgres" else running.dsn, autocommit=True) as connection:
        connection.execute("SET TIME ZONE 'UTC'")
        assert {row[0]: answer(row[0]) for row in rows} == {row[0]: row[column] for row in rows}


@pytest.mark.parametrize(("server", "column"), [("postgres", 1), ("node", 2)])
def test_what_stays_different_from_postgres_is_as_listed(request, server, column):
    running, warnings, wrong = request.getfixturevalue(server), [], []
    with psycopg.connect(running if server == "postgres" else running.dsn, autocommit=True) as connection:
        connection.execute("SET TIME ZONE 'Asia/Tokyo'" + "; SET compatibility = postgres" * (server == "node"))
        connection.add_notice_handler(warnings.append)
        for row in table_rows("docs/reference/compatibility.md", "Expression | PostgreSQL"):
            warnings.clear()
            try:
                answer = text_rows(connection.execute(f"SELECT {row[0]}"))[0][0]
            except psycopg.DatabaseError:
                answer = "an error"
            if (answer, bool(warnings)) != (row[column], server == "node" and row[3] == "yes"):
                wrong.append((row[0], answer, len(warnings)))
    assert not wrong, "\n".join(map(str, wrong))


def test_the_writes_that_differ_from_cratedb_are_as_listed(node):
    for statements, value, _, listed, _ in table_rows("docs/reference/differences.md", "Statements | Value"):
        node.sql("CREATE TABLE t (id integer PRIMARY KEY, xs integer[], o object) CLUSTERED INTO 1 SHARDS")
        for statement in ("INSERT INTO t VALUES (1, NULL, {k = 'a'})", *statements.split("; ")):
            node.sql(statement)
        assert node.sql(f"SELECT {value} FROM t WHERE id = 1")["rows"] == [[json.loads(listed)]], statements
        node.sql("DROP TABLE t")


def test_every_error_code_is_listed_once_with_each_of_its_sqlstates():
    listed = [(int(code), sqlstate) for code, sqlstate, _ in table_rows("docs/reference/errors.md", "Code | SQLSTATE")]
    errors = [*CLIENT_ERRORS.values(), *(SQLParseError("", fault=fault) for fault in Fault)]
    assert sorted(listed) == sorted({(error.code, error.sqlstate) for error in errors})


@pytest.mark.parametrize(
    ("header", "names"),
    [
        ("Analyzer", BUILTIN_ANALYZERS),
        ("Tokenizer", TOKENIZER_NAMES),
        ("Token filter", TOKEN_FILTER_NAMES),
        ("Character filter", set(CHAR_FILTER_NAMES) - {"htmlStrip"}),
    ],
)
def test_every_analyzer_and_component_is_listed(header, names):
    cells = [re.sub(r"\(.*?\)", "", row[0]) for row in table_rows("docs/reference/search.md", header)]
    assert set(re.findall(r"\w+", " ".join(cells))) == set(names)


def test_the_index_links_to_every_page_of_the_manual():
    docs = ROOT / "docs"
    pages = {str(page.relative_to(docs)) for page in docs.rglob("*.md")} - {"README.md"}
    linked = set(re.findall(r"\]\(([\w./-]+)\)", read("docs/README.md")))
    assert {page for page in pages - linked if not page.startswith(("architecture/", "decisions/"))} == set()
