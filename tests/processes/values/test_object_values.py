"""Computing, storing, returning and selecting a value inside an object give the same JSON, over both protocols.

The expected JSON is made here, together with the SQL for each value. Fractions are compared as decimals.
"""

from __future__ import annotations

import json
import urllib.request
import uuid
from decimal import Decimal
from functools import partial
from random import Random

import psycopg
import pytest
from psycopg.types.json import set_json_loads

from harness.processes import SqlError
from tests import effort

pytestmark = pytest.mark.one_node

loads = partial(json.loads, parse_float=Decimal)
LONG_ID = 1234567890123456789


def draw_values(chance):
    """Return the SQL and the expected JSON of a random value for each type that a key can have."""

    def fraction(digits, scale):
        return Decimal(chance.randrange(1 - 10**digits, 10**digits)).scaleb(-scale)

    word = "".join(chance.choices('a"\\é😀1', k=3))
    point, vector = [fraction(4, 3), fraction(4, 3)], [fraction(6, 3), fraction(6, 7)]
    written = {
        "boolean": chance.random() < 0.5,
        "byte": chance.randrange(-127, 128),
        "smallint": chance.getrandbits(15),
        "integer": -chance.getrandbits(31),
        "bigint": chance.getrandbits(63),
        "real": fraction(6, chance.randrange(1, 9)),
        "double precision": fraction(15, chance.randrange(1, 20)),
        "numeric(12, 2)": fraction(12, 2),
        "numeric(38, 0)": chance.getrandbits(90),
        "text": str(fraction(4, 2)),
        "varchar(3)": word,
        "char(3)": word,
        "ip": f"10.0.0.{chance.getrandbits(8)}",
        "uuid": str(uuid.UUID(int=chance.getrandbits(128))),
        "time": f"10:{chance.randrange(10, 60)}:00",
        "bytea": "\\x" + chance.randbytes(3).hex(),
        "bit(4)": f"{chance.getrandbits(4):04b}",
        "date": chance.randrange(1000, 30_000) * 86_400_000,
        "timestamp": 10**12 + chance.getrandbits(38),
        "timestamptz": 10**12 + chance.getrandbits(38),
    }
    micros, days = chance.randrange(1, 1000), chance.randrange(2, 28)
    values = {kind: (f"'{value}'", value) for kind, value in written.items()} | {
        "timestamp(6)": (f"'2001-09-09 01:46:40.000{micros:03}'", 10**12 + Decimal(micros) / 1000),
        "interval": (f"'{days} days'", f"{days} days 00:00:00"),
        "geo_point": ("[{:f}, {:f}]".format(*point), point),
        "geo_shape": ("'POINT ({} {})'".format(*point), {"type": "Point", "coordinates": point}),
        "float_vector(2)": ("[{:f}, {:f}]".format(*vector), vector),
    }
    return {kind: (f"{sql}::{kind}", value) for kind, (sql, value) in values.items()}


def nest(chance, kind, sql, value):
    """Wrap a value in up to three random arrays and objects."""
    for _ in range(chance.randrange(4)):
        if chance.random() < 0.5 and not kind.startswith("ARRAY") and "float_vector" not in kind:
            kind, sql, value = f"ARRAY({kind})", f"[{sql}, NULL]", [value, None]
        else:
            kind, sql, value = f"OBJECT AS (v {kind})", f"{{v = {sql}}}", {"v": value}
    return kind, sql, value


@pytest.fixture(params=["http", "text", "binary"])
def ask(request, cluster):
    """A function that runs a statement in a new schema by one protocol, and returns its rows."""
    node, schema = cluster.nodes[0], f"values_{uuid.uuid4().hex}"

    def by_http(statement):
        headers = {"Content-Type": "application/json", "Default-Schema": schema}
        body = json.dumps({"stmt": statement}).encode()
        try:
            with urllib.request.urlopen(urllib.request.Request(f"{node.url}/_sql", body, headers)) as reply:
                return loads(reply.read())["rows"]
        except urllib.error.HTTPError as error:
            pytest.fail(f"{error.read()} in {statement}")

    def by_postgres(statement):
        cursor = connection.execute(statement, binary=request.param == "binary")
        return list(map(list, cursor)) if cursor.description else []

    with psycopg.connect(node.dsn, autocommit=True) as connection:
        set_json_loads(loads, connection)
        connection.execute(f"SET search_path = {schema}")
        yield by_http if request.param == "http" else by_postgres
        connection.execute("DROP TABLE IF EXISTS t")


