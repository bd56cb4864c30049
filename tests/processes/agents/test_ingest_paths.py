"""Tests that the fast paths of ingest give the same rows, types, errors and warnings as the general path.

Two sessions write the same seeded values into twin tables. One of them has closed the paths.
"""

from __future__ import annotations

import contextlib
import http.client
import itertools
import json
import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import psycopg
import pytest

from harness.processes import Cluster, Node, SqlError
from tests import effort

CLOSED: Final = "SET closed_access_paths = 'known_objects, direct_kernels, single_writes, unnested_arrays'"
#: For each declared type, values that its key stores without an error.
FITTING: Final[dict[str, list[Any]]] = {
    "TEXT": ["", "a", 'ü"\\\n', "null", "NaN"],
    "VARCHAR(3)": ["abc", "äöü", "ab   "],
    "BOOLEAN": [True, False],
    "SMALLINT": [0, -(2**15), 2**15 - 1],
    "BIGINT": [1, 2**53 + 1, -(2**63), 2**63 - 1],
    "DOUBLE PRECISION": [1.5, -0.0, 12, 1e300, 5e-324, 2**53 - 1],
    "REAL": [0.1, 3, 16777217, 1e-50],
    "TIMESTAMP WITH TIME ZONE": [0, 1_772_323_200_000, "2020-01-01T10:00:00+02:00"],
    "TIMESTAMP WITHOUT TIME ZONE": [-1, "2020-01-01 10:00:00", "2020-01-01T10:00:00+02:00"],
    "IP": ["1.2.3.4", "::ffff:1.2.3.4"],
    "NUMERIC(6, 2)": [1, 7.005, "7.1", -0.0],
    "DATE": ["2020-01-01", "2020-01-01T23:00:00-02:00", 86_400_001],
    "GEO_POINT": [[1.5, -2.5], [180, 90], "POINT (1 2)"],
    "ARRAY(REAL)": [[0.1, 3, None], [16777217]],
    "ARRAY(TIMESTAMP WITH TIME ZONE)": [[1, "2020-01-01T10:00:00+02:00"]],
    "ARRAY(GEO_POINT)": [[[1, 2.5], None]],
    "ARRAY(TEXT)": [[], ["a", None]],
    "ARRAY(INTEGER)": [[None], [1, 2]],
    "ARRAY(DOUBLE PRECISION)": [[1.5], [1, 2.5], [1]],
    "OBJECT(IGNORED)": [{}, {"x": [1, {"y": None}], "z": 2**70}],
}
HOSTILE: Final[list[Any]] = [
    None, True, 0, 7, 2.0, 2.5, 2**15, 2**31, 2**53, 2**53 + 1, -(2**53), 2**63, 2**64, 10**40, 1e39, "", "7", "abcd",
    "Infinity", '{"a": 1}', [], [None], [[]], [1, "a"], [2**53 + 1], [0.5], {}, {"a": 1}, [{"a": 1.5}],
]  # fmt: skip
#: The values of the keys that no table declares.
UNDECLARED: Final[dict[str, list[Any]]] = {
    "n": [1, 2],
    "f": [0.5, 3],
    "s": ["x"],
    "l": [[], [1]],
    "d": [[0.5, 2], [3]],
    "u": [None],
    "o": [{"a": 1}, {}],
    'q"': [True],
}
#: The declared keys of an object, each with its type's name or with the keys of a nested object or array of objects.
Shape = dict[str, Any]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Cluster(tmp_path_factory.mktemp("ingest"), size=1) as running:
        yield running.nodes[0]


