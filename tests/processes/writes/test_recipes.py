"""Runs the recipes of the guide on concurrent writes with several real clients at once."""

from __future__ import annotations

import random
import re
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tests.processes.examples import ROOT

WORKERS, ITEMS = 6, 48


@pytest.fixture
def read_recipe(cluster):
    """Return a function that creates the table of a recipe, and returns the recipe's statement."""
    page, tables = (ROOT / "docs/guides/concurrent-writes.md").read_text(), []

    def read(heading: str) -> str:
        setup, statement, *_ = re.findall(r"```sql\n(.*?);", page.partition(f"## {heading}\n")[2], re.DOTALL)
        cluster.nodes[0].sql(setup)
        tables.append(setup.split()[2])
        return statement

    yield read
    for table in tables:
        cluster.nodes[0].sql(f"DROP TABLE {table}")


def connect(node):
    return psycopg.connect(f"host=127.0.0.1 port={node.psql_port} user=crate dbname=doc", autocommit=True)


def run_at_once(cluster, statements: list[str]) -> list[int]:
    """Divide statements among the workers, of which half use HTTP, and return the values that they got back."""

    def work(number: int) -> list[int]:
        node, share = cluster.nodes[number % len(cluster.nodes)], statements[number::WORKERS]
        if number % 2:
            return [row[0] for text in share for row in node.sql(text)["rows"] if row]
        with connect(node) as client:
            return [row[0] for cursor in map(client.execute, share) if cursor.description for row in cursor]

    with ThreadPoolExecutor(WORKERS) as pool:
        return [value for values in pool.map(work, range(WORKERS)) for value in values]


def test_each_task_of_the_queue_is_claimed_once(cluster, read_recipe) -> None:
    claim = read_recipe("A queue")
    cluster.nodes[0].sql("INSERT INTO tasks (id) SELECT generate_series(1, 12)")
    claimed = []
    while len(claimed) <= 12 and (more := run_at_once(cluster, [claim] * 2 * WORKERS)):
        claimed += more
    assert sorted(claimed) == list(range(1, 13))


def test_the_counter_gives_each_client_another_number(cluster, read_recipe) -> None:
    assert sorted(run_at_once(cluster, [read_recipe("A counter")] * ITEMS)) == list(range(1, ITEMS + 1))


def test_the_newest_revision_of_the_stream_wins(cluster, read_recipe) -> None:
    upsert = read_recipe("An upsert stream")
    revisions = random.Random(1).sample(range(1, ITEMS + 1), ITEMS)
    run_at_once(cluster, [upsert.replace("7, 'on'", f"{number}, 's{number}'") for number in revisions])
    stored = cluster.nodes[0].sql("SELECT revision, state FROM device_states WHERE device = 'pump'")
    assert stored["rows"] == [[ITEMS, f"s{ITEMS}"]]


def test_each_parameter_of_a_batch_of_upserts_reaches_its_column(cluster, read_recipe) -> None:
    read_recipe("An upsert stream")
    upsert = "INSERT INTO device_states VALUES (?, 0, '') ON CONFLICT (device) DO UPDATE SET revision = ?, state = ?"
    for _ in range(2):
        cluster.nodes[0].sql(upsert, bulk_args=[["a", 1, "on"], ["b", 2, "off"]])
    stored = cluster.nodes[0].sql("SELECT * FROM device_states WHERE device IN ('a', 'b') ORDER BY 1")
    assert stored["rows"] == [["a", 1, "on"], ["b", 2, "off"]]


def test_an_export_has_the_rows_that_another_client_has_just_written(cluster, read_recipe, tmp_path) -> None:
    read_recipe("A counter")
    writer, reader = cluster.nodes[0], cluster.nodes[-1]
    writer.sql("ALTER TABLE page_views SET (refresh_interval = 600000)")
    writer.sql("INSERT INTO page_views VALUES ('a', 1)")
    with connect(reader) as client, client.cursor().copy("COPY page_views TO STDOUT") as copy:
        assert list(copy.rows()) == [("a", "1")]
    writer.sql("INSERT INTO page_views VALUES ('b', 1)")
    assert reader.sql(f"COPY page_views TO DIRECTORY '{tmp_path}'")["rowcount"] == 2
