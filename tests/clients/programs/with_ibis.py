"""ibis, whose PostgreSQL backend relies on PostgreSQL's meaning of SQL. The program passes with PostgreSQL 15 too."""

import datetime
import os
from decimal import Decimal

import ibis
import pandas
import psycopg
from ibis import _

connection = psycopg.connect(os.environ["DSN"], autocommit=True)
if connection.info.parameter_status("crate_version"):
    connection.execute("SET compatibility = postgres")
db = ibis.postgres.from_connection(connection)

SUNDAY = datetime.datetime.fromisoformat("2024-01-07 01:02:03.456789")
ROWS = {
    "id": [1, 2, 3, 4],
    "site": ["north", "north", "south", None],
    "name": ["foobar", "Bar 12", "a,b", ""],
    "v": [0.1234567891, 2.5, -3.5, None],
    "n": [1, 2, 3, 4],
    "ok": [True, False, True, None],
    "at": [SUNDAY + datetime.timedelta(days=days) for days in (0, 1, 30, 400)],
    "tags": [[1, 2], [], [3], [2, 2]],
}
SCHEMA = {
    "id": "int64",
    "site": "string",
    "name": "string",
    "v": "float64",
    "n": "int32",
    "ok": "boolean",
    "at": "timestamp",
    "tags": "array<int64>",
}
t = db.create_table("ibis_readings", ibis.memtable(ROWS, schema=SCHEMA), overwrite=True)
sites = ibis.memtable({"site": ["north", "west"], "floor": [1, 2]})
by_id = {"order_by": "id"}
day = t.at.date()

