"""Checks that the generic form of a query means what the query does, and is valid only if the query is."""

from __future__ import annotations

import random
from collections.abc import Callable

import msgspec
import pytest
import trio

from cratepy.errors import CrateError
from cratepy.functions.promql.durations import compute_duration
from cratepy.model.plan.promql import Node, bind_execution
from cratepy.sql.promql.generic_queries import generalize_query
from cratepy.sql.promql.parser import parse_query
from cratepy.sql.promql.sources import find_schemas_for_any_name
from cratepy.sql.promql.tokens import split_tokens
from cratepy.telemetry.ingest.tables import session_catalog
from tests import effort
from tests.privileges.node import start_node
from tests.promql.queries import Generator
from tests.promql.samples import Dataset

_INSERTED = ("a_b", ":a", "group_left", "count_values", "$1", "__name__", '"a_b"', '"a.+"', '".*"', '"("', '""', "=~")


def _describe(parse: Callable[[str], Node], text: str) -> bytes | str:
    """Return the tree without the difference between ``=`` and ``=~``, or the message of the error."""
    try:
        return msgspec.json.encode(parse(text)).replace(b'"operator":"=~"', b'"operator":"="')
    except CrateError as error:
        return error.message


def _bind_values(tree: Node, values: tuple[str, ...]) -> Node:
    return bind_execution(tree, values, lambda formula, is_length: compute_duration(formula, 1000, 5000, is_length))


def _bind(text: str) -> Node:
    query = generalize_query(text)
    bound = _bind_values(query.tree, query.values + query.metrics)
    named = _bind_values(parse_query(query.text_with_names, len(query.values)), query.values)
    assert msgspec.json.encode(named) == msgspec.json.encode(bound)
    return bound


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=20))
def test_a_query_and_its_generic_form_have_the_same_tree_or_error(seed: int) -> None:
    chance, generator = random.Random(seed), Generator(Dataset("s_", False, []), seed)
    generic = 0
    for _ in range(150):
        text = generator.request().form["query"]
        generic += bool(generalize_query(text).metrics)
        tokens = [token for _, token in split_tokens(text)]
        at = chance.randrange(len(tokens))
        tokens[at : at + chance.randrange(2)] = [chance.choice(_INSERTED)]
        for one in (text, " ".join(tokens)):
            assert _describe(_bind, one) == _describe(parse_query, one), one
    assert generic > 100


@pytest.mark.parametrize(
    ("query", "text", "values"),
    [
        ('sum by (a_b) (x_y{c="d", e!~"f.+"})', "sum by ( a_b ) ( $3 { c = $1 , e !~ $2 } )", ("d", "f.+", "x_y")),
        (r'up{a=~"10\\.0"}', "up { a = $1 }", ("10.0",)),
        ('absent(up{a=~"b"})', 'absent ( up { a =~ "b" } )', ()),
        ('up{a=~"b|c", d=~".*", e=""}', 'up { a =~ "b|c" , d =~ ".*" , e = "" }', ()),
        ("a:b * on (c_d) group_left e_f", "$1 * on ( c_d ) group_left $2", ("a:b", "e_f")),
    ],
)
def test_only_what_shapes_the_plan_stays_in_the_text(query: str, text: str, values: tuple[str, ...]) -> None:
    found = generalize_query(query)
    assert (found.text, found.values + found.metrics) == (text, values)


def test_a_name_is_a_parameter_only_while_it_does_not_choose_the_tables() -> None:
    samples = "(time timestamptz, metric text, labels object, series_id bigint, value double)"
    measurement = "(time timestamptz, tags object, series_id bigint, used double)"

    async def run() -> None:
        async with start_node([f"CREATE TABLE prometheus.samples {samples}"]) as node:

            def find(metric: str, *schemas: str) -> list[str]:
                return list(find_schemas_for_any_name(session_catalog(node.open_session("crate")), schemas, [metric]))

            assert find("mem_used") == ["prometheus"]
            await node.run(f"CREATE TABLE telegraf.mem {measurement}")
            assert find("mem_used") == find("mem_free", "telegraf") == []
            assert find("mem_free") == find("mem_used", "prometheus") == ["prometheus"]
            points = "(time timestamptz, metric text, kind text)"
            await node.run(f"CREATE TABLE prometheus.metrics {points}")
            assert find("mem_free") == []
            await node.run("DROP TABLE prometheus.metrics")
            await node.run(f"CREATE TABLE otel.metrics {points}")
            assert find("mem_free") == ["otel", "prometheus"]
            # With a writer of its own, that table yields the metrics that Prometheus has.
            await node.run("CREATE USER collector")
            await node.run("GRANT DML ON SCHEMA otel TO collector")
            assert find("mem_free") == []

    trio.run(run)
