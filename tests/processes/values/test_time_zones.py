"""Sessions in ten time zones agree with PostgreSQL around the zones' clock changes.

The long form runs every expression in every zone and in both precisions.
"""

import datetime
import http.client
import json
import random
import re
import zoneinfo

import psycopg
import pytest

from tests.effort import choose
from tests.fuzz.servers import postgres_dsn
from tests.processes.examples import text_rows

pytestmark = pytest.mark.one_node

IS_THOROUGH = choose(short=False, long=True)
#: Each zone with years in which its clocks change.
ZONES = {
    "Europe/Berlin": (1893, 2026, 2050),
    "America/New_York": (2006, 2026, 2500),
    "America/St_Johns": (2006, 2026),
    "America/Sao_Paulo": (2017, 2018),
    "America/Havana": (2024,),
    "Australia/Lord_Howe": (2024, 2040),
    "Pacific/Apia": (2011,),
    "Asia/Kathmandu": (1985,),
    "Africa/Casablanca": (2026,),
    "CET-1CEST,M3.5.0,M10.5.0/3": (2026,),
}
#: ``z`` has a time zone, ``t`` has none, ``d`` is a date, ``s`` is the text of ``t``, and ``n`` is a small number.
EXPRESSIONS = (
    "z", "z::text", "z::timestamp", "z::date", "z::time", "t::timestamptz", "d::timestamptz", "s::timestamptz",
    "(ARRAY[z, z]::timestamp[])[2]", "('{\"' || s || '\"}')::timestamptz[] = ARRAY[t::timestamptz]",
    "lower(('[' || s || ',)')::tstzrange)", "(s || ' Europe/London')::timestamptz", "(s || ' pst')::timestamptz",
    "z > t", "z = t", "d <= z", "z IN (t, d)", "coalesce(z, t)", "greatest(t, z)", "CASE WHEN n > 0 THEN z ELSE t END",
    "floor(extract(epoch FROM z - t))::int", "floor(extract(epoch FROM z))::bigint",
    "z > '2026-03-29 02:30'", "z BETWEEN '2024-01-01' AND date '2026-10-25'",
    *(f"date_trunc('{unit}', z)" for unit in ("minute", "hour", "day", "week", "month", "quarter", "year", "century")),
    "date_trunc('day', t)", "date_trunc('month', d)", "date_trunc('day', z, 'America/Havana')",
    "date_trunc('hour', z, 'UTC+3:30')", "date_trunc('day', z AT TIME ZONE 'Asia/Tokyo') AT TIME ZONE 'Asia/Tokyo'",
    "t AT TIME ZONE 'america/new_york'", "z AT TIME ZONE (CASE WHEN n > 0 THEN 'EST' ELSE 'Europe/Berlin' END)",
    "z AT TIME ZONE INTERVAL '-08:00'",
    *(f"extract({field} FROM z)" for field in ("year", "day", "hour", "minute", "isodow", "week", "isoyear")),
    *(f"extract({field} FROM z)" for field in ("timezone", "timezone_hour", "timezone_minute", "decade", "millennium")),
    "z + interval '1 day'", "z + '24 hours'", "z - interval '1 month 1 day 1 hour'", "interval '1 year' + z",
    "z + n * interval '12 hours'", "z - n * interval '1 day'", "z + interval '1 mon 1 day' * (n / 4.0)",
    "z + interval '7 days' / (abs(n) + 1)", "z + (interval '20 hours' + interval '5 hours')", "t + interval '1 day'",
    "z + make_interval(days => n, hours => 30)", "z + justify_interval(make_interval(0, n, 0, -40, 50 * n))",
    "z + justify_days(make_interval(months => 1, days => 20 * n))", "z + justify_hours(make_interval(0, 0, 0, n, -30))",
    "date_bin('90 minutes', z, '1800-01-01')", "to_char(z, 'yyyy-mm-dd HH24:MI:SS.MS TZ OF')", "to_char(z, 'FMDay HH')",
    "to_char(t, 'IYYY-IW HH24 OF')", "to_char(d, 'DD HH24 TZ')", "to_char(n * 1234, 'FM9,990.00')",
    "to_timestamp(substr(s, 1, 19), 'YYYY-MM-DD HH24:MI:SS')", "to_date(s, 'YYYY-MM-DD')", "to_timestamp(n * 86400.25)",
    "make_timestamptz(extract(year FROM t)::int, extract(month FROM t)::int, extract(day FROM t)::int, 2, 30, 1.5)",
    "make_timestamptz(2026, 3, 8, n + 4, 30, 0, 'America/New_York')", "make_date(2024, 2, 25 + n)",
    "make_timestamp(2024, 2, 29, 4 + n, 0, 0.25)", "make_time(4 + n, 5, 6.5)", "z - '1 day'::text::interval",
)  # fmt: skip
NOON_IN_BERLIN = 1_782_900_000
NOON = "SELECT extract(epoch FROM TIMESTAMPTZ '2026-07-01 12:00')"