class _Twins:
    """Two sessions of each protocol. The second has closed the paths, and has the table ``t`` in another schema."""

    def __init__(self, node: Node, stack: contextlib.ExitStack, name: str) -> None:
        self._schemas = f"{name}_fast", f"{name}_slow"
        self._http = [http.client.HTTPConnection(node.host, node.http_port, timeout=120) for _ in self._schemas]
        self._postgres = [stack.enter_context(psycopg.connect(node.dsn, autocommit=True)) for _ in self._schemas]
        for side, schema in enumerate(self._schemas):
            stack.callback(self._http[side].close)
            for statement in (f"SET search_path = {schema}", CLOSED)[: side + 1]:
                assert "error" not in self._post(side, json.dumps({"stmt": statement}))
                self._postgres[side].execute(statement.encode())

    def _post(self, side: int, body: str) -> str:
        self._http[side].request("POST", "/_sql", body, {"Content-Type": "application/json"})
        reply = json.loads(self._http[side].getresponse().read())
        reply.pop("duration", None)
        return json.dumps(reply).replace(self._schemas[side], "schema")

    def ask(self, statement: str, **arguments: Any) -> Any:
        """Send a statement in both sessions, and return the reply after checking that the two are the same."""
        # The key ``twice`` stands for a second key ``k0`` of the same object.
        body = json.dumps({"stmt": statement, **arguments}).replace('"twice":', '"k0":')
        fast, slow = self._post(0, body), self._post(1, body)
        assert fast == slow, body
        return json.loads(fast)

    def execute_many(self, statement: str, rows: list[list[Any]]) -> None:
        errors = []
        for connection, schema in zip(self._postgres, self._schemas, strict=True):
            try:
                connection.cursor().executemany(statement.encode(), rows)
                errors.append("")
            except psycopg.Error as error:
                errors.append(f"{error.sqlstate} {error}".replace(schema, "schema"))
        assert errors[0] == errors[1], rows


def _make_shape(chance: random.Random, depth: int = 0) -> Shape:
    shape: Shape = {f"k{number}": chance.choice(list(FITTING)) for number in range(chance.randrange(1, 5))}
    if depth < 2 and chance.random() < 0.6:
        inner = _make_shape(chance, depth + 1)
        shape["inner"] = [inner] if chance.random() < 0.3 else inner
    return shape


def _format_type(chance: random.Random, shape: Any) -> str:
    if isinstance(shape, str):
        return shape
    if isinstance(shape, list):
        return f"ARRAY({_format_type(chance, shape[0])})"
    keys = ", ".join(f'"{key}" {_format_type(chance, part)}' for key, part in shape.items())
    return f"OBJECT({chance.choice(('DYNAMIC', 'DYNAMIC', 'STRICT', 'IGNORED'))}) AS ({keys})"


