"""Tests that queries, COPY FROM and uploads read files as other programs write them."""

import json
from decimal import Decimal

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from harness.processes import Cluster, SqlError
from tests.named_limits import limits
from tests.processes.web import request

YEAR_10000_MS = 253_402_300_800_000
WIDE = "1234567890" * 3 + "12345678.5" + "0" * 36 + "1"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("ordinary"), size=1) as cluster:
        yield cluster.nodes[0]


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(text.encode())


def run(node, sql):
    """Return the rows or the row count, and the notices."""
    notices = []
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else cursor.rowcount, notices


def stored(node, table, columns="*"):
    node.sql(f"REFRESH TABLE {table}")
    return node.sql(f"SELECT {columns} FROM {table} ORDER BY 1")["rows"]


@pytest.mark.parametrize(
    ("text", "names", "rows", "notice"),
    [
        ("id,n,n,n_2\n1,a,b,c\n", ["id", "n", "n_3", "n_2"], [[1, "a", "b", "c"]], "repeats the name 'n'"),
        ('# by "x, y\n# a, b\nid,n\n1,a\n# note\n2,b\n', ["id", "n"], [[1, "a"], [2, "b"]], "comments"),
        ("id;n\r1;a\r# note\r2;b\r", ["id", "n"], [[1, "a"], [2, "b"]], "comments"),
        ("# units: none\n# x,y\n1,2\n", ["# x", "y"], [[1, 2]], "comments"),
        ("```csv\nid,n\n1,a\n```\n", ["id", "n"], [[1, "a"]], "Markdown"),
        ("id,n\n,kg\n1,2\n3,4\n", ["id", "n"], [[None, "kg"], [1, "2"], [3, "4"]], "row of units"),
        ("id,n\n1,2\nTotal,2\n", ["id", "n"], [["1", 2], ["Total", 2]], "line 3 looks like a row of totals"),
        ("id, n\n1, a\n", ["id", "n"], [[1, " a"]], "a space follows"),
        ("#Made today, by x\nid,n\n1,a\n# a, b\n", ["id", "n"], [[1, "a"]], "comments"),
        ('#," open\nid,n\n1,a\n', ["id", "n"], [[1, "a"]], "comments"),
        ("#,n\n1,a\n", ["#", "n"], [[1, "a"]], None),
        ("colour,n\n#fff,1\n#000,2\n", ["colour", "n"], [["#fff", 1], ["#000", 2]], None),
        ('id,n\n1,"a\n# b"\n', ["id", "n"], [[1, "a\n# b"]], None),
        ('id,n\n1,"say \\"hi\\", \\\\"\n', ["id", "n"], [[1, 'say "hi", \\']], "escape"),
        ('id,n\n1,"C:\\dir\\"\n2,"\\\\host"\n', ["id", "n"], [[1, "C:\\dir\\"], [2, "\\\\host"]], None),
    ],
)
def test_the_structure_of_a_csv_file_is_detected_and_each_guess_is_reported(node, tmp_path, text, names, rows, notice):
    write(tmp_path, {"a.csv": text})
    sql = f"SELECT * FROM read_csv('{tmp_path}/a.csv')"
    found = node.sql(sql)
    assert (found["cols"], found["rows"]) == (names, rows)
    assert [notice in one for one in run(node, sql)[1]] == [True] * (notice is not None)


def test_options_override_the_guesses(node, tmp_path):
    write(tmp_path, {"a.csv": "id,n\n#1\n2,a\\\\b\n"})
    source = f"SELECT * FROM read_csv('{tmp_path}/a.csv'"
    assert node.sql(f"{source}, comment => '')")["rows"] == [["#1", None], ["2", "a\\\\b"]]
    assert node.sql(f"{source}, comment => '#', escape => '\\')")["rows"] == [[2, "a\\b"]]