@pytest.fixture(scope="module")
def postgres():
    with postgres_dsn() as dsn:
        if dsn is None:
            pytest.skip("needs Debian's postgresql")
        with psycopg.connect(dsn, autocommit=True, prepare_threshold=None) as connection:
            yield connection


@pytest.fixture
def db(cluster):
    with psycopg.connect(cluster.node(1).dsn, autocommit=True, options="-c search_path=zones") as connection:
        yield connection
        for (name,) in connection.execute("SHOW TABLES IN zones").fetchall():
            connection.execute(f"DROP TABLE {name}")


def value(db, text, *arguments, **options):
    return db.execute(text, arguments or None, **options).fetchone()[0]


def rows_around_changes(name, digits):
    """Return rows with moments and local times within two days of each of the zone's changes."""
    zone, chance, rows = zoneinfo.ZoneInfo("Europe/Berlin" if "," in name else name), random.Random(name), []
    for year in ZONES[name]:
        first = datetime.datetime(year, 1, 1, tzinfo=datetime.UTC)
        hours = [first + datetime.timedelta(hours=count) for count in range(366 * 24)]
        offsets = [hour.astimezone(zone).utcoffset() for hour in hours]
        for hour, before, after in zip(hours[1:], offsets, offsets[1:], strict=False):
            for minutes in (-1500, -1410, -90, -61, -30, -1, 0, 15, 30, 59, 60, 1410, 1470) if before != after else ():
                micros = chance.choice((0, chance.randrange(10**digits) * 10 ** (6 - digits)))
                moment = hour + datetime.timedelta(minutes=minutes, microseconds=micros)
                local = (moment + before).replace(tzinfo=None)
                rows.append((len(rows), moment, local, local.date(), str(local), chance.randrange(-4, 5)))
    assert rows
    return rows


def ask(db, text):
    """Return the rows as text, without the trailing zeros of fractions, which differ."""
    return [
        [re.sub(r"(\.\d*?)0+\b", r"\1", cell).replace(".+", "+").replace(".-", "-").rstrip(".") for cell in row]
        for row in text_rows(db.execute(text))
    ]


@pytest.mark.parametrize(
    ("zone", "digits"),
    [(zone, digits) for at, zone in enumerate(ZONES) for digits in ((3, 6) if IS_THOROUGH else ((3, 6)[at % 2],))],
)
def test_expressions_agree_with_postgres(db, postgres, zone, digits):
    rows, index = rows_around_changes(zone, digits), list(ZONES).index(zone)
    expressions = EXPRESSIONS if IS_THOROUGH or index < 2 else EXPRESSIONS[index % 4 :: 4]
    for connection in (db, postgres):
        connection.execute("DROP TABLE IF EXISTS moments")
        connection.execute(
            f"CREATE TABLE moments (id int PRIMARY KEY, z timestamptz({digits}), t timestamp({digits}), d date, "
            "s text, n int)"
        )
        with connection.cursor().copy("COPY moments FROM STDIN") as copy:
            for row in (*rows, (len(rows), *[None] * 5)):
                copy.write_row(row)
        connection.execute(f"SET TIME ZONE '{zone}'")
    listed = ", ".join(expressions).replace("s::timestamptz", f"s::timestamptz({digits})")
    listed = listed.replace(")::timestamptz,", f")::timestamptz({digits}),").replace(
        "::timestamp,", f"::timestamp({digits}),"
    )
    # A few rows that are read by key are computed in Python, and all rows by the kernels.
    for condition in ("true", "id IN (3, 5, 7, 20)"):
        text = f"SELECT {listed} FROM moments WHERE {condition} ORDER BY id"
        found, wanted = ask(db, text), ask(postgres, text)
        differences = {
            expression: (ours, theirs, row[0])
            for row, other in zip(found, wanted, strict=True)
            for expression, ours, theirs in zip(expressions, row, other, strict=True)
            if ours != theirs and (digits == 3 or not has_milliseconds(expression))
        }
        assert differences == {}
    start = rows[0][1].isoformat()
    for text in (
        "SELECT date_trunc('day', z), count(*) FROM moments GROUP BY 1 ORDER BY 1",
        "SELECT z FROM moments UNION SELECT t FROM moments ORDER BY 1",
        f"SELECT count(*) FROM moments WHERE z::date = '{rows[6][3]}' OR t > '{start}'::timestamptz(6) + '1 day'",
        f"SELECT generate_series('{start}'::timestamptz(6), '{start}'::timestamptz + interval '4 days', '1 day')",
    ):
        assert ask(db, text) == ask(postgres, text), text