def _make_value(chance: random.Random, shape: Any, hostility: float) -> Any:
    """Return a value of a shape, in which each part is replaced by a hostile one with the given probability."""
    if chance.random() < hostility:
        return chance.choice(HOSTILE)
    if isinstance(shape, str):
        return chance.choice(FITTING[shape])
    if isinstance(shape, list):
        return [_make_value(chance, shape[0], hostility) for _ in range(chance.randrange(3))]
    items = [(key, _make_value(chance, part, hostility)) for key, part in shape.items() if chance.random() < 0.8]
    if chance.random() < 0.3:
        key = chance.choice(list(UNDECLARED))
        items.append((key, chance.choice(HOSTILE if chance.random() < 2 * hostility else UNDECLARED[key])))
    if chance.random() < hostility:
        items.append(("twice", _make_value(chance, shape["k0"], hostility)))
    chance.shuffle(items)
    return dict(items)


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=12))
def test_objects_are_stored_and_refused_as_on_the_general_path(node: Node, seed: int) -> None:
    chance = random.Random(seed)
    shape = _make_shape(chance)
    with contextlib.ExitStack() as stack:
        twins = _Twins(node, stack, f"objects{seed}")
        settings = f'refresh_interval = 0, "mapping.keep_conflicts" = {seed % 4 == 3}'
        columns = f"id INTEGER PRIMARY KEY, o {_format_type(chance, shape)}"
        assert "error" not in twins.ask(f"CREATE TABLE t ({columns}) CLUSTERED INTO 1 SHARDS WITH ({settings})")
        insert, first = "INSERT INTO t (id, o) ", 0
        for form in chance.choices(("bulk", "one", "args", "values", "unnest", "postgres"), (4, 4, 4, 2, 2, 2), k=40):
            count = {"bulk": chance.choice((5, 40, 300)), "one": 1, "args": 1}.get(form, 3)
            hostility = chance.choice((0, 0.02, 0.2))
            rows = [[first + number, _make_value(chance, shape, hostility)] for number in range(count)]
            first += count
            if form == "bulk":  # A value that is no object would fail the whole request.
                rows = [row for row in rows if row[1] is None or isinstance(row[1], dict)]
            if form in ("bulk", "one"):
                twins.ask(insert + "VALUES (?, ?)", bulk_args=rows)
            elif form == "unnest":
                twins.ask(insert + "SELECT * FROM unnest(?, ?)", args=list(zip(*rows, strict=True)))
            elif form == "postgres":
                twins.execute_many(insert + "VALUES (%s, %s)", [[key, json.dumps(value)] for key, value in rows])
            else:
                values = ", ".join(["(?, ?)"] * count)
                twins.ask(f"{insert}VALUES {values}", args=[value for row in rows for value in row])
        # Reads by key come from the write buffer, and the scans from there and from a segment.
        buffered = twins.ask("SELECT id, o, o['k0'] FROM t WHERE id = ANY(?) ORDER BY id", args=[list(range(first))])
        for statement in ("REFRESH TABLE t", "OPTIMIZE TABLE t WITH (flush = false)"):
            twins.ask(statement)
            assert twins.ask("SELECT id, o, o['k0'] FROM t ORDER BY id")["rows"] == buffered["rows"] != []
        assert "error" not in twins.ask("SELECT _raw, o::TEXT FROM t ORDER BY id")
        assert "error" not in twins.ask("SHOW CREATE TABLE t")
        twins.ask("DROP TABLE t")


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=12))
def test_a_few_rows_get_the_values_ids_and_shards_of_the_general_path(node: Node, seed: int) -> None:
    chance = random.Random(seed)
    edges = [sign * 2**bits + step for sign in (1, -1) for bits in (7, 15, 31, 44, 53, 62) for step in (-1, 0, 1)]
    types = ["BYTE", "SMALLINT", "INTEGER", "BIGINT", "TIMESTAMPTZ", "TIMESTAMPTZ(6)", "TIMESTAMP(0)"]
    with contextlib.ExitStack() as stack:
        twins = _Twins(node, stack, f"few{seed}")
        columns = "a BIGINT, b INTEGER, p INTEGER, " + ", ".join(f"v{n} {kind}" for n, kind in enumerate(types))
        layout = f"CLUSTERED {'BY (b) ' * (seed % 2)}INTO 2 SHARDS PARTITIONED BY (p)"
        assert "error" not in twins.ask(f"CREATE TABLE t ({columns}, PRIMARY KEY (a, b, p)) {layout}")
        for number in range(60):
            keys = [
                [chance.choice(edges), chance.randrange(-2, 2), chance.randrange(2)]
                for _ in range(chance.choice((1, 3, 9)))
            ]
            values = [None, 0, 1_500, *chance.sample(edges, 2)]
            insert = f"INSERT INTO t (a, b, p, v{number % len(types)}) VALUES (?, ?, ?, ?)"
            twins.ask(insert + " ON CONFLICT DO NOTHING", bulk_args=[[*key, chance.choice(values)] for key in keys])
            if number == 30:
                twins.ask("DELETE FROM t WHERE p = 1")
        twins.ask("REFRESH TABLE t")
        stored = twins.ask("SELECT a, b, p, _id, v0, v1, v2, v3, v4, v5, v6 FROM t ORDER BY a, b, p")["rows"]
        assert len(stored) > 30
        for row in stored[::3]:  # A read by key asks only the shard that should have the row.
            assert twins.ask("SELECT _id FROM t WHERE a = ? AND b = ? AND p = ?", args=row[:3])["rows"] == [row[3:4]]
        twins.ask("DROP TABLE t")