def test_geojson_keeps_the_coordinates_of_different_geometries(node, tmp_path):
    shapes = [{"type": "Point", "coordinates": [1, 2.5]}, {"type": "LineString", "coordinates": [[1, 2], [3, 4.5]]}]
    features = [{"type": "Feature", "geometry": shape} for shape in shapes]
    write(tmp_path, {"a.geojson": json.dumps({"type": "FeatureCollection", "features": features}, indent=2)})
    node.sql(f"CREATE TABLE places AS SELECT * FROM read_file('{tmp_path}/a.geojson')")
    assert stored(node, "places") == [["FeatureCollection", features]]


def test_each_file_of_a_wildcard_has_its_own_titles_and_delimiter(node, tmp_path):
    write(tmp_path, {"a.csv": "Report\nk,v\n1,x\n", "b.csv": "k;v\n2;y\n", "c.csv": "A\nB\n\nv\tk\nz\t3\n"})
    rows, notices = run(node, f"SELECT k, v FROM read_csv('{tmp_path}/*.csv', sample_size => 1)")
    assert rows == [(1, "x"), (2, "y"), (3, "z")]
    assert any("c.csv: line 4 is taken for the header" in notice for notice in notices)
    node.sql("CREATE TABLE titled (k INT, v TEXT) CLUSTERED INTO 1 SHARDS")
    node.sql(f"COPY titled FROM '{tmp_path}/*.csv' WITH (auto_detect = true)")
    assert stored(node, "titled") == [[1, "x"], [2, "y"], [3, "z"]]


def test_ignore_errors_skips_the_same_rows_in_every_query_and_reports_them(node, tmp_path):
    write(tmp_path, {"a.csv": "k,v\n1,1\n2,2,2\n3,x\n4,4\n" + "5,y\n" * 30})
    source = f"read_csv('{tmp_path}/a.csv', ignore_errors => true, types => {{v = 'int'}})"
    node.sql("CREATE TABLE skipping (k INT, v INT) CLUSTERED INTO 1 SHARDS")
    for sql, expected in (
        (f"SELECT k FROM {source}", [(1,), (4,)]),
        (f"SELECT count(*) FROM {source}", [(2,)]),
        (f"SELECT sum(k) FROM {source}", [(5,)]),
        (f"INSERT INTO skipping SELECT * FROM {source}", 2),
        (f"CREATE TABLE skipping_copy AS SELECT * FROM {source}", -1),
        (f"COPY skipping FROM '{tmp_path}/a.csv' WITH (ignore_errors = true)", 2),
    ):
        found, notices = run(node, sql)
        assert (found, len(notices)) == (expected, 1 + limits.FILE_WARNINGS_MAX), sql
        assert notices[0].startswith("32 rows were skipped")
        assert "a.csv, line 3: Number of values" in notices[1]
        assert "a.csv, line 4, column v: Cannot cast value `x`" in notices[2]
    _, body = request(node, "POST", "/_upload/skipping?ignore_errors=true", b'{"k":1}\n{"k":\n{"k":3}\n')
    assert (json.loads(body)["rowcount"], "line 2" in json.loads(body)["warnings"][1]) == (2, True)


