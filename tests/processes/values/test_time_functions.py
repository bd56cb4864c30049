"""The notations, operators and functions of dates, times and intervals agree with PostgreSQL on generated values."""

import datetime

import psycopg
import pytest

from tests import effort
from tests.processes.beside_postgres import assert_same, open_servers, read_texts, start_round

SEEDS = range(effort.choose(short=1, long=20))
DATES = (
    "%b %-d %Y", "%B %-d, %Y", "%d %b %Y", "%d-%b-%Y", "%b-%d-%Y", "%Y-%b-%d", "%Y/%m/%d", "%Y/%-m/%-d", "%Y.%m.%d",
    "%a, %d %b %Y", "%A, %B %d, %Y", "%Y.%j", "%d/%b/%Y", "%Y %B %d", "%Y-%m-%d", "%d%b%Y",
)  # fmt: skip
CLOCKS = ("%-I:%M %p", "%I:%M:%S%p", "%H:%M", "%-H:%-M:%-S", "%H:%M:%S.%f", "%-I:%M:%S.%f %p")
OFFSETS = ("", "", " +0530", " -08", " PST", " UTC", " America/New_York", " z")
WHOLE = ("%a %b %d %H:%M:%S %Y", "%b %d %H:%M:%S %Y PST", "%Y%m%dT%H%M%S", "%Y%m%d %H%M%S+02", "%H:%M %d %b %Y")
OF_INTERVALS = (
    "millennium", "centuries", "decade", "yr", "quarter", "mons", "day", "hours", "min", "second", "ms", "microseconds",
)  # fmt: skip
EXPRESSIONS = (
    "-i", "-t", "'took ' || i", "t || '!'", "concat(i, t)", "t::interval", "i::time", "t * 2.5", "t / 4", "i - t",
    "t < i", "i = t", "t + '90 minutes'", "date_trunc(u, i)", "date_trunc(u, ts)",
    *(f"round(date_part(u, {column}) * 1000000)" for column in ("i", "ts", "tz")),
    "date_trunc('minute', t)", "date_trunc('hr', i)", "isfinite(i)", "isfinite(d)", "isfinite(tz)",
    "date_part('julian', d)", "round(date_part('julian', tz) * 1000)", "round(date_part('ms', t) * 1000)",
    "date_part('microseconds', t)", '"timestamp"(d, t)', "timestamptz(d, t)", "timestamptz(d, z::timetz)",
    "d + z::timetz", "(z::timetz + i)::time", "(i + z::timetz)::time", "(z::timetz - i)::time",
    "z::timetz < '12:00+01'", "z::timetz >= '12:00-03'", "(z::timetz AT TIME ZONE 'Asia/Tokyo')::time",
    "(t AT TIME ZONE 'UTC')::time", "tz AT TIME ZONE date_trunc('minute', t / 2)",
    *(f"date_part('{field}', z::timetz)" for field in ("hour", "timezone", "timezone_hour", "timezone_minute")),
    "round(date_part('epoch', z::timetz) * 1000000)",
)  # fmt: skip


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with open_servers(tmp_path_factory.mktemp("times")) as sessions:
        yield sessions


def draw_moment(rng):
    return datetime.datetime(1990, 1, 1) + datetime.timedelta(microseconds=rng.randrange(45 * 365 * 86_400 * 10**6))


def draw_interval(rng):
    units = rng.sample(("millennium", "years", "mons", "week", "d", "hours", "min", "secs"), rng.randint(1, 4))
    parts = (f"{rng.choice(('', '-', '- ', '+ '))}{rng.randrange(60)} {unit}" for unit in units)
    return rng.choice((" ", ", ")).join(parts)


def as_values(texts):
    return "(VALUES " + ", ".join(f"({number}, '{text}')" for number, text in enumerate(texts)) + ") AS v (n, s)"


@pytest.mark.parametrize("seed", SEEDS)
def test_written_dates_and_times_are_read_as_postgresql_reads_them(servers, seed):
    rng = start_round(servers, seed)
    forms = [*DATES, *WHOLE, *(f"{date} {rng.choice(CLOCKS)}{rng.choice(OFFSETS)}" for date in DATES * 6)]
    texts = [rng.choice((str, str.lower))(draw_moment(rng).strftime(form)) for form in forms]
    texts = [text.replace("america/new_york", "America/New_York") for text in texts] + ["J2451187"]
    assert_same(servers, f"SELECT s, s::date, s::timestamp, s::timestamptz FROM {as_values(texts)} ORDER BY n")
    for text in rng.sample(texts, 10):
        assert_same(servers, f"SELECT '{text}'::timestamptz, %s::timestamptz, %s::date", text, text)
    clocks = [draw_moment(rng).strftime(form + zone) for form in (*CLOCKS, "%H%M%S") for zone in (" PST", " +0530")]
    parts = "s::time, s::timetz::time, date_part('timezone', s::timetz)"
    assert_same(servers, f"SELECT s, {parts} FROM {as_values([*clocks, 'allballs'])} ORDER BY n")


