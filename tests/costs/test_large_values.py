"""A large value cannot hold the event loop, wherever a statement computes with it.

Each place of an expression is combined with each way to get a large value. The steps on the event loop are counted.
"""

from __future__ import annotations

import itertools
import random

import pytest

from cratepy.errors import CrateError
from cratepy.runtime.abandonment import Abandoned, abandoned_if
from cratepy.types.casts import convert
from cratepy.types.data_types import INTEGER, INTERVAL, TEXT, array_of
from tests import effort
from tests.costs.contention import connect, count_work, run_cluster
from tests.simulation.nodes.protocol_clients import HttpClient, Refused

_WORDS = 20_000
#: Reading the words takes seven steps each. This leaves room for compiling, and for attempts that use up their budget.
_LOOP_STEPS_MAX = 6 * _WORDS

#: Expressions that are slow to compute and have the value 1, with their parameters.
SLOW = {
    "parameter": ("(similarity($1, 'ab') * 1)::int", ["ab " * _WORDS]),
    "cast": ("(extract(day FROM $1::text::interval) * 0 + 1)::int", ["1 day " * _WORDS]),
    "typed parameter": ("(extract(day FROM $1::interval) * 0 + 1)::int", ["1 day " * _WORDS]),
    "literal": (f"similarity('{'ab ' * _WORDS}', 'ab')::int", []),
    "enlarged": ("similarity(repeat('ab ', $1::int), 'ab')::int", [str(_WORDS)]),
    "many calls": ("(" + " * ".join(f"similarity($1, 'ab{' ' * n}')" for n in range(20)) + ")::int", ["ab " * 2_000]),
    "subquery": ("similarity((SELECT max(body) FROM long_texts), 'ab')::int", []),
    "failure": ("(similarity($1, 'ab')::int / 0)", ["ab " * _WORDS]),
}
PLACES = (
    "SELECT {}",
    "SELECT 1 WHERE {} = 1",
    "VALUES ({})",
    "SELECT * FROM generate_series(1, {})",
    "SELECT * FROM unnest([{}])",
    "SELECT n FROM t WHERE id = {}",
    "SELECT n FROM t WHERE id IN (2, {})",
    "SELECT n FROM t WHERE id = CASE WHEN now() > 0 THEN {} END",
    "SELECT n + {} FROM t WHERE id = 1",
    "SELECT n FROM t WHERE n < {}",
    "SELECT n FROM t ORDER BY id LIMIT {}",
    "SELECT sum(n + {}) FROM t",
    "SELECT * FROM parts WHERE p = {}",
    "SELECT id FROM u WHERE name = ({})::text",
    "SELECT name FROM sys.cluster WHERE name = ({})::text",
    "SELECT pg_sleep({} * 0)",
    "INSERT INTO t VALUES ({}, 0) ON CONFLICT (id) DO NOTHING",
    "INSERT INTO t VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET n = {}",
    "INSERT INTO parts VALUES (1, {}), (2, 2)",
    "UPDATE t SET n = {} WHERE id = 1",
    "UPDATE t SET n = 0 WHERE id = {}",
    "UPDATE t SET n = {} WHERE n >= 0",
    "DELETE FROM t WHERE id = 5 + {}",
    "DELETE FROM parts WHERE p = 5 + {}",
    "EXPLAIN ANALYZE SELECT n FROM t WHERE id = {}",
)


PLACES_WITHOUT_SUBQUERIES = (
    "UPDATE t SET n = 0 WHERE id = 1 RETURNING {}",
    "SET a.b = {}",
    "EXECUTE prepared({})",
    "ALTER USER north SET (password = ({})::text)",
)
_SETUP = (
    "SET transactions = off",
    "CREATE USER north",
    "CREATE TABLE parts (n INT, p INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (p)",
    "CREATE TABLE long_texts (body TEXT) CLUSTERED INTO 1 SHARDS",
    "INSERT INTO parts VALUES (1, 1), (2, 2)",
    f"INSERT INTO long_texts VALUES (repeat('ab ', {_WORDS}))",
)
ROUTES = ("postgres", "transaction", "batch", "http")


