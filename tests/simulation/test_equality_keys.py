"""Tests that, for every type, values which compare equal also group, join and intersect together.

Each type has a pool of values in classes, which are those of PostgreSQL where it has the type. The rows are drawn from
the pool by chance, and each construct must find the pairs of rows that ``=`` finds, in Python and in the engine.
"""

import random
from typing import Final

import pytest

from cratepy.model.settings.access_paths import AccessPath
from cratepy.types.data_types import TypeKind
from tests.simulation.nodes.scripts import fetch, run_script

_DAYS = [
    ["1 day", "24 hours", "1 mon -29 days", "2 days -24:00"],
    ["1 mon", "30 days", "720 hours"],
    ["1 day 0.000001"],
]
_ZEROS = [["0", "-0"], ["NaN", "-NaN"], ["Infinity"], ["1.5", "1.50"]]
_UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
#: For each kind, its types with their classes of equal values.
POOLS: Final = {
    TypeKind.BOOLEAN: {"boolean": [["t", "yes"], ["f"]]},
    TypeKind.BYTE: {"byte": [["1", "01"], ["2"]]},
    TypeKind.SMALLINT: {"smallint": [["0", "-0"], ["2"]]},
    TypeKind.INTEGER: {"integer": [["1", "+1"], ["2"]]},
    TypeKind.BIGINT: {"bigint": [["9007199254740993"], ["9007199254740992"]]},
    TypeKind.REAL: {"real": _ZEROS},
    TypeKind.DOUBLE: {"double precision": _ZEROS},
    TypeKind.NUMERIC: {
        name: [["1", "1.0", "1.00"], ["0", "-0.0"], ["10", "1e1"]] for name in ("numeric", "numeric(6, 2)")
    },
    TypeKind.TEXT: {"text": [["a"], ["a "], ["A"], [""]]},
    TypeKind.CHARACTER: {"char(3)": [["a", "a ", "a  "], [" a"], ["", " "]]},
    TypeKind.IP: {"ip": [["::1", "0:0:0:0:0:0:0:1"], ["10.0.0.1"]]},
    TypeKind.UUID: {"uuid": [[_UUID, _UUID.upper()], [_UUID.replace("a", "b")]]},
    TypeKind.BYTEA: {"bytea": [["\\x61", "a"], ["b"]]},
    TypeKind.BIT: {"bit(2)": [["01"], ["10"]]},
    TypeKind.DATE: {"date": [["2024-01-07", "Jan 7 2024"], ["2024-01-08"]]},
    TypeKind.TIMESTAMP: {"timestamp": [["2024-01-07", "2024-01-07 00:00+02"], ["2024-01-07 00:00:00.000001"]]},
    TypeKind.TIMESTAMPTZ: {"timestamptz": [["2024-01-07 01:00+01", "2024-01-07 00:00Z"], ["2024-01-07 01:00Z"]]},
    TypeKind.TIME: {"time": [["13:00", "1:00 PM"], ["01:00"]]},
    TypeKind.TIMETZ: {"timetz": [["10:00+01", "10:00:00+01:00"], ["09:00+00"], ["09:30+00"], ["02:00-09"]]},
    TypeKind.INTERVAL: {
        "interval": [*_DAYS, ["-1 day", "-24 hours"], ["178956970 years 31 days", "178956970 years 1 mon 24:00"]]
    },
    TypeKind.JSON: {"json": [['{"a": 1}'], ["[1]"]]},
    TypeKind.JSONB: {
        "jsonb": [
            ['{"a": 1, "b": [0.5]}', '{"b":[0.50],"a":1.0}'],
            ["100", "1e2", "100.0"],
            ["0", "-0.0"],
            ['"1.0"'],
            ['"1"'],
            ["true"],
            ["1"],
        ]
    },
    TypeKind.OBJECT: {"object": [['{"a": 1, "b": 0.0}', '{"b": -0.0, "a": 1.0}'], ['{"a": 1}']]},
    TypeKind.GEO_POINT: {"geo_point": [["POINT (0 1)", "POINT (-0.0 1.0)"], ["POINT (1 0)"]]},
    TypeKind.GEO_SHAPE: {"geo_shape": [["POINT (0 1)", "POINT (-0.0 1.0)"], ["POINT (1 0)"]]},
    TypeKind.FLOAT_VECTOR: {"float_vector(2)": [["[0, 1]", "[-0.0, 1.0]"], ["[1, 0]"]]},
    TypeKind.TSVECTOR: {"tsvector": [["a:1 b:2", "b:2 a:1"], ["a:2 b:1"]]},
    TypeKind.TSQUERY: {"tsquery": [["a & b", "(a&b)"], ["a | b"]]},
    TypeKind.REGCONFIG: {"regconfig": [["english", "pg_catalog.english"], ["simple"]]},
    TypeKind.ENUM: {"mood": [["sad"], ["happy"]]},
    TypeKind.RANGE: {
        "int4range": [["[1,3)", "(0,2]"], ["empty", "[1,1)"]],
        "numrange": [["[1,2)", "[1.0,2.00)"], ["[1,2]"]],
    },
    TypeKind.COMPOSITE: {"wait": [["(1 mon,0,1)", "(30 days,-0,1.0)"], ["(1 mon,,1)", "(720:00,,1)"], ["(1 day,0,1)"]]},
    TypeKind.ARRAY: {
        "interval[]": [[f'{{"{text}",NULL}}' for text in texts] for texts in _DAYS],
        "double precision[]": [[f"{{{text}}}" for text in texts] for texts in _ZEROS],
        "numeric[]": [["{1,NULL}", "{1.0,NULL}"], ["{1}"], ["{}"]],
        "jsonb[]": [["{1}", "{1.0}"], ["{2}"]],
        "char(2)[]": [["{a}", '{"a "}'], ["{b}"]],
    },
}
#: These are the catalog's numbers, or have no values that a statement can write.
_WITHOUT_POOL: Final = {"undefined", "record", "regclass", "regproc", "regtype", "oidvector"}
_UNORDERED: Final = ("json", "object", "geo_point", "geo_shape", "float_vector(2)")
#: The clauses that refuse some types, as they do in CrateDB.
_REFUSED: Final = {
    "SELECT DISTINCT": ("json", "geo_point", "geo_shape", "float_vector(2)"),
    "PARTITION BY": ("object", "geo_point", "geo_shape"),
}
_ONLY_ENGINE: Final = f"{AccessPath.FEW_ROWS}, {AccessPath.SMALL_BATCHES}"
#: Each query returns the pairs of ids whose values it takes for equal.
_PAIRS: Final = (
    "SELECT a.id, b.id FROM v a, v b WHERE CASE WHEN a.x = b.x THEN true END",
    "SELECT a.id, b.id FROM v a JOIN v b ON a.x = b.x",
    "SELECT a.id, b.id FROM v a JOIN v b ON a.x IS NOT DISTINCT FROM b.x",
    "SELECT a.id, b.id FROM v a, v b WHERE a.x IN (b.x, NULL)",
    "SELECT a.id, b.id FROM v a, v b WHERE nullif(a.x, b.x) IS NULL",
    "SELECT a.id, b.id FROM v a, v b WHERE (a.x, b.id) IN (SELECT x, id FROM v)",
    "SELECT a, unnest(ids) FROM (SELECT unnest(ids) a, ids FROM (SELECT array_agg(id) ids FROM v GROUP BY x) g) s",
    "SELECT id, unnest(ids) FROM (SELECT id, array_agg(id) OVER (PARTITION BY x) ids FROM v) s",
)
#: Each query counts the classes.
_COUNTS: Final = (
    "SELECT count(DISTINCT x) FROM v",
    "SELECT count(*) FROM (SELECT DISTINCT x FROM v) s",
    "SELECT count(*) FROM (SELECT x FROM v WHERE id % 2 = 0 UNION SELECT x FROM v WHERE id % 2 = 1) s",
    "SELECT count(*) FROM (SELECT x FROM v INTERSECT SELECT x FROM v WHERE is_first) s",
    "SELECT count(*) FROM (SELECT x FROM v WHERE is_first INTERSECT ALL SELECT x FROM v WHERE NOT is_first) s",
    "SELECT count(*) FROM v WHERE is_first AND x IN (SELECT x FROM v WHERE NOT is_first)",
    "SELECT (SELECT count(*) FROM v WHERE is_first) + count(*) "
    "FROM (SELECT x FROM v EXCEPT SELECT x FROM v WHERE is_first) s",
    "SELECT count(*) FROM (WITH RECURSIVE r (x) AS (SELECT x FROM v UNION SELECT x FROM r) SELECT x FROM r) s",
    "SELECT array_length(array_agg(DISTINCT x), 1) FROM v",
)