def has_milliseconds(expression):
    """Return True if an expression casts to a type that has milliseconds here and microseconds in PostgreSQL."""
    return any(cast in expression for cast in ("timestamp[]", "timestamptz[]", "tstzrange", "t::timestamptz"))


def test_a_zone_is_set_reported_and_reset(cluster):
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True, options="-c TimeZone=europe/berlin") as db:

        def state():
            return db.info.parameter_status("TimeZone"), value(db, "SHOW TIME ZONE"), value(db, NOON) - NOON_IN_BERLIN

        assert state() == ("Europe/Berlin", "Europe/Berlin", 0)
        for statement, name, later_s in (
            ("SET TIME ZONE -3", "<-03>+03", 18_000),
            ("RESET timezone", "Europe/Berlin", 0),
            ("SET TIME ZONE INTERVAL '+05:30' HOUR TO MINUTE", "<+05:30>-05:30", -12_600),
            ("SET timezone TO 'UTC'", "UTC", 7200),
            ("BEGIN; SET LOCAL TIME ZONE 'Europe/London'", "Europe/London", 3600),
            ("COMMIT", "UTC", 7200),
            ("SET TIME ZONE LOCAL", "Europe/Berlin", 0),
        ):
            db.execute(statement)
            assert state() == (name, name, later_s), statement
        for name in ("Asia/Tokyo", "UTC", "Asia/Tokyo"):
            db.execute("SELECT set_config('TimeZone', %s, false)", [name], prepare=True)
            assert db.info.parameter_status("TimeZone") == value(db, "SELECT current_setting('TimeZone')") == name
        with pytest.raises(psycopg.errors.InvalidParameterValue, match="Mars/Olympus"):
            db.execute("SET TIME ZONE 'Mars/Olympus'")
        assert value(db, "SHOW timezone") == "Asia/Tokyo"


def test_the_start_up_parameter_counts_only_if_it_is_enabled(cluster, monkeypatch):
    node = cluster.nodes[0]
    monkeypatch.setenv("PGTZ", "Europe/Berlin")
    for statement, later_s in (
        ("SET GLOBAL cluster.use_client_time_zone = true", 0),
        ("RESET GLOBAL cluster.use_client_time_zone", 7200),
    ):
        node.sql(statement)
        with psycopg.connect(node.dsn) as db:
            assert value(db, NOON) == NOON_IN_BERLIN + later_s


def test_a_user_has_a_default_zone(cluster):
    node = cluster.nodes[0]
    node.sql("CREATE USER berliner WITH (password = 'secret')")
    try:
        node.sql("ALTER USER berliner SET timezone TO 'Europe/Berlin'")
        with psycopg.connect(node.dsn, user="berliner", password="secret", autocommit=True) as db:
            db.execute("SET TIME ZONE 'UTC'; RESET ALL")
            assert value(db, NOON) == NOON_IN_BERLIN
    finally:
        node.sql("DROP USER berliner")


