"""Tests on which nodes the sources without shards run when they meet a table that is on all nodes."""

from __future__ import annotations

import pytest

from cratepy.model.plan.relations import SystemScan, TableFunction
from cratepy.model.plan.walk import operators
from tests.costs.measuring import compile_query

HANDLER, ALL_NODES = ("n1",), ("n1", "n2", "n3")


def find_nodes(query: str) -> tuple[str, ...]:
    (nodes,) = [
        phase.nodes
        for phase in compile_query(query, nodes=3).phases
        if any(type(step) in (SystemScan, TableFunction) for step in operators(phase.relation))
    ]
    return nodes


@pytest.mark.parametrize(("table", "nodes"), [("sys.users", HANDLER), ("sys.nodes", ALL_NODES)])
def test_a_system_table_keeps_its_nodes_in_a_union(table: str, nodes: tuple[str, ...]) -> None:
    assert find_nodes(f"SELECT name FROM {table} UNION ALL SELECT b FROM ta") == nodes


@pytest.mark.parametrize(
    ("side", "nodes"),
    [
        ("SELECT n % 7 AS r FROM {} GROUP BY 1", ALL_NODES),
        ("SELECT n % 7 AS r FROM {} GROUP BY 1 LIMIT 3", HANDLER),
        ("SELECT row_number() OVER (ORDER BY n % 7) + n AS r FROM {}", HANDLER),
        ("SELECT max(random()) AS r FROM {}", HANDLER),
    ],
)
def test_a_side_of_a_join_is_computed_once_if_nodes_could_get_other_rows(side: str, nodes: tuple[str, ...]) -> None:
    rows = side.format("generate_series(1, 99) g (n)")
    assert find_nodes(f"SELECT id, r FROM ta LEFT JOIN ({rows}) d ON a > r") == nodes