@pytest.mark.parametrize("seed", SEEDS)
def test_intervals_are_read_as_postgresql_reads_them(servers, seed):
    rng = start_round(servers, seed)
    texts = [draw_interval(rng) for _ in range(100)]
    texts += [".5 days", "5. days", "02:03.5", "1 day - 02:00", "P0001-02-03T04:05:06", "P00010203T040506", "P1.5Y2.5D"]
    assert_same(servers, f"SELECT s, s::interval FROM {as_values(texts)} ORDER BY n")
    assert_same(
        servers,
        "SELECT INTERVAL '1 2' DAY TO HOUR, INTERVAL '-1:02' MINUTE TO SECOND, INTERVAL '5' DAY TO HOUR,"
        " INTERVAL '1.2345' SECOND(2), INTERVAL(2) '1.2345 seconds', CAST('3' AS INTERVAL DAY), -NULL::interval,"
        " timestamp 'tomorrow 1:05 PM' - current_date, 'now'::time IS NULL, length(timeofday())",
    )


@pytest.mark.parametrize("seed", SEEDS)
def test_operators_and_functions_agree_with_postgresql(servers, seed):
    rng = start_round(servers, seed)
    rows = ["(-1, NULL, NULL, NULL, NULL, NULL, NULL, NULL)"]
    for number in range(36):
        moment, offset = draw_moment(rng), rng.choice(("+00", "+05:30", "-03:30", "-11"))
        rows.append(
            f"({number}, '{draw_interval(rng)}', '{moment.time()}', '{moment.date()}', '{moment}', '{moment}{offset}',"
            f" '{moment.time()}{offset}', '{OF_INTERVALS[number % len(OF_INTERVALS)]}')"
        )
    for session in servers:
        session.execute("DROP TABLE IF EXISTS times")
        session.execute(
            "CREATE TABLE times (n INT, i INTERVAL, t TIME, d DATE, ts TIMESTAMP, tz TIMESTAMPTZ, z TEXT, u TEXT)"
        )
        session.execute(f"INSERT INTO times VALUES {', '.join(rows)}")
    servers[0].execute("REFRESH TABLE times")
    for expression in EXPRESSIONS:
        assert_same(servers, f"SELECT n, {expression} FROM times ORDER BY n")
    assert_same(servers, "SELECT round(date_part('epoch', sum(t))), date_trunc('second', avg(t)) FROM times")


@pytest.mark.parametrize(
    "text", ["02/03/2022", "1/18/1999", "3.2.2022", "08-Jan-99", "Feb 2022", "Feb 30 2022", "Feb 3 2022 13:05 PM",
             "Feb Mar 3 2022", "Feb 3 2022 1:05 nowhere", "2022.366", "Feb 3 2022 1:05 +01 PST", "1:05 PM"]
)  # fmt: skip
def test_an_ambiguous_or_impossible_date_is_refused(servers, text):
    with pytest.raises(psycopg.Error, match="Cannot cast") as refusal:
        servers[0].execute(f"SELECT '{text}'::timestamptz")
    assert ("Write the year first" in str(refusal.value)) == (text in ("02/03/2022", "1/18/1999", "3.2.2022"))


def test_writes_and_comparisons_read_written_dates(servers):
    session = servers[0]
    session.execute("SET TIME ZONE 'Europe/Berlin'")
    session.execute("CREATE TABLE visits (at TIMESTAMPTZ, day DATE, clock TIME)")
    row = ("Feb 3 2022 1:05 PM", "3rd of February, 2022", "1:05 p.m.")
    session.execute(f"INSERT INTO visits VALUES {row}")
    session.execute("INSERT INTO visits VALUES (%s, %s, %s)", row)
    with session.cursor().copy("COPY visits FROM STDIN") as copy:
        copy.write_row(row)
    session.execute("REFRESH TABLE visits")
    found = read_texts(session, "SELECT * FROM visits WHERE day = '2022/02/03' AND at > %s", "03/Feb/2022:13:04:00")
    assert found == [[b"2022-02-03 13:05:00+01", b"2022-02-03", b"13:05:00"]] * 3