@pytest.mark.parametrize("policy", ["STRICT AS", "DYNAMIC AS", "IGNORED AS", "DYNAMIC", "IGNORED"])
def test_every_way_into_and_out_of_an_object_gives_the_same_json(ask, policy, request):
    chance = Random(effort.seed(request.node.name))
    for _ in range(effort.choose(short=1, long=10)):
        drawn = draw_values(chance).items()
        keys = {f"k{at}": nest(chance, kind, *value) for at, (kind, value) in enumerate(drawn)}
        declared = "AS (" + ", ".join(f"{key} {kind}" for key, (kind, _, _) in keys.items()) + ")"
        constant = "{" + ", ".join(f"{key} = {sql}" for key, (_, sql, _) in keys.items()) + "}"
        computed = "{" + ", ".join(f"{key} = typed['{key}']" for key in keys) + "}"
        by_key = ", ".join(f"o['{key}'] = typed['{key}']" for key in keys)
        expected = {key: value for key, (_, _, value) in keys.items()}
        column = f"OBJECT({policy.split()[0]}) {declared if policy.endswith('AS') else ''}"
        ask(f"CREATE TABLE t (id INT PRIMARY KEY, typed OBJECT {declared}, o {column}) CLUSTERED INTO 1 SHARDS")
        ask(f"INSERT INTO t (id, typed) SELECT n, {constant} FROM generate_series(1, 4) AS numbers (n)")
        writes = [
            f"UPDATE t SET o = {computed} WHERE id = 1",
            f"UPDATE t SET {by_key} WHERE id = 2",
            "UPDATE t SET o = o || typed WHERE id = 3",
            f"INSERT INTO t (id) VALUES (4) ON CONFLICT (id) DO UPDATE SET {by_key}",
            f"INSERT INTO t (id, o) VALUES (5, {constant})",
            "INSERT INTO t (id, o) SELECT 6, typed FROM t WHERE id = 1",
        ]
        chance.shuffle(writes)  # The first decides the types of a dynamic object.
        for write in writes:
            assert ask(f"{write} RETURNING o")[0][0] == expected, write
        assert ask(f"SELECT {constant}, {computed}, [typed] FROM t WHERE id = 1") == [[expected, expected, [expected]]]
        texts = ask("SELECT o::text, o::jsonb::text, to_json(o)::text FROM t WHERE id = 1")[0]
        assert list(map(loads, texts)) == [expected] * 3
        ask("OPTIMIZE TABLE t")
        assert ask("SELECT o FROM t, generate_series(1, 100)") == [[expected]] * 600
        assert ask("DELETE FROM t RETURNING o") == [[expected]] * 6
        ask("DROP TABLE t")


def test_a_numeric_key_is_returned_with_all_its_digits(ask):
    number = Decimal("123456789012345678.12345678901234567891")
    ask("CREATE TABLE t (typed OBJECT AS (n NUMERIC(38, 20)), o OBJECT(IGNORED))")
    assert ask(f"INSERT INTO t (typed) VALUES ({{n = {number}}}) RETURNING typed") == [[{"n": number}]]
    assert ask("UPDATE t SET o = typed RETURNING o") == [[{"n": str(number)}]]


def test_a_new_dynamic_key_takes_short_and_long_numerics(ask):
    ask("CREATE TABLE t (n NUMERIC(21, 20), o OBJECT) CLUSTERED INTO 1 SHARDS")
    texts = ["0.50000000000000000000", "0.12345678901234567891"]
    ask("INSERT INTO t (n) VALUES ({}), ({})".format(*texts))
    rows = ask("UPDATE t SET o['a'] = n, o['b'] = {n = n} RETURNING o")
    assert rows == [[{"a": text, "b": {"n": text}}] for text in texts]


def test_the_first_numeric_does_not_make_a_dynamic_key_too_narrow(ask):
    ask("CREATE TABLE t (n NUMERIC(24, 2), o OBJECT) CLUSTERED INTO 1 SHARDS")
    ask("INSERT INTO t (n) VALUES (3)")
    ask("UPDATE t SET o['quotient'] = n / 1")
    ask("REFRESH TABLE t")
    assert ask("SELECT o['quotient'] / 2 FROM t") == [[1.5]]
    for whole in ("1", "1234567890123456789012"):
        ask(f"UPDATE t SET n = '{whole}.25'")
        rows = ask("UPDATE t SET o = {amount = n, whole = n::numeric(30, 0)} RETURNING o")
        assert rows == [[{"amount": f"{whole}.25", "whole": whole}]]


