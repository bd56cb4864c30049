"""Every storable type survives an export and an import, in every format.

One table has each type as a column, in an array, in a nested array and in an object. Its rows hold every sample value
and seeded mixtures of them. The copies are compared with it by the exact text of their JSON over HTTP.
"""

import json
import random

import pytest

from cratepy.errors import UnsupportedFeature
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.sql.analyze.expression.storable import check_storable
from cratepy.types.data_types import CONSTRUCTED_KINDS, JSON_TEXT_KINDS, DataType, TypeKind
from tests import effort
from tests.processes.web import request

SEED = effort.seed(28)
MIXED_ROWS = 12
TEXTS = [
    "", " ", " a ", "NULL", "null", "\\N", "\\.", "\\", '"', '""', "'", "a,b", "a\tb", "a\nb", "a\r\nb", "a\rb",
    "a\\\nb", "{a}", "[1]", "#a", "10\u00a0", "\u3000x", "\u2028", "\ufeffa", "ä😀", "01067", "n/a", "2024-01-01",
]  # fmt: skip
FLOATS = ["0", "-0.0", "NaN", "Infinity", "-Infinity", "0.1", "1.234", "-1e-7"]
TIMES = ["1970-01-01", "1969-12-31 23:59:59.999", "2024-02-29 13:05:01.12", "0001-01-01", "9999-12-31 23:59:59.999"]
FINE_TIMES = [*TIMES, "1969-12-31 23:59:59.999999", "2024-02-29 13:05:01.0002", "9999-12-31 23:59:59.999999"]
DOCUMENTS = [
    '{"a": [1.5, null], "b": {}}',
    "null",
    '"a\\"\\n"',
    "[]",
    "12345678901234567890.123456789",
    "true",
    '"ａ\u3000"',
]
#: For each kind of type: the declared types, each with strings that are cast to it.
SAMPLES = {
    "boolean": {"boolean": ["true", "false"]},
    "byte": {"byte": ["-128", "127", "0"]},
    "smallint": {"smallint": ["-32768", "32767"]},
    "integer": {"integer": [str(-(2**31)), str(2**31 - 1)]},
    "bigint": {"bigint": [str(-(2**63)), str(2**63 - 1), str(2**53 + 1)]},
    "real": {"real": [*FLOATS, "3.4028235e38", "1.4e-45"]},
    "double precision": {"double precision": [*FLOATS, "1.7976931348623157e308", "5e-324", "0.30000000000000004"]},
    "numeric": {
        "numeric(20, 2)": ["1234567890123456.78", "-0.01", "0", "999999999999999999.99"],
        "numeric(38, 0)": ["9" * 38, "-" + "9" * 38],
        "numeric(10, 3)": ["1.234", "1.5"],
        "numeric(38, 30)": ["9" * 8 + "." + "9" * 30, "0." + "0" * 29 + "1"],
    },
    "text": {"text": TEXTS, "varchar(3)": ["", "a ", "äöü"]},
    "character": {"char(3)": ["", "a", " a", "äöü"]},
    "ip": {"ip": ["0.0.0.0", "::1"], "inet": ["10.0.0.1", "2001:db8::ff"]},
    "uuid": {"uuid": ["00000000-0000-0000-0000-000000000000", "ffffffff-ffff-4fff-bfff-fffffffffff0"]},
    "bit": {"bit(9)": ["000000000", "010000001"]},
    "bytea": {"bytea": ["\\x", "\\x00ff5c0a", "\\x5c783431", "abc"]},
    "tsvector": {"tsvector": ["", "b:2,1A a", "'it''s' 'a\\\\b' 'é \"':16383C"]},
    "tsquery": {"tsquery": ["", "a:*AB & !(b | c <2> 'it''s')"]},
    "regconfig": {"regconfig": ["english", "simple"]},
    "date": {"date": ["1970-01-01", "1969-12-31", "0001-01-01", "9999-12-31", "2024-02-29"]},
    "time without time zone": {"time": ["00:00:00", "23:59:59.999999", "24:00:00"]},
    "timestamp with time zone": {
        "timestamptz": [*TIMES, "-100000000000000", "400000000000000"],
        "timestamp(6) with time zone": FINE_TIMES,
    },
    "timestamp without time zone": {
        "timestamp": [*TIMES, "-100000000000000", "400000000000000"],
        "timestamp(6)": FINE_TIMES,
    },
    "interval": {"interval": ["0", "1 year 2 months -3 days 04:05:06.789", "-0.000001 seconds", "100000 days"]},
    "json": {"json": [*DOCUMENTS, ' {"b":1,  "a":2} ']},
    "jsonb": {"jsonb": DOCUMENTS},
    "object": {"object(ignored)": ["{}", '{"a": null}', '{"a": {"b": [1, "x\\n", -0.0, {}]}, "n": 9007199254740993}']},
    "geo_point": {"geo_point": ["POINT (0 0)", "POINT (-180 90)", "POINT (9.123456789012 -0.0000001)"]},
    "geo_shape": {"geo_shape": ["POINT (1.5 2)", "POLYGON ((0 0, 1 0, 1 1, 0 0))"]},
    "float_vector": {"float_vector(2)": ["{0.5,0.25}", "{-0.0,0.1}", "{3.4028235e38,1.4e-45}"]},
    "enum": {"trip_level": ["low", "a, b", " c", "NULL"]},
    "composite": {"trip_pair": ["(,)", '(1,"")', '(-1," a,\\"b\\\\ ")']},
    "range": {"int4range": ["empty", "(,)", "[1,5)"], "tstzrange": ['["2024-01-01 00:00:00.5+00",)']},
}
NOT_IN_OBJECTS = JSON_TEXT_KINDS | CONSTRUCTED_KINDS
NOT_IN_ARRAYS = {"float_vector"}