def test_prepared_statements_and_plan_templates_follow_the_zone(db):
    db.execute(
        "CREATE TABLE hours AS SELECT to_timestamp(1782864000 + 3600 * n) AS z FROM generate_series(0, 23) AS g (n)"
    )
    db.execute("REFRESH TABLE hours")
    for zone, hours in (("Europe/Berlin", 2), ("UTC", 0), ("Asia/Dubai", 4)):
        db.execute(f"SET TIME ZONE '{zone}'")
        for hour, offset in ((9, "+00"), (10, "+00"), (11, "+00"), (12, ""), (13, "")):
            written, wanted = f"2026-07-01 {hour}:00{offset}", hour - (0 if offset else hours)
            assert value(db, f"SELECT count(*) FROM hours WHERE z < '{written}'") == wanted
            assert value(db, "SELECT count(*) FROM hours WHERE z < %s", written, prepare=True) == wanted


def test_every_way_to_write_reads_local_times_in_the_zone(db, cluster, tmp_path):
    local = "2026-07-01 12:00:00"
    listed, document = f'{{"{local}"}}', json.dumps({"at": local})
    db.execute("CREATE TABLE w (id int, z timestamptz, zs timestamptz[], o object AS (at timestamptz))")
    db.execute("SET TIME ZONE 'Europe/Berlin'")
    db.execute("INSERT INTO w VALUES " + ", ".join([f"(1, '{local}', '{listed}', '{document}')"] * 300))
    db.execute(f"INSERT INTO w VALUES (2, timestamp '{local}', ['{local}'], {{at = timestamp '{local}'}})")
    db.execute(f"INSERT INTO w SELECT 3, s, [s], {{at = s}} FROM unnest(['{local}']) AS u (s)")
    db.cursor().executemany("INSERT INTO w VALUES (4, %s, %s, %s)", [(local, listed, document)] * 50)
    naive = datetime.datetime.fromisoformat(local)
    db.execute("INSERT INTO w VALUES (5, %b, %b, %s)", (naive, [naive], document))
    with db.cursor().copy("COPY w FROM STDIN") as copy:
        for text in (local, "2026-07-01 10:00:00Z", "2026-07-01 12:00") * 20:
            copy.write_row((6, text, listed, document))
    db.execute("PREPARE put AS INSERT INTO w VALUES (7, $1, $2, $3)")
    db.execute(f"EXECUTE put('{local}', '{listed}', '{document}')")
    (tmp_path / "w.json").write_text(json.dumps({"id": 8, "z": "1 July 2026 12:00", "zs": [local], "o": {"at": local}}))
    (tmp_path / "w.csv").write_text(f'id,z,zs,o\n9,{local},{{{local}}},"{document.replace(chr(34), 2 * chr(34))}"\n')
    for name in ("w.json", "w.csv"):
        db.execute(f"COPY w FROM '{tmp_path / name}' WITH (shared = true)")
    connection = http.client.HTTPConnection(cluster.node(2).host, cluster.node(2).http_port)

    def post(headers, **body):
        connection.request(
            "POST", "/_sql?iso_timestamps", json.dumps(body), {"Content-Type": "application/json", **headers}
        )
        return json.load(connection.getresponse())

    berlin, row, insert = (
        {"Time-Zone": "Europe/Berlin"},
        [local, [local], {"at": local}],
        "INSERT INTO zones.w VALUES (?, ?, ?, ?)",
    )
    post(berlin, stmt=insert, args=[10, *row])
    post(berlin, stmt=insert, bulk_args=[[11, *row]] * 50)
    post(berlin, stmt=insert, bulk_args=[[12, *row], [12, NOON_IN_BERLIN * 1000, *row[1:]]])
    assert post({}, stmt=NOON)["rows"] == [[NOON_IN_BERLIN + 7200]]
    assert post(berlin, stmt=f"SELECT TIMESTAMPTZ '{local}'")["rows"] == [["2026-07-01T12:00:00+02:00"]]
    assert "Nowhere" in post({"Time-Zone": "Nowhere"}, stmt=NOON)["error"]["message"]
    connection.close()
    db.execute("REFRESH TABLE w")
    found = db.execute("SELECT DISTINCT id, z::bigint, zs[1]::bigint, o['at']::bigint FROM w ORDER BY 1").fetchall()
    assert found == [(number, *[NOON_IN_BERLIN * 1000] * 3) for number in range(1, 13)]
    with db.cursor().copy("COPY (SELECT z, zs FROM w) TO STDOUT") as copy:
        assert set(map(bytes, copy)) == {f'{local}.000+02\t{{"{local}.000+02"}}\n'.encode()}
    files = f"read_csv('{tmp_path / 'w.csv'}', types => {{z = 'timestamptz'}}"
    assert value(db, f"SELECT extract(epoch FROM z) FROM {files})") == NOON_IN_BERLIN
    assert value(db, f"SELECT extract(epoch FROM z) FROM {files}, timezone => 'UTC')") == NOON_IN_BERLIN + 7200