def test_a_new_column_can_be_made_of_untyped_keys(ask):
    built = "{name = o['a'] || o['a'], tags = array_append(o['tags'], 'z')}"
    ask(f"CREATE TABLE t (o OBJECT(IGNORED), g GENERATED ALWAYS AS {built}) CLUSTERED INTO 1 SHARDS")
    ask("INSERT INTO t (o) VALUES ({a = 'x', tags = ['y']})")
    ask(f"CREATE TABLE copied AS SELECT g, {built} AS c FROM t")
    assert ask("DELETE FROM copied RETURNING g, c") == [[{"name": "xx", "tags": ["y", "z"]}] * 2]
    ask("DROP TABLE copied")


def test_generated_and_built_objects_have_numbers(ask):
    ask("CREATE TABLE t (n NUMERIC(5, 2), r REAL, o OBJECT(IGNORED) GENERATED ALWAYS AS {n = n, r = r})")
    rows = ask("INSERT INTO t (n, r) VALUES (10.5, 19.99) RETURNING o, json_build_object('n', n, 'r', r)")
    assert rows == [[{"n": Decimal("10.5"), "r": Decimal("19.99")}] * 2]


def test_changing_an_untyped_array_keeps_its_other_elements(ask):
    half = Decimal("0.5")
    stored = [LONG_ID, half, "7", {"n": half}]
    changes = {
        f"array_append(o['a'], {LONG_ID - 8})": [*stored, LONG_ID - 8],
        "array_prepend(0.5, o['a'])": [half, *stored],
        "o['a'] || ['x']": [*stored, "x"],
        "o['a'] || [{n = 1}]": [*stored, {"n": 1}],
        "o['a'] || o['missing'] || o['a']": stored * 2,
        "array_unique(array_cat(o['a'], [0.5]))": stored,
        f"array_difference(o['a'], [{LONG_ID}])": stored[1:],
        f"array_difference(o['a'], ['{LONG_ID}'])": stored[1:],
        "array_remove(o['a'], 7)": [*stored[:2], stored[3]],
        "array_set(o['a'], 4, 19.99::real)": [*stored[:3], Decimal("19.99")],
        "array_append(coalesce(o['a'], []), NULL)": [*stored, None],
        "array_append(o['a'][1:1], 0.5)": stored[:2],
        "CASE WHEN id = 1 THEN o['a'] ELSE [0.5] END": stored,
    }
    ask("CREATE TABLE t (id INT PRIMARY KEY, o OBJECT(IGNORED)) CLUSTERED INTO 1 SHARDS")
    ask(f"INSERT INTO t VALUES (1, '{json.dumps({'a': stored}, default=float)}')")
    for at, (change, expected) in enumerate(changes.items(), 2):
        assert ask(f"UPDATE t SET o['b'] = {change} WHERE id = 1 RETURNING o")[0][0]["b"] == expected, change
        assert ask(f"INSERT INTO t SELECT {at}, {{b = {change}}} FROM t WHERE id = 1 RETURNING o") == [
            [{"b": expected}]
        ]


def test_returning_gives_what_select_gives_for_values_without_a_type(ask):
    ask("CREATE TABLE t (o OBJECT(IGNORED), d OBJECT AS (xs INT[])) CLUSTERED INTO 1 SHARDS")
    items = "o['n'], o['sub'], [o['n']], coalesce(o['x'], o['n']), null_or_empty(o['sub']), d['xs']"
    for write in (
        "INSERT INTO t VALUES ({n = 1, sub = {}}, {xs = [4]})",
        "UPDATE t SET o['n'] = o['n'] + 1, d = {xs = []} || d",
    ):
        returned = ask(f"{write} RETURNING {items}")
        ask("REFRESH TABLE t")
        assert returned == ask(f"SELECT {items} FROM t")
    assert returned[0][-2:] == [True, [4]]
    assert ask(f"DELETE FROM t RETURNING {items}") == returned


def test_returning_reads_the_first_elements_of_an_array(cluster):
    sql = partial(cluster.nodes[0].sql, schema="first_elements")
    sql("CREATE TABLE t (o OBJECT) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')")
    sql("INSERT INTO t (o, a, b) VALUES ({a = []}, [], [])")
    assert sql("UPDATE t SET o['a'] = [1] RETURNING o['a']")["rows"] == [[[1]]]
    assert sql("UPDATE t SET a = array_append(a, 2) RETURNING a")["rows"] == [[[2]]]
    assert sql("INSERT INTO t (b) VALUES (['x']) RETURNING *")["rows"] == [[None, None, ["x"]]]
    sql("REFRESH TABLE t")
    assert sql("SELECT count(*) FROM t")["rows"] == [[2]]
    sql("DROP TABLE t")