@pytest.mark.parametrize("cast", ["::text::object", "::text", "::varchar::json", "::jsonb", "::text::jsonb::object"])
def test_objects_that_are_cast_from_text_are_stored_as_on_the_general_path(node: Node, cast: str) -> None:
    chance = random.Random(cast)
    shape = _make_shape(chance)
    odd_texts = [
        None,
        "null",
        "",
        " {}",
        "{",
        "[]",
        "{}{}",
        '{"k0": 1, "k0": null}',
        '{"f": 0.12345678901234567890123}',
    ]
    with contextlib.ExitStack() as stack:
        twins, ids = _Twins(node, stack, f"texts{chance.randrange(10**9)}"), itertools.count()
        twins.ask(f"CREATE TABLE t (id INTEGER, o {_format_type(chance, shape)}) CLUSTERED INTO 1 SHARDS")
        for odd in [*odd_texts, "{}", "{}"]:
            texts = [odd, *(json.dumps(_make_value(chance, shape, 0.01)) for _ in range(3))]
            twins.execute_many(f"INSERT INTO t VALUES (%s, %s{cast})", [[next(ids), text] for text in texts[::-1]])
            twins.ask(f"INSERT INTO t VALUES (?, ?{cast})", bulk_args=[[next(ids), text] for text in texts])
        twins.ask("REFRESH TABLE t")
        assert twins.ask("SELECT id, o::TEXT FROM t ORDER BY id")["rows"]
        twins.ask("DROP TABLE t")


def test_keys_of_each_declared_type_are_stored_as_on_the_general_path(node: Node) -> None:
    shape = {f"k{number}": name for number, name in enumerate(FITTING)}
    with contextlib.ExitStack() as stack:
        twins, ids = _Twins(node, stack, "declared"), itertools.count()
        keys = ", ".join(f"{key} {name}" for key, name in shape.items())
        assert "error" not in twins.ask(f"CREATE TABLE t (id INTEGER, o OBJECT AS ({keys})) CLUSTERED INTO 1 SHARDS")
        for key, name in shape.items():
            rows = [[next(ids), json.dumps({key: value})] for value in FITTING[name]]
            twins.execute_many("INSERT INTO t (id, o) VALUES (%s, %s)", rows * 2)
        values = [*HOSTILE, *itertools.chain(*FITTING.values())]
        rows = [[next(ids), {key: value}] for key in shape for value in values]
        twins.ask("INSERT INTO t (id, o) VALUES (?, ?)", bulk_args=rows)
        twins.ask("REFRESH TABLE t")
        assert len(twins.ask("SELECT id, o::TEXT FROM t ORDER BY id")["rows"]) > 400
        twins.ask("DROP TABLE t")


@pytest.mark.parametrize(
    "expression",
    [
        "date_trunc('day', ts)",
        "date_trunc('month', ts)",
        "date_trunc('week', 'Europe/Vienna', ts)",
        "date_bin('15 minutes'::INTERVAL, ts, 0)",
        "extract(year FROM date_trunc('hour', ts))",
    ],
)
def test_generated_columns_have_the_values_of_the_general_path(node: Node, expression: str) -> None:
    chance = random.Random(expression)
    edges = [None, 0, -1, 1_774_746_000_000, -62_135_596_800_001, 253_402_300_800_000, 2**55, 2**63 - 1, -(2**63)]
    with contextlib.ExitStack() as stack:
        twins = _Twins(node, stack, f"generated{chance.randrange(10**9)}")
        columns = f"id INTEGER PRIMARY KEY, ts TIMESTAMP WITH TIME ZONE, g GENERATED ALWAYS AS {expression}"
        assert "error" not in twins.ask(f"CREATE TABLE t ({columns}) CLUSTERED INTO 1 SHARDS")
        for batch, edge in enumerate(edges):
            rows = [[batch * 100 + number, chance.randrange(-(10**12), 10**13)] for number in range(20)]
            twins.ask("INSERT INTO t (id, ts) VALUES (?, ?)", bulk_args=[*rows, [batch * 100 + 99, edge]])
        twins.ask("REFRESH TABLE t")
        assert len(twins.ask("SELECT id, g::BIGINT FROM t ORDER BY id")["rows"]) >= 20 * len(edges)
        twins.ask("DROP TABLE t")