#: Expressions with one value for each row.
COLUMNS = [
    (t.v, ROWS["v"]),
    (t.at, ROWS["at"]),
    (t.n / 2, [0.5, 1, 1.5, 2]),
    (t.n // 2, [0, 1, 1, 2]),
    (t.n % 3, [1, 2, 0, 1]),
    (t.n**2, [1, 4, 9, 16]),
    (t.v * 2 + 0.5, [0.7469135782, 5.5, -6.5, None]),
    (t.v.round(), [0, 2, -4, None]),
    (t.v.round(2), [0.12, 2.5, -3.5, None]),
    (t.v.floor(), [0, 2, -4, None]),
    (t.v.cast("int64"), [0, 2, -4, None]),
    (t.v.cast("decimal(5, 1)"), [Decimal("0.1"), Decimal("2.5"), Decimal("-3.5"), None]),
    (t.v.cast("string"), ["0.1234567891", "2.5", "-3.5", None]),
    ((2**t.n).log(2), [1, 2, 3, 4]),
    ((2**t.n).log2(), [1, 2, 3, 4]),
    (t.v.fill_null(0).clip(-1, 1), [0.1234567891, 1, -1, 0]),
    (t.v.isnan(), [False, False, False, None]),
    (t.ok.cast("int32"), [1, 0, 1, None]),
    (t.ok.cast("string"), ["true", "false", "true", None]),
    (t.n.cases((1, "one"), (2, "two"), else_="many"), ["one", "two", "many", "many"]),
    (t.site.isin(["north", "west"]), [True, True, False, None]),
    (t.name.re_search("ba?r"), [True, False, False, False]),
    (t.name.re_extract(r"(\d+)", 1), [None, "12", None, None]),
    (t.name.re_replace("(o+)", r"<\1>"), ["f<oo>bar", "Bar 12", "a,b", ""]),
    (t.name.contains("ar"), [True, True, False, False]),
    (t.name.startswith("foo") | t.name.endswith("b"), [True, False, True, False]),
    (t.name.upper()[1:3], ["OO", "AR", ",B", ""]),
    (t.name.find("a"), [4, 1, 0, -1]),
    (t.name.split(","), [["foobar"], ["Bar 12"], ["a", "b"], []]),
    (t.name.lpad(4, "*") + t.site, ["foobarnorth", "Bar 12north", "*a,bsouth", None]),
    (t.name.capitalize().strip(), ["Foobar", "Bar 12", "A,b", ""]),
    (t.at.day_of_week.index(), [6, 0, 1, 0]),
    (t.at.day_of_week.full_name(), ["Sunday", "Monday", "Tuesday", "Monday"]),
    (t.at.year() * 100 + t.at.month(), [202401, 202401, 202402, 202502]),
    (t.at.second(), [3] * 4),
    (t.at.millisecond(), [456] * 4),
    (t.at.microsecond(), [456789] * 4),
    (t.at.epoch_seconds() - 1704589323, [0, 86400, 2592000, 34560000]),
    (t.at.truncate("M").strftime("%Y-%m-%d"), ["2024-01-01", "2024-01-01", "2024-02-01", "2025-02-01"]),
    (t.at.bucket(hours=6).hour(), [0] * 4),
    ((t.at + ibis.interval(hours=36)).day(), [8, 9, 7, 11]),
    (day.delta(ibis.date("2024-01-01"), unit="day"), [6, 7, 36, 406]),
    (t.tags.length(), [2, 0, 1, 2]),
    (t.tags[0], [1, None, 3, 2]),
    (t.tags.contains(2), [True, False, False, True]),
    (t.tags.map(lambda x: x + 1), [[2, 3], [], [4], [3, 3]]),
    (t.n.cumsum(**by_id), [1, 3, 6, 10]),
    (t.n.lag().over(**by_id), [None, 1, 2, 3]),
    (t.n.mean().over(rows=(-1, 0), **by_id), [1, 1.5, 2.5, 3.5]),
    (ibis.row_number().over(group_by="site", **by_id), [0, 1, 0, 0]),
    (t.n - t.n.mean(), [-1.5, -0.5, 0.5, 1.5]),
]
#: Expressions with one value.
SCALARS = [
    (t.count(), 4),
    (t.site.nunique(), 2),
    (t.id.sum(where=t.ok), 4),
    (t.n.var(), 5 / 3),
    (t.n.var(how="pop"), 1.25),
    (t.n.std(), (5 / 3) ** 0.5),
    (t.n.median(), 2.5),
    (t.n.quantile(0.25), 1.75),
    (t.site.mode(), "north"),
    (t.n.corr(t.id, how="pop"), 1),
    (t.ok.any() & ~t.ok.all(), True),
    (t.ok.sum(), 2),
    (t.name.argmax(t.v), "Bar 12"),
    (t.n.collect(**by_id), [1, 2, 3, 4]),
    (t.site.group_concat("/", **by_id), "north/north/south"),
]
#: Expressions with rows.
TABLES = [
    (
        t.group_by("site").agg(c=_.count(), m=_.n.mean()).order_by("site"),
        [("north", 2, 1.5), ("south", 1, 3), (None, 1, 4)],
    ),
    (t.left_join(sites, "site").order_by("id").select("id", "floor"), [(1, 1), (2, 1), (3, None), (4, None)]),
    (t.anti_join(sites, "site").select("id").order_by("id"), [(3,), (4,)]),
    (
        t.select("site").union(sites.select("site"), distinct=True).order_by("site").limit(2, offset=1),
        [("south",), ("west",)],
    ),
    (t.site.topk(1), [("north", 2)]),
    (t.select(tag=t.tags.unnest()).distinct().order_by("tag"), [(1,), (2,), (3,)]),
    (t.filter(t.at > SUNDAY, t.n < t.n.max()).select("id").order_by("id"), [(2,), (3,)]),
    (db.sql("SELECT name, v * 2 AS twice FROM ibis_readings WHERE id = 2"), [("Bar 12", 5)]),
]


def rounded(value):
    """Return a value with its floats rounded, and with None for each of the ways in which pandas writes NULL."""
    if isinstance(value, list | tuple):
        return [rounded(item) for item in value]
    return None if pandas.isna(value) else round(value, 10) if isinstance(value, float) else value


CASES = [
    *(
        (t.select("id", found=column).order_by("id").select("found"), [(v,) for v in values])
        for column, values in COLUMNS
    ),
    *((scalar.as_table(), [(value,)]) for scalar, value in SCALARS),
    *TABLES,
]
failures = []
for query, expected in CASES:
    try:
        found = list(query.to_pandas().itertuples(index=False))
    except psycopg.Error as error:
        found = str(error)
    if rounded(found) != rounded(expected):
        failures.append(f"{db.compile(query)}\n  gave {found}\n  and not {expected}")
assert not failures, "\n".join(failures)
assert "ibis_readings" in db.list_tables()
assert db.table("ibis_readings").schema().names == tuple(SCHEMA)
assert db.table("ibis_readings").v.type().is_float64()
assert db.table("ibis_readings").tags.type().is_array()
db.drop_table("ibis_readings")