def test_every_kind_has_a_pool():
    assert set(TypeKind) - set(POOLS) == _WITHOUT_POOL


@pytest.mark.parametrize(
    ("nodes", "closed", "kinds"),
    [
        (3, _ONLY_ENGINE, (TypeKind.INTERVAL, TypeKind.JSONB, TypeKind.TIMETZ, TypeKind.COMPOSITE)),
        pytest.param(3, _ONLY_ENGINE, tuple(POOLS), marks=pytest.mark.long),
        pytest.param(1, "", tuple(POOLS), marks=pytest.mark.long),
    ],
)
def test_equal_values_group_join_and_intersect_together(nodes, closed, kinds):
    pools = {name: classes for kind in kinds for name, classes in POOLS[kind].items()}
    chance = random.Random(nodes)

    async def script(node, *_others) -> None:
        await node.sql("SET compatibility = postgres")
        await node.sql(f"SET closed_access_paths = '{closed}'")
        await node.sql("CREATE TYPE mood AS ENUM ('sad', 'happy')")
        await node.sql("CREATE TYPE wait AS (i interval, f double precision, j jsonb)")
        await node.sql("CREATE TABLE t (id int, type text, is_first boolean, written text) CLUSTERED INTO 3 SHARDS")
        for name, classes in pools.items():
            rows = _draw_rows(chance, classes)
            values = (f"({row}, '{name}', {row < len(classes)}, '{text}')" for row, (_, text) in enumerate(rows))
            await node.sql(f"INSERT INTO t VALUES {', '.join(values)}")
            await node.sql("REFRESH TABLE t")
            await node.sql(f"CREATE VIEW v AS SELECT id, is_first, written::{name} x FROM t WHERE type = '{name}'")
            pairs = [(a, b) for a in range(len(rows)) for b in range(len(rows)) if rows[a][0] == rows[b][0]]
            expected = dict.fromkeys(_PAIRS, pairs) | {query: [(len(classes),)] for query in _COUNTS}
            if name not in _UNORDERED:
                lesser = "SELECT a.id, 1 + count(*) FILTER (WHERE b.x < a.x) FROM v a, v b GROUP BY a.id"
                expected["SELECT id, rank() OVER (ORDER BY x) FROM v"] = sorted(await fetch(node, lesser))
            for query, right in expected.items():
                if not any(name in names and clause in query for clause, names in _REFUSED.items()):
                    assert sorted(await fetch(node, query)) == right, (name, query)
            await node.sql("DROP VIEW v")

    run_script(script, nodes=nodes)