@pytest.mark.parametrize("count", [3, 40])
@pytest.mark.sampled(2)
def test_unnested_arrays_are_cast_as_by_the_engine(node: Node, count: int) -> None:
    types = "TIMESTAMP WITH TIME ZONE", "SMALLINT", "BIGINT", "REAL", "DOUBLE PRECISION", "VARCHAR(3)", "NUMERIC(6, 2)"
    values = 7, 2.5, -3.5, 2**15, 2**53 + 1, 1e39, 1_772_323_200_000, True, "7", "abcd", "2020-01-01T10:00:00+02:00"
    with contextlib.ExitStack() as stack:
        twins = _Twins(node, stack, f"unnested{count}")
        columns = ", ".join(f"c{number} {name}" for number, name in enumerate(types))
        assert "error" not in twins.ask(f"CREATE TABLE t (id INTEGER, {columns}) CLUSTERED INTO 1 SHARDS")
        for number, (column, value) in enumerate(itertools.product(range(len(types)), values)):
            arrays = [[number] * count, [value] * (count - 1)]
            twins.ask(f"INSERT INTO t (id, c{column}) SELECT * FROM unnest(?, ?)", args=arrays)
        twins.ask("REFRESH TABLE t")
        assert len(twins.ask("SELECT DISTINCT * FROM t ORDER BY 1, 2, 3, 4, 5, 6, 7, 8")["rows"]) > 60
        twins.ask("DROP TABLE t")


def test_concurrent_requests_with_repeated_objects_each_get_their_own_results(node: Node) -> None:
    node.sql("CREATE TABLE together (n INTEGER CHECK (n % 97 <> 0), o OBJECT AS (s TEXT)) CLUSTERED INTO 2 SHARDS")
    insert = "INSERT INTO together (n, o) VALUES (?, ?)"
    rows = [[n, {"s": "s" * 200, f"k{n // 1_000}": n % 5} if n % 11 else None] for n in range(3_000)]

    def send(first: int) -> None:
        if first % 400 == 0:
            with pytest.raises(SqlError, match="Cannot cast"):
                node.sql(insert, bulk_args=[*rows[first : first + 50], [2**40, {}]])
        results = node.sql(insert, bulk_args=rows[first : first + 50])["results"]
        assert [one["rowcount"] for one in results] == [1 if n % 97 else -2 for n in range(first, first + 50)]

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(send, range(0, len(rows), 50)))
    changes = [[{"s": "t" * 200}, n] for n in range(1, 51)]
    node.sql("REFRESH TABLE together")
    assert node.sql("SELECT n, o FROM together ORDER BY n")["rows"] == [row for row in rows if row[0] % 97]
    node.sql("CREATE TABLE changed (n INTEGER PRIMARY KEY, o OBJECT) CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO changed (n, o) VALUES (?, ?)", bulk_args=rows[1:51])
    node.sql("UPDATE changed SET o = ? WHERE n = ?", bulk_args=changes)
    assert node.sql("SELECT o, n FROM changed WHERE n = 50")["rows"] == changes[-1:]


def test_batches_without_a_key_reach_every_shard_and_are_found_by_their_ids(node: Node) -> None:
    node.sql(
        "CREATE TABLE pooled (n INTEGER, o OBJECT AS (s TEXT, z TEXT), p GENERATED ALWAYS AS n % 2)"
        " CLUSTERED INTO 3 SHARDS PARTITIONED BY (p) WITH (refresh_interval = 0)"
    )
    rows = [[number, {"s": f"s{number % 5}"} if number % 7 else None] for number in range(3000)]
    for first in range(0, len(rows), 50):
        node.sql("INSERT INTO pooled (n, o) VALUES (?, ?)", bulk_args=rows[first : first + 50])
    node.sql("REFRESH TABLE pooled")
    found = node.sql("SELECT n, o, o['s'], o['z'], _id FROM pooled ORDER BY n")["rows"]
    assert [row[:4] for row in found] == [[number, value, value and value["s"], None] for number, value in rows]
    for number, *_, row_id in found[::100]:
        assert node.sql("SELECT n FROM pooled WHERE _id = ?", [row_id])["rows"] == [[number]]
    counts = node.sql("SELECT num_docs FROM sys.shards WHERE table_name = 'pooled'")["rows"]
    assert [350 < count < 650 for (count,) in counts] == [True] * 6


