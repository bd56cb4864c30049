"""Tests that a value means the same on every write path: alone, with other rows, in bulk, or through a query, update or
upsert.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any, Final

import pytest

from harness.processes import Cluster, Node, SqlError

TYPES: Final = [
    "BYTE", "INTEGER", "BIGINT", "REAL", "DOUBLE PRECISION", "NUMERIC(6, 2)", "BOOLEAN", "TEXT", "VARCHAR(3)",
    "CHAR(3)", "BIT(3)", "IP", "TIMESTAMP WITH TIME ZONE", "TIMESTAMP WITHOUT TIME ZONE", "GEO_POINT",
    "FLOAT_VECTOR(2)", "ARRAY(INTEGER)", "ARRAY(VARCHAR(3))", "OBJECT(DYNAMIC) AS (a INTEGER)", "OBJECT(IGNORED)",
]  # fmt: skip
VALUES: Final[list[Any]] = [
    True, 0, -129, 2**31, 2**63, 1e39, 7.005, -0.0, "", "abc  ", "abcd", " 5 ", "1.5", "101", "::ffff:1.2.3.4",
    "2020-01-01T10:00:00+02:00", [], [None], [1, 2], [1.5, None], ["a", "bcde"], {"a": "7", "b": 2**63}, {"a": "x"},
]  # fmt: skip
#: For each write path, the statement that writes the value ``?`` to the row ``id``. ``other`` is another row. Rows that
#: must exist are inserted first.
WRITE_PATHS: Final = {
    "alone": "INSERT INTO {table} (id, v) VALUES ({id}, ?)",
    "among others": "INSERT INTO {table} (id, v) VALUES ({id}, ?), ({other}, NULL)",
    "with RETURNING": "INSERT INTO {table} (id, v) VALUES ({id}, ?) RETURNING id",
    "by a query": "INSERT INTO {table} (id, v) SELECT {id}, ?",
    "by an update": "UPDATE {table} SET v = ? WHERE id = {id}",
    "by an upsert": "INSERT INTO {table} (id, v) VALUES ({id}, ?) ON CONFLICT (id) DO UPDATE SET v = excluded.v",
}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Cluster(tmp_path_factory.mktemp("ways"), size=1) as running:
        yield running.nodes[0]


def _is_rejected(node: Node, statement: str, value: Any, *, in_bulk: bool) -> bool:
    """Return True if the value is rejected.

    Any error but an internal one counts, because each statement has its own message.
    """
    try:
        if not in_bulk:
            node.sql(statement, [value])
            return False
        (item,) = node.sql(statement, bulk_args=[[value]])["results"]
        return bool(item["rowcount"] < 0)
    except SqlError as error:
        assert error.code != 5000, (statement, value, error.message)
        return True


@pytest.mark.parametrize("data_type", TYPES)
@pytest.mark.sampled(2)
def test_a_value_means_the_same_on_every_write_path(node: Node, data_type: str) -> None:
    table = f"t{TYPES.index(data_type)}"
    node.sql(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, v {data_type}) CLUSTERED INTO 1 SHARDS")
    cases = [(way, in_bulk) for way in WRITE_PATHS for in_bulk in (False, True) if not (in_bulk and "RETURNING" in way)]
    ids = {key: 2 * number for number, key in enumerate(itertools.product(range(len(VALUES)), cases))}
    present = [row for (_, (way, _)), row in ids.items() if way in ("by an update", "by an upsert")]
    node.sql(f"INSERT INTO {table} (id) VALUES {', '.join(f'({row})' for row in present)}")
    refused = set()
    for (number, (way, in_bulk)), row in ids.items():
        statement = WRITE_PATHS[way].format(table=table, id=row, other=row + 1)
        if _is_rejected(node, statement, VALUES[number], in_bulk=in_bulk):
            refused.add(row)
    node.sql(f"REFRESH TABLE {table}")
    stored = dict(node.sql(f"SELECT id, v FROM {table}")["rows"])
    assert refused != set(ids.values())
    for number, value in enumerate(VALUES):
        rows = {case: ids[number, case] for case in cases}
        found = {case: "refused" if row in refused else repr(stored[row]) for case, row in rows.items()}
        assert len(set(found.values())) == 1, (value, found)