def test_a_key_never_takes_the_place_of_its_value():
    async def script(node) -> None:
        await node.sql("SET compatibility = postgres")
        await node.sql("CREATE TABLE t (id int, i interval, j jsonb)")
        await node.sql("INSERT INTO t VALUES (1, '30 days', '1.0'), (2, '1 mon', '1'), (3, '720 hours', '1.00')")
        await node.sql("REFRESH TABLE t")
        for query, right in {
            "SELECT i::text, j::text FROM t WHERE id = 3 GROUP BY i, j": [("720:00:00", "1.00")],
            "SELECT (SELECT t.i::text || t.j::text FROM t u WHERE u.i = t.i LIMIT 1) FROM t ORDER BY id": [
                ("30 days1.0",),
                ("1 mon1",),
                ("720:00:001.00",),
            ],
            "SELECT (SELECT a[1]::text FROM t u WHERE u.i = a[1] LIMIT 1) "
            "FROM (SELECT id, [i] a FROM t) s ORDER BY id": [("30 days",), ("1 mon",), ("720:00:00",)],
            "WITH RECURSIVE r (i) AS (SELECT interval '29 days' UNION SELECT i + '1 day' FROM r WHERE i < '31 days') "
            "SELECT i::text FROM r ORDER BY r.i": [("29 days",), ("30 days",), ("31 days",)],
        }.items():
            assert await fetch(node, query) == right

    run_script(script)


def _draw_rows(chance: random.Random, classes: list[list[str]]) -> list[tuple[int, str]]:
    """Return the class and the text of each row: one row of each class, and then its other values in any order."""
    shuffled = [chance.sample(texts, len(texts)) for texts in classes]
    others = [(number, text) for number, texts in enumerate(shuffled) for text in texts[1:] or texts]
    return [*enumerate(texts[0] for texts in shuffled), *chance.sample(others, len(others))]
