"""Moves random tables by both commands, with interruptions and with planted losses.

The comparison shares nothing with the commands: a driver reads both databases over PostgreSQL's protocol.
"""

import json
from collections import Counter
from decimal import Decimal
from functools import partial
from random import Random

import psycopg
import pytest
from psycopg.types.json import set_json_loads

from cratepy.server.cli.commands.client import NodeClient
from tests import effort
from tests.imports.generated_tables import ROWS, generate_table


class Move:
    """A source with the schema ``drawn``, the cluster, and the command between them."""

    def __init__(self, source, target, command, *, is_cratedb):
        self.source, self.target, self.is_cratedb = source, target, is_cratedb
        self.run = partial(command, "--schema=drawn", "--batch-rows=15")
        for session in (source, target):
            session.execute("DROP SCHEMA IF EXISTS drawn CASCADE")
            set_json_loads(partial(json.loads, parse_float=Decimal), session)
        source.execute("CREATE SCHEMA drawn")

    def fill(self, random, name, *, has_key):
        for statement in generate_table(random, f"drawn.{name}", is_cratedb=self.is_cratedb, has_key=has_key):
            self.source.execute(statement)

    def assert_equal(self, name):
        expected, found = (
            Counter(
                json.dumps(row, sort_keys=True, default=str) for row in session.execute(f"SELECT * FROM drawn.{name}")
            )
            for session in (self.source, self.target)
        )
        assert expected.total() == ROWS
        assert found == expected

    def list_tables(self):
        return {name for (name,) in self.target.execute("SHOW TABLES IN drawn")}


@pytest.fixture(params=["cratedb", "postgres"])
def move(request, connect):
    fixture = request.getfixturevalue
    if request.param == "postgres":
        target = connect(options="-c compatibility=postgres")
        yield Move(fixture("postgres_database"), target, fixture("import_postgres"), is_cratedb=False)
        return
    node = fixture("source_node")
    with psycopg.connect(node.dsn, autocommit=True) as source:
        yield Move(source, connect(), partial(fixture("import_cratedb"), node.http_port), is_cratedb=True)


def _after_inserts(monkeypatch, action):
    """Call ``action`` with the table's name after each INSERT of the command. Return the list of their row counts."""
    request, counts = NodeClient.request, []

    def request_and_act(client, path, body=None, **options):
        reply = request(client, path, body, **options)
        words = json.loads(body)["stmt"].split()
        if words[0] == "INSERT":
            counts.append(len(reply["results"]) if "results" in reply else reply["rowcount"])
            action(words[2])
        return reply

    monkeypatch.setattr(NodeClient, "request", request_and_act)
    return counts


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=12))
def test_random_tables_arrive_with_every_value_although_the_import_is_interrupted(move, monkeypatch, capsys, seed):
    random = Random(seed)
    names = ["orders", "orders_archive", "t"]
    for number, name in enumerate(names):
        move.fill(random, name, has_key=number != 1)
    move.source.execute(f"CREATE VIEW drawn.shown AS SELECT * FROM drawn.{Random(seed).choice(names)}")
    stops = {random.randint(1, 2), 4, random.randint(5, 7)}

    def interrupt(table):
        if len(counts) in stops:
            if len(counts) == max(stops):  # Only some shards have taken their rows.
                move.target.execute(f"DELETE FROM {table} WHERE id % 7 = 0")
            raise KeyboardInterrupt

    counts = _after_inserts(monkeypatch, interrupt)
    assert [move.run() for _ in range(4)] == [130, 130, 130, 0]
    output = capsys.readouterr().out
    assert " of drawn." not in output  # No type, default or expression was given up.
    assert "view drawn." not in output  # No value makes equal views look different.
    assert sum(counts) <= (len(names) + 1) * ROWS
    assert move.list_tables() - {"shown"} == set(names)
    for name in (*names, "shown"):
        move.assert_equal(name)


@pytest.mark.parametrize(
    ("loss", "message"),
    [
        ("DELETE FROM {} WHERE id = 1", "39 rows stand for 40"),
        ("UPDATE {} SET amount = 0.30000000000000004 WHERE id = 1", "the values of amount differ"),
        ("UPDATE {} SET note = '' WHERE id = 1", "the values of note differ"),
    ],
)
def test_a_planted_loss_fails_the_command_and_the_next_run_repairs_it(move, monkeypatch, capsys, loss, message):
    move.source.execute("CREATE TABLE drawn.t (id int PRIMARY KEY, amount double precision, note text)")
    move.source.execute(f"INSERT INTO drawn.t SELECT n, 0.3, NULL FROM generate_series(1, {ROWS}) AS numbers (n)")
    # The loss is in the first batch, which has been compared by then.
    counts = _after_inserts(monkeypatch, lambda table: len(counts) == 3 and move.target.execute(loss.format(table)))
    assert move.run() == 1
    assert message in capsys.readouterr().out
    assert "t" not in move.list_tables()
    assert move.run() == 0
    move.assert_equal("t")


def test_a_write_to_the_source_fails_the_table_and_costs_it_no_expression(move, monkeypatch, capsys):
    move.source.execute("CREATE TABLE drawn.t (id int PRIMARY KEY, n int, m int GENERATED ALWAYS AS (n * 2) STORED)")
    move.source.execute(f"INSERT INTO drawn.t (id, n) SELECT n, n FROM generate_series(1, {ROWS}) AS numbers (n)")
    update = "UPDATE drawn.t SET n = 0 WHERE id = 1"
    counts = _after_inserts(monkeypatch, lambda _: len(counts) == 2 and move.source.execute(update))
    assert [move.run(), move.run()] == [1, 0]
    assert "expression of" not in capsys.readouterr().out
    move.assert_equal("t")