def test_an_array_argument_of_mixed_types_needs_a_cast(node: Node) -> None:
    with pytest.raises(SqlError, match="values of mixed types; cast it"):
        node.sql("SELECT * FROM unnest(?)", [[1, "x"]])
    assert node.sql("SELECT * FROM unnest(?::text[])", [[1, "x"]])["rows"] == [["1"], ["x"]]


@pytest.mark.parametrize("repeats", [1, 30])
def test_integers_among_the_floats_of_a_bulk_request_keep_their_digits_as_text(node: Node, repeats: int) -> None:
    texts = {2.5: "2.5", 3: "3", 4.0: "4.0", 1_700_000_000_000: "1700000000000", None: None}
    rows = list(enumerate([*texts] * repeats))
    with contextlib.ExitStack() as stack:
        twins = _Twins(node, stack, f"mixed{repeats}")
        twins.ask("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT, b TEXT, c VARCHAR(13), d DOUBLE PRECISION)")
        twins.ask("INSERT INTO t (id, a, b, d) VALUES ($1, $2, lower($2::text), $2 / 2)", bulk_args=rows)
        twins.ask("UPDATE t SET c = $2 WHERE id = $1", bulk_args=rows)
        twins.ask("REFRESH TABLE t")
        expected = [[*[texts[value]] * 3, value and value / 2] for _, value in rows]
        assert twins.ask("SELECT a, b, c, d FROM t ORDER BY id")["rows"] == expected


def test_an_upsert_that_fails_midway_does_not_deny_the_rows_it_has_written(node: Node) -> None:
    with contextlib.ExitStack() as stack:
        twins = _Twins(node, stack, "midway")
        twins.ask("CREATE TABLE t (id INTEGER PRIMARY KEY) WITH (column_policy = 'dynamic')")
        twins.ask("INSERT INTO t (id, n) VALUES (1, 1)")
        # The first change widens the column, which the second still reads as an integer.
        reply = twins.ask("INSERT INTO t VALUES (1, 0), (1, 0) ON CONFLICT (id) DO UPDATE SET n = t.n + 0.5")
        assert "changed its type" in reply["error"]["message"]
        assert "0 of 2" not in reply["error"]["message"]
        assert twins.ask("SELECT n FROM t WHERE id = 1")["rows"] == [[1.5]]


@pytest.mark.parametrize("shards", [1, 2])
def test_a_few_rows_around_midnight_reach_their_partitions_and_meet_their_constraints(node: Node, shards: int) -> None:
    chance = random.Random(effort.seed(shards))
    with contextlib.ExitStack() as stack:
        twins = _Twins(node, stack, f"midnight{shards}")
        columns = (
            "n INTEGER CONSTRAINT c CHECK (n % 97 > 0), ts TIMESTAMPTZ, s TEXT NOT NULL, d AS date_trunc('day', ts)"
        )
        assert "error" not in twins.ask(f"CREATE TABLE t ({columns}) CLUSTERED INTO {shards} SHARDS PARTITIONED BY (d)")
        for first in range(0, 300, 10):
            start_ms = 86_400_000 - chance.randrange(-5, 15)
            rows = [[first + at, start_ms + at, "é" if (first + at) % 71 else None] for at in range(10)]
            twins.ask("INSERT INTO t (n, ts, s) VALUES (?, ?, ?)", bulk_args=rows)
        twins.ask("REFRESH TABLE t")
        days = [
            twins.ask("SELECT * FROM t WHERE d = ? ORDER BY n", args=[day_ms])["rows"] for day_ms in (0, 86_400_000)
        ]
        assert sum(map(len, days)) == 292
        twins.ask("DROP TABLE t")