def test_a_table_fixes_its_literals_and_computes_in_utc_and_a_view_follows_the_zone(db):
    db.execute("SET TIME ZONE 'Asia/Tokyo'")
    db.execute(
        "CREATE TABLE p (z timestamptz CHECK (z >= '2026-01-01'), day AS date_trunc('day', z), d date AS z, "
        "since timestamptz DEFAULT '2026-01-01') CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)"
    )
    db.execute("INSERT INTO p (z) VALUES ('2026-01-02 05:00'), ('2026-01-02 12:00'), ('2026-01-09 12:00')")
    with pytest.raises(psycopg.errors.CheckViolation):
        db.execute("INSERT INTO p (z) VALUES ('2025-12-31 23:00')")
    first = ["2026-01-01 09:00:00+09", "2026-01-01", "2026-01-01 00:00:00+09"]
    assert ask(db, "SELECT day, d, since FROM p ORDER BY z LIMIT 1") == [first]
    for condition in ("z::date = '2026-01-02'", "date_trunc('day', z) = '2026-01-02'", "z < '2026-01-03'"):
        assert value(db, f"SELECT count(*) FROM p WHERE {condition}") == 2
    db.execute("CREATE VIEW days AS SELECT count(DISTINCT z::date) FROM p")
    assert value(db, "SELECT * FROM days") == 2
    db.execute("RESET timezone")
    assert value(db, "SELECT * FROM days") == 3
    db.execute("DROP VIEW days")


def test_the_current_date_and_time_are_local(db):
    for zone in ("Pacific/Kiritimati", "Pacific/Pago_Pago"):
        db.execute(f"SET TIME ZONE '{zone}'")
        now, date, local, time, with_offset, age = db.execute(
            "SELECT now(), current_date, localtimestamp, localtime, current_time, age(current_date)"
        ).fetchone()
        assert (date, local, time, age) == (now.date(), now.replace(tzinfo=None), now.time(), datetime.timedelta())
        assert with_offset.utcoffset() == now.utcoffset() == now.astimezone(zoneinfo.ZoneInfo(zone)).utcoffset()


def test_the_listed_zones_agree_with_postgres(db, postgres):
    for table, key in (("pg_timezone_names", "name"), ("pg_timezone_abbrevs", "abbrev")):
        text = f"SELECT {key}, abbrev, utc_offset, is_dst FROM {table}"
        ours, theirs = ({row[0]: row for row in one.execute(text)} for one in (db, postgres))
        common = sorted(ours.keys() & theirs.keys())
        assert len(common) > 0.95 * len(ours) > 50
        assert [ours[name] for name in common] == [theirs[name] for name in common]


def test_a_stored_interval_keeps_its_hours_in_a_time_zone(cluster):
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as session:
        session.execute("SET TIME ZONE 'Europe/Berlin'")
        session.execute("CREATE TABLE stored_pauses (id INT, pause INTERVAL)")
        rows = ", ".join(f"({number}, '24 hours')" for number in range(20))
        for values in ("(20, '24 hours')", rows):
            session.execute(f"INSERT INTO stored_pauses VALUES {values}")
        hours = "SELECT DISTINCT extract(hour FROM TIMESTAMPTZ '2026-10-24 12:00' + pause) FROM stored_pauses"
        assert session.execute(hours).fetchall() == [(11,)]
        session.execute("DROP TABLE stored_pauses")