async def _send(world, client, route, statement, parameters):
    if route == "http" and not statement.startswith("EXECUTE"):
        await HttpClient(world.living[0], "crate").sql(statement, args=parameters)
    else:
        await client.execute(statement, [parameters] * (2 if route == "batch" else 1))


@pytest.mark.parametrize("name", SLOW)
def test_a_large_value_leaves_the_event_loop(name):
    found, (expression, parameters) = [], SLOW[name]
    places = PLACES if name == "subquery" else PLACES + PLACES_WITHOUT_SUBQUERIES
    chance = random.Random(effort.seed(name))
    some = places if name == "parameter" else chance.sample(places, 8)
    cases = effort.choose(
        short=[(chance.choice(ROUTES), place) for place in some], long=list(itertools.product(ROUTES, places))
    )

    async def script(world):
        clients = {route: await connect(world, 0) for route in ROUTES}
        for statement in _SETUP:
            await clients["postgres"].query(statement)
        for route, client in clients.items():
            await client.query(f"SET transactions = {route == 'transaction'}; PREPARE prepared(int) AS SELECT $1")
        for route, place in cases:
            with count_work(is_loop_only=True) as work:
                try:
                    await _send(world, clients[route], route, place.format(expression), parameters)
                except Refused as error:
                    if name != "failure" or "by zero" not in str(error):
                        found.append(f"{route}: {place} fails with {str(error)[:100]}")
            if work.steps > _LOOP_STEPS_MAX:
                found.append(f"{route}: {place} takes {work.steps} steps")

    run_cluster(script, nodes=3 if name == "enlarged" else 1)
    assert not found, "\n".join(found)


def test_slow_constants_have_the_values_and_errors_of_quick_ones():
    async def script(world):
        client = await connect(world, 0)
        for words in (1, _WORDS):
            by_key = "SELECT id FROM t WHERE id = similarity($1, 'ab')::int + $2::int"
            reply = await client.execute(by_key, [["ab " * words, "0"], ["ab " * words, "1"], ["xy " * words, "1"]])
            assert reply.rows == [["1"], ["2"], ["1"]]
            unused = "SELECT count(*) FROM t WHERE CASE WHEN n = 0 THEN 1 ELSE similarity($1, 'ab')::int / 0 END = 1"
            assert (await client.execute(unused, [["ab " * words]])).rows == [["2"]]
            with pytest.raises(Refused, match="22012"):
                await client.execute("SELECT 1 FROM t WHERE id = similarity($1, 'ab')::int / 0", [["ab " * words]])

    run_cluster(script, nodes=1)


@pytest.mark.parametrize("text", ["{1, 2}", "[1, 2]"])
def test_a_cast_to_an_array_ends_when_its_statement_is_stopped(text):
    checks = itertools.count()
    with abandoned_if(lambda: next(checks) > 0), pytest.raises(Abandoned):
        convert(text, TEXT, array_of(INTEGER))


def test_the_text_of_an_interval_is_bounded():
    with pytest.raises(CrateError, match="at most 131072 characters"):
        convert("1 day " * 30_000, TEXT, INTERVAL)


@pytest.mark.parametrize(
    ("statement", "rows"),
    [("SELECT n FROM parts WHERE p = ANY($1::int[])", [["2"]]), ("UPDATE lists SET items = $1 WHERE id = 1", [])],
)
def test_a_long_array_is_not_converted_on_the_event_loop(statement, rows):
    elements = 70_000

    async def script(world):
        client = await connect(world, 0)
        for text in (
            *_SETUP,
            "CREATE TABLE lists (id INT PRIMARY KEY, items INT[])",
            "INSERT INTO lists (id) VALUES (1)",
        ):
            await client.query(text)
        with count_work(is_loop_only=True) as work:
            reply = await client.execute(statement, [["{" + ",".join(map(str, range(2, elements))) + "}"]])
        assert reply.rows == rows
        assert work.steps < elements

    run_cluster(script, nodes=1)
