"""Tests that whatever rows a table accepts can be written as segments and merged, around any change of its columns."""

import json
import random

import pytest

from harness.processes import Cluster, SqlError
from tests import effort

pytestmark = pytest.mark.processes

NUMBERS = [0, 1, -1, 2**31, 2**53 + 1, 2**63 - 1, -(2**63), 2**63, 10**30, 1.5, -0.0, 1e308, -1e308, 5e-324, 3.5e38]
TEXTS = ["", "a", "\0", "\U0010ffff" * 70, "NaN", "-Infinity", "1e400", "7", "9999-12-31", "::1", '"}\n', "é" * 40_000]
OTHERS = [None, True, [], [None], [1], [2**60], [1.5], [[1]], [[]], ["a"], [1, "a"], {}, {"": 1}, [{}], [{"k": 1.5}]]
VALUES = [*NUMBERS, *TEXTS, *OTHERS]
TYPES = [
    *("byte", "smallint", "int", "bigint", "real", "double precision", "numeric(4, 2)", "numeric(38, 0)", "boolean"),
    *("numeric(38, 37)", "text", "varchar(2)", "char(3)", "date", "timestamptz", "timestamp(6)", "interval", "ip"),
    *("text INDEX USING FULLTEXT", "geo_point", "float_vector(1)", "array(real)", "array(date)", "array(object)"),
    *("array(timestamp(6))", "object(ignored)"),
]
COLUMNS = ["x", "y", "o['k']", "o['l']", "o['m']['k']"]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("odd"), 1) as cluster:
        yield cluster.nodes[0]


def choose_insert(chance, column, values):
    """Return an INSERT of odd values into a column or key, with one row or with enough for objects to be split."""
    name, *keys = column.replace("']", "").split("['")
    cells = [chance.choice(values) for _ in range(chance.choice([1, 1, 3]))]
    for key in reversed(keys):
        cells = [{key: cell} for cell in cells]
    if chance.random() < 0.2:
        cells = [{**cell, "n": n} if keys else cell for n in range(150) for cell in cells if len(json.dumps(cell)) < 99]
    statement = f"INSERT INTO t ({name}) VALUES (?)"
    return (statement, {"args": cells}) if len(cells) == 1 else (statement, {"bulk_args": [[cell] for cell in cells]})


def choose_change(chance, column):
    other = column.replace("x", "y").replace("'k'", "'l'")
    return chance.choice(
        [
            f"ALTER TABLE t DROP COLUMN {column}",
            f"ALTER TABLE t DROP COLUMN {column}",
            f"ALTER TABLE t DROP COLUMN {column.partition('[')[0]}",
            f"ALTER TABLE t ADD COLUMN {column} {chance.choice(TYPES)}",
            f"ALTER TABLE t ADD COLUMN {column} {chance.choice(TYPES)} DEFAULT '1'",
            f"ALTER TABLE t RENAME COLUMN {column} TO {other}",
            "ALTER TABLE t SET (sort_key = '" + column.replace("'", "''") + "')",
            "ALTER TABLE t RESET (sort_key)",
            f"UPDATE t SET {column} = {chance.choice(['1', '1.5', 'NULL'])}",
        ]
    )


@pytest.mark.parametrize("seed", effort.seeds(short=3, long=300))
def test_accepted_rows_can_be_flushed_and_merged(node, seed):
    chance = random.Random(seed)
    column, kind = chance.choice(COLUMNS), chance.choice(TYPES)
    declared = chance.choice(["", "", f", x {kind}", f", o object AS (k {kind.partition(' INDEX')[0]})"])
    column = {"": column, "x": "x", "o": "o['k']"}[declared[2:3]]
    values = chance.choice([VALUES, NUMBERS, [None, 1, 2, 1.5], [None, [], [1], [1.5]]])
    codec = chance.choice(["default", "best_compression"])
    node.sql("DROP TABLE IF EXISTS t")
    node.sql(
        f"""CREATE TABLE t (id int{declared}) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic',
        "mapping.keep_conflicts" = {chance.random() < 0.5}, codec = '{codec}')"""
    )
    script = []
    for _ in range(25):
        statement, fields = choose_insert(chance, column, values)
        if (luck := chance.random()) < 0.2:
            statement, fields = choose_change(chance, column), {}
        elif luck < 0.35:
            statement, fields = chance.choice(["REFRESH TABLE t", "OPTIMIZE TABLE t"]), {}
        script.append(f"{statement} {fields!s:.120}")
        try:
            node.sql(statement, **fields)
        except SqlError as error:
            script[-1] += " -- refused"
            assert error.status < 500, "\n".join([declared, *script, error.message])
    try:
        node.sql("REFRESH TABLE t")
        before = node.sql("SELECT _id, * FROM t ORDER BY _id")["rows"]
        node.sql("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
        assert node.sql("SELECT _id, * FROM t ORDER BY _id")["rows"] == before, "\n".join([declared, *script])
        assert node.sql("SELECT description FROM sys.checks WHERE id = 119")["rows"] == []
    except SqlError as error:
        pytest.fail("\n".join([declared, *script, error.message]))


@pytest.mark.parametrize("value", [[1], ["a", "b", "c"], [2**40, 0, 0]])
def test_an_array_is_refused_for_a_key_of_intervals(node, value):
    node.sql("CREATE TABLE IF NOT EXISTS spans (o object AS (k interval)) CLUSTERED INTO 1 SHARDS")
    with pytest.raises(SqlError, match="to type `interval`"):
        node.sql("INSERT INTO spans VALUES (?)", [{"k": value}])


def test_many_fractions_are_refused_for_an_inferred_array(node):
    node.sql("CREATE TABLE lists (id int) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')")
    node.sql("INSERT INTO lists (x) VALUES ([1])")
    results = node.sql("INSERT INTO lists (x) VALUES (?)", bulk_args=[[1.5]] * 150)["results"]
    assert {one["error"]["code"] for one in results} == {4000}