def test_a_row_is_not_written_if_its_returning_fails(cluster):
    sql = partial(cluster.nodes[0].sql, schema="failed_returning")
    sql("CREATE TABLE t (id INT PRIMARY KEY, o OBJECT(IGNORED)) CLUSTERED INTO 1 SHARDS")
    sql("INSERT INTO t VALUES (1, {n = 'one'})")
    for write in (
        "INSERT INTO t VALUES (2, {n = 'two'})",
        "INSERT INTO t SELECT 2, o FROM t",
        "INSERT INTO t VALUES (1, {}) ON CONFLICT (id) DO UPDATE SET o['n'] = 'two'",
        "UPDATE t SET o['n'] = 'two'",
        "UPDATE t SET o['n'] = 'two' WHERE id = 1",
        "DELETE FROM t",
        "DELETE FROM t WHERE id = 1",
    ):
        with pytest.raises(SqlError, match="Cannot cast value"):
            sql(f"{write} RETURNING o['n'] + 1")
        sql("REFRESH TABLE t")
        assert sql("SELECT * FROM t")["rows"] == [[1, {"n": "one"}]], write
    sql("DROP TABLE t")


def test_an_interval_for_an_inferred_type_is_its_text(cluster):
    """Inside the node, an interval is a list of numbers, which must not be taken for an array."""
    node, mixed = cluster.nodes[0], "-1 mon 2 days -00:00:00.000123"
    node.sql("CREATE TABLE inferred_intervals (id int PRIMARY KEY, o object) WITH (column_policy = 'dynamic')")
    insert = "INSERT INTO inferred_intervals (id, {}) VALUES ({})"
    node.sql(insert.format("span, numbers", f"1, '{mixed}'::interval, [1]"))
    node.sql(insert.format("span", f"2, '{mixed}'::interval"))
    node.sql(insert.format("span", "?, ?"), args=[3, mixed])
    node.sql(insert.format("span", "?, ?"), bulk_args=[[4, mixed], [5, mixed]])
    node.sql("UPDATE inferred_intervals SET span = ? WHERE id = 2", args=[mixed])
    node.sql("UPDATE inferred_intervals SET span = ? WHERE id = ?", bulk_args=[[mixed, 4], [mixed, 5]])
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        connection.execute(insert.format("span", "6, %s"), [mixed])
        connection.cursor().executemany(insert.format("span", "%s, %s::interval"), [(7, mixed), (8, mixed)])
        connection.execute("PREPARE set_span AS UPDATE inferred_intervals SET span = $1 WHERE id = $2")
        connection.execute(f"EXECUTE set_span('{mixed}'::interval, 7); EXECUTE set_span('{mixed}', 8)")
        with pytest.raises(psycopg.DataError, match="was inferred"):
            connection.execute(insert.format("numbers", "9, '1 day'::interval"))
    node.sql("REFRESH TABLE inferred_intervals")
    node.sql("UPDATE inferred_intervals SET o['span'] = span, twice = span * 2")
    node.sql("REFRESH TABLE inferred_intervals")
    same = f"span = '{mixed}'::interval AND o['span']::interval = span AND twice::interval = span * 2"
    assert node.sql(f"SELECT {same} FROM inferred_intervals")["rows"] == [[True]] * 8
    node.sql("DROP TABLE inferred_intervals")


@pytest.mark.parametrize("is_binary", [False, True])
def test_a_prepared_query_returns_the_keys_that_an_object_has_gained(cluster, is_binary):
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as connection:
        set_json_loads(loads, connection)
        connection.execute("CREATE TABLE gained_keys (id int PRIMARY KEY, o object, list array(object))")
        connection.execute("INSERT INTO gained_keys (id) VALUES (1)")
        for key, sql, value in [("a", "1", 1), ("b", "1.50::numeric(5, 2)", Decimal("1.50")), ("c", "'1.50'", "1.50")]:
            connection.execute(f"UPDATE gained_keys SET o = {{{key} = {sql}}}, list = [{{{key} = {sql}}}] WHERE id = 1")
            found = connection.execute("SELECT o, list FROM gained_keys WHERE id = 1", prepare=True, binary=is_binary)
            assert found.fetchall() == [({key: value}, [{key: value}])]
        connection.execute("DROP TABLE gained_keys")


def test_an_interval_that_is_out_of_range_is_bad_input(cluster):
    node = cluster.nodes[0]
    node.sql("CREATE TABLE long_intervals (o object AS (span interval))")
    with pytest.raises(SqlError, match="interval out of range") as raised:
        node.sql("INSERT INTO long_intervals VALUES (?)", args=[{"span": "9223372036854775808"}])
    assert raised.value.status == 400
    node.sql("DROP TABLE long_intervals")