def is_storable(kind):
    try:
        check_storable(DataType(kind, precision=9))
    except UnsupportedFeature:
        return False
    return True


def test_the_samples_cover_every_storable_kind():
    assert set(SAMPLES) == set(filter(is_storable, set(TypeKind) - {TypeKind.ARRAY})) | CONSTRUCTED_KINDS


def build_columns():
    """Return the name, the type and the values, as SQL, of each column."""
    chance, columns = random.Random(SEED), []
    declarations = [(kind, declared, texts) for kind, types in SAMPLES.items() for declared, texts in types.items()]
    for number, (kind, declared, texts) in enumerate(declarations):
        name = f"{kind.split()[0]}{number}"
        cast = "real[]::" * (kind == "float_vector") + declared
        values = [*(f"{quote_literal(text)}::{cast}" for text in texts), f"NULL::{declared}"]
        columns.append((f"a_{name}", declared, values))
        if kind not in NOT_IN_ARRAYS:
            arrays = [f"[{', '.join(items)}]" for items in (values, [], values[-1:], chance.choices(values, k=3))]
            columns.append((f"array_{name}", f"array({declared})", [*arrays, "NULL"]))
            nested = [f"[{arrays[0]}, [], NULL, {arrays[3]}]", f"[{arrays[3]}]", "[]", "NULL"]
            columns.append((f"nested_{name}", f"array(array({declared}))", nested))
        if kind not in NOT_IN_OBJECTS:
            objects = [f"{{o = {{v = {value}}}}}" for value in values]
            declared_object = f"object(strict) AS (o object(strict) AS (v {declared}))"
            columns.append((f"object_{name}", declared_object, [*objects, "NULL"]))
    return columns


COLUMNS = build_columns()


def create_table(node, name):
    columns = ", ".join(f"{column} {declared}" for column, declared, _ in COLUMNS)
    node.sql(f"CREATE TABLE {name} (id int, {columns}) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")


def read_table(node, name):
    """Return the rows with numbers as their texts, so that -0.0 and the last digit count."""
    statement = json.dumps({"stmt": f"SELECT * FROM {name} ORDER BY id"})
    status, body = request(node, "POST", "/_sql?refresh", statement)
    assert status == 200, body
    return json.loads(body, parse_float=lambda text: ("number", text))["rows"]


@pytest.fixture(scope="module")
def original(cluster):
    node, chance = cluster.nodes[0], random.Random(SEED)
    node.sql("CREATE TYPE trip_level AS ENUM ('low', 'a, b', ' c', 'NULL')")
    node.sql("CREATE TYPE trip_pair AS (n int, t text)")
    create_table(node, "trip_original")
    create_table(node, "trip_copy")
    longest = max(len(values) for _, _, values in COLUMNS)
    rows = [[values[min(number, len(values) - 1)] for _, _, values in COLUMNS] for number in range(longest)]
    rows += [[chance.choice(values) for _, _, values in COLUMNS] for _ in range(MIXED_ROWS)]
    for number, row in enumerate(rows):
        node.sql(f"INSERT INTO trip_original VALUES ({number}, {', '.join(row)})")
    stored = read_table(node, "trip_original")
    assert len(stored) == len(rows)
    yield stored
    node.sql("DROP TABLE trip_original, trip_copy")
    node.sql("DROP TYPE trip_level")
    node.sql("DROP TYPE trip_pair")


@pytest.fixture
def node(cluster, original):
    cluster.nodes[0].sql("TRUNCATE trip_copy")
    return cluster.nodes[0]


def assert_copied(node, original):
    differences = {
        name: (before, after)
        for row, copied in zip(original, read_table(node, "trip_copy"), strict=True)
        for (name, _, _), before, after in zip(COLUMNS, row[1:], copied[1:], strict=True)
        if before != after
    }
    assert not differences, "\n".join(map(str, differences.items()))


@pytest.mark.parametrize(
    ("source", "export_options", "import_options"),
    [
        ("trip_original", "compression = 'gzip'", ""),
        ("(SELECT * FROM trip_original)", "format = 'json_object'", ""),
        ("trip_original", "format = 'csv'", ", unquoted_empty_as_null = true"),
        ("trip_original", "format = 'parquet'", ""),
        ("trip_original", "format = 'parquet', native_types = true", ""),
    ],
)
def test_every_type_survives_a_file(node, original, tmp_path, source, export_options, import_options):
    node.sql(f"COPY {source} TO DIRECTORY '{tmp_path}/new/folder' WITH ({export_options})")
    node.sql(f"COPY trip_copy FROM '{tmp_path}/new/folder/*' WITH (fail_fast = true{import_options})")
    assert_copied(node, original)


@pytest.mark.parametrize("copy_format", ["text", "csv", "binary"])
def test_every_type_survives_the_copy_protocol(node, original, connect, copy_format):
    session = connect()
    with session.cursor().copy(f"COPY trip_original TO STDOUT (FORMAT {copy_format})") as copy:
        data = b"".join(copy)
    with session.cursor().copy(f"COPY trip_copy FROM STDIN (FORMAT {copy_format})") as copy:
        copy.write(data)
    assert_copied(node, original)