def test_folders_and_file_names_are_columns(node, tmp_path):
    folders = ("year=2023/month=01/city=a%2Fb", "year=2024/month=12/city=__HIVE_DEFAULT_PARTITION__")
    write(tmp_path, {f"{folder}/a.json": f'{{"v": {number}}}' for number, folder in enumerate(folders)})
    pattern, first = f"{tmp_path}/**/*.json", f"{tmp_path}/{folders[0]}/a.json"
    expected = [[0, 2023, "01", "a/b"], [1, 2024, "12", None]]
    assert node.sql(f"SELECT * FROM read_json('{pattern}')")["rows"] == [[0], [1]]
    assert node.sql(f"SELECT v, year, month, city FROM read_json('{pattern}')")["rows"] == expected
    assert node.sql(f"SELECT * FROM read_json('{pattern}', hive_partitioning => true)")["rows"] == expected
    assert node.sql(f"SELECT * FROM read_json('{first}', filename => true)")["rows"] == [[0, first]]
    assert node.sql(f"SELECT min(filename) FROM read_json('{pattern}')")["rows"] == [[first]]
    node.sql("CREATE TABLE hive (v INT, year INT, month TEXT, city TEXT, source TEXT) CLUSTERED INTO 1 SHARDS")
    node.sql(f"COPY hive FROM '{pattern}' WITH (filename = 'source')")
    assert stored(node, "hive", "v, year, month, city") == expected
    assert stored(node, "hive", "source")[0] == [first]
    # A file that the filter rules out is not read, so its damage goes unnoticed.
    write(tmp_path, {f"{folders[1]}/a.json": "{broken"})
    source = f"read_json('{pattern}', sample_size => 1)"
    for condition in ("year = 2023", "month = '01'", "city IS NOT NULL"):
        assert node.sql(f"SELECT v FROM {source} WHERE {condition}")["rows"] == [[0]]
    with pytest.raises(SqlError, match="year=2024"):
        node.sql(f"SELECT v FROM {source}")


def test_parquet_values_arrive_unchanged_through_every_load_path(node, tmp_path):
    mapping, wide, far = pa.map_(pa.string(), pa.int64()), pa.decimal256(76, 38), pa.timestamp("ms")
    leaves = {
        "m": (mapping, [], {}),
        "b": (pa.binary(), b"\xff\x00", "\\xff00"),
        "f": (pa.binary(2), b"\x00\x01", "\\x0001"),
        "t": (far, YEAR_10000_MS, YEAR_10000_MS),
        "d": (pa.date32(), -800_000, -800_000 * 86_400_000),
    }
    columns, expected = {"id": pa.array([1])}, {"id": 1}
    for name, (kind, value, result) in leaves.items():
        columns[name], expected[name] = pa.array([value], kind), result
        columns[f"{name}_list"], expected[f"{name}_list"] = pa.array([[value]], pa.list_(kind)), [result]
        columns[f"{name}_part"] = pa.array([{"x": value}], pa.struct([("x", kind)]))
        columns[f"{name}_map"] = pa.array([[("x", value)]], pa.map_(pa.string(), kind))
        expected[f"{name}_part"] = expected[f"{name}_map"] = {"x": result}
    selected = (
        ", ".join(expected)
        + ", narrow::double precision, narrow_part['x']::double precision, w::text, w_list[1]::text, w_part['x']::text"
    )
    columns["w"], columns["w_list"] = pa.array([Decimal(WIDE)], wide), pa.array([[Decimal(WIDE)]], pa.list_(wide))
    columns["w_part"] = pa.array([{"x": Decimal(WIDE)}], pa.struct([("x", wide)]))
    columns["narrow"] = pa.array([Decimal("12.5")], wide)
    columns["narrow_part"] = pa.array([{"x": Decimal("12.5")}], pa.struct([("x", wide)]))
    path = tmp_path / "a.parquet"
    pq.write_table(pa.table(columns), path)
    row = [*expected.values(), 12.5, 12.5, WIDE, WIDE, WIDE]
    assert node.sql(f"SELECT {selected} FROM read_parquet('{path}')")["rows"] == [row]
    node.sql("CREATE TABLE copied (id INT) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')")
    node.sql(f"COPY copied FROM '{path}'")
    assert stored(node, "copied", selected) == [row]
    for _ in range(2):
        status, body = request(node, "POST", "/_upload/uploaded", path.read_bytes())
        assert status == 200, body
    assert stored(node, "uploaded", selected) == [row, row]


def test_the_name_in_the_path_of_an_upload_is_unescaped_once(node):
    status, body = request(node, "POST", "/_upload/a%2541", b'{"k":1}\n')
    assert status == 200, body
    assert node.sql('SELECT k FROM "a%41"')["rows"] == [[1]]
