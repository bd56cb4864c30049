"""Tests that uploads, COPY FROM, queries and data frames read log files, their times and their keys."""

import datetime
import gzip
import itertools
import json
import random
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import cratepy
from harness.processes import Cluster, SqlError
from tests.execution.external.files.sample_logs import LOGS
from tests.processes.web import request

NINE_US = 1_772_528_400_000_000  # 2026-03-03 09:00:00 UTC
ONE_SHARD = "CLUSTERED INTO 1 SHARDS"
JAVA = (
    "2026-03-03 09:00:01,500 ERROR 7 failed\njava.io.IOException: full\n\tat a.B.c(B.java:1)\n"
    "2026-03-03 09:00:02,000 INFO 8 next\n"
)
PATTERN = r"^(?P<time>\S+ \S+) (?P<level>(INFO|ERROR)) (?P<thread>\d+) (?P<message>.*)"
_NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("log_files"), size=1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def table():
    return f"t{next(_NUMBERS)}"


def upload(node, table, body, status=200, **options):
    body = body if isinstance(body, bytes) else body.encode()
    found, reply = request(node, "POST", f"/_upload/{table}?{urlencode(options)}", body)
    assert found == status, reply
    return json.loads(reply)


def copy(node, table, path, body, **options):
    path.write_bytes(body if isinstance(body, bytes) else body.encode())
    given = ", ".join(f"{name} = '{value}'" for name, value in options.items())
    return node.sql(f"COPY {table} FROM '{path}'" + f" WITH ({given})" * bool(given))


def stored(node, table, columns="*", order="1"):
    node.sql(f"REFRESH TABLE {table}")
    return node.sql(f"SELECT {columns} FROM {table} ORDER BY {order}")["rows"]


def micros(column):
    return f"(extract(epoch FROM {column})::numeric(20, 6) * 1000000)::bigint - {NINE_US}"


def has_warning(reply, text):
    return any(text in warning for warning in reply.get("warnings", ()))


def to_json(*rows):
    return "".join(json.dumps(row) + "\n" for row in rows)


# --- lines -----------------------------------------------------------------------------------------------------------


def test_an_upload_and_a_copy_of_a_log_keep_each_line(node, table, tmp_path):
    text = LOGS["hadoop"] + "\n" + LOGS["spark"]
    reply = upload(node, table, gzip.compress(text.encode()))
    assert has_warning(reply, "read as lines")
    assert stored(node, table) == [list(pair) for pair in enumerate(text.splitlines(), 1)]
    assert copy(node, table, tmp_path / "app.log.1", text)["rowcount"] == reply["rowcount"] == 7
    assert upload(node, table, "", format="lines")["rowcount"] == 0


def test_an_access_log_is_split(node, table):
    upload(node, table, LOGS["access"] + "cut off\n")
    columns = f"{micros('time')}, remote_addr, remote_user, method, path, status, bytes, referer, user_agent"
    assert stored(node, table, columns, "line_number") == [
        [-3_599_000_000, "192.0.2.1", "ann", "GET", "/a?b=1,2", 200, 512, None, "Mozilla (KHTML, like)"],
        [25_202_000_000, "2001:db8::1", None, None, None, 400, None, "http://a/", 'say \\"hi\\"'],
        [3_000_000, "192.0.2.1", None, "POST", "/", 204, 0, None, None],
        [None] * 9,
    ]
    assert stored(node, table, "message", "line_number") == [[one] for one in (LOGS["access"] + "cut off").split("\n")]


@pytest.mark.parametrize("route", ["upload", "copy"])
def test_both_forms_of_syslog_are_split(node, table, tmp_path, route):
    text = LOGS["syslog"] + "Feb 30 09:00:06 gate cron[1]: no such day\n"
    if route == "upload":
        reply = upload(node, table, text, year=2026)
    else:
        node.sql(f"CREATE TABLE {table} (line_number INT) {ONE_SHARD} WITH (column_policy = 'dynamic')")
        reply = copy(node, table, tmp_path / "messages", text, year=2026)
    assert has_warning(reply, "such as line 6")
    columns = f"{micros('time')}, facility, severity, host, program, pid, message_id, structured_data, message"
    assert stored(node, table, columns, "line_number") == [
        [1_000_000, None, None, "gate", "sshd(pam_unix)", "411", None, None, "check pass; user unknown"],
        [864_002_000_000, "auth", "crit", "gate", "kernel", None, None, None, "usb 1-1, new device"],
        [-3_596_876_544, None, None, "gate", "systemd", "1", None, None, "Started."],
        [4_003_000, "local4", "notice", "gate", "app", None, "ID47", '[a@1 b="c\\]"][d]', "done"],
        [5_000_000, None, None, "gate", None, None, None, None, "last message repeated 2 times"],
        [*[None] * 8, "Feb 30 09:00:06 gate cron[1]: no such day"],
    ]


def test_a_time_without_a_year_is_in_the_past_year_and_in_the_given_zone(node, tmp_path):
    day = datetime.datetime.now(datetime.UTC).replace(hour=12, minute=0, second=0) - datetime.timedelta(days=300)
    (tmp_path / "a").write_text(f"{day:%b %d %H:%M:%S} gate cron[1]: ran\n")
    reply = node.sql(f"SELECT time FROM read_lines('{tmp_path}/a', timezone => 'Asia/Tokyo')")
    assert reply["rows"] == [[(int(day.timestamp()) - 9 * 3600) * 1000]]
    assert has_warning(reply, "no year")


def test_a_recognized_log_stays_whole_in_a_table_that_lacks_its_columns(node, table, tmp_path):
    node.sql(f"CREATE TABLE {table} (line TEXT) {ONE_SHARD}")
    for reply in (upload(node, table, LOGS["syslog"]), copy(node, table, tmp_path / "a.log", LOGS["syslog"])):
        assert has_warning(reply, "kept whole")
    assert stored(node, table) == [[line] for line in sorted(2 * LOGS["syslog"].splitlines())]


def test_a_pattern_gives_typed_columns_and_a_stack_trace_joins_its_line(node, table, tmp_path):
    upload(node, table, JAVA, pattern=PATTERN, multiline="true")
    upload(node, table, JAVA, pattern=PATTERN, multiline=r"^\d{4}-")
    copy(node, table, tmp_path / "a", JAVA, pattern=PATTERN, multiline="true")
    assert stored(node, table, f"line_number, {micros('time')}, level, thread, message") == [
        *3 * [[1, 1_500_000, "ERROR", 7, "failed\njava.io.IOException: full\n\tat a.B.c(B.java:1)"]],
        *3 * [[4, 2_000_000, "INFO", 8, "next"]],
    ]


def test_a_line_that_does_not_match_is_an_error_if_the_table_has_no_place_for_it(node, table, tmp_path):
    node.sql(f"CREATE TABLE {table} (level TEXT, thread INT) {ONE_SHARD}")
    pattern = r" (?P<level>[A-Z]+) (?P<thread>\d+)"
    assert "line 2: The line does not match" in upload(node, table, JAVA, 400, pattern=pattern)["error"]["message"]
    assert has_warning(copy(node, table, tmp_path / "a", JAVA, pattern=pattern), "2 of 4 rows could not be written")
    assert stored(node, table) == [["ERROR", 7], ["INFO", 8]]
    with pytest.raises(SqlError, match="Column message unknown"):
        copy(node, table, tmp_path / "a", JAVA, pattern=pattern, multiline="true")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"pattern": "(?P<a>"}, "Invalid value for argument 'pattern'"),
        ({"pattern": "nginx"}, "it is 'access_log', 'syslog', or"),
        ({"pattern": "(?P<a>.)(?P<a>.)"}, "Invalid value for argument 'pattern'"),
        ({"multiline": "(?=a)"}, "Invalid value for argument 'multiline'"),
        ({"pattern": "syslog", "format": "csv"}, "needs format = 'lines'"),
        ({"pattern": PATTERN, "time_field": "level"}, "`ERROR` of the group level is no time"),
        ({"pattern": PATTERN, "time_field": "when"}, "has to name a group"),
        ({"time_unit": "days"}, "one of 's', 'ms', 'us', 'ns'"),
        ({"time_unit": "s"}, "needs time_field"),
        ({"year": "26"}, "four digits"),
    ],
)
def test_an_invalid_option_is_refused(node, table, options, message):
    assert message in upload(node, table, JAVA, 400, **options)["error"]["message"]


# --- times -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("value", "unit", "expected_us"),
    [
        (1_772_528_401, "s", 1_000_000),
        (1_772_528_400.25, None, 250_000),
        (1_772_528_400_123.5, "ms", 123_500),
        ("1772528400123456", "us", 123_456),
        (1_772_528_400_123_456_789, None, 123_456),
        ("2026-03-03T10:00:00.123456789+01:00", None, 123_456),
    ],
)
def test_every_format_reads_the_named_time(node, table, tmp_path, value, unit, expected_us):
    options = {"time_field": "at.time"} | ({"time_unit": unit} if unit else {})
    pq.write_table(pa.table({"at.time": [value]}), tmp_path / "a.parquet")
    files = {
        "a.json": to_json({"at.time": value}),
        "a.csv": f"at.time\n{value}\n",
        "a.parquet": (tmp_path / "a.parquet").read_bytes(),
    }
    for name, body in files.items():
        for reply in (upload(node, table, body, **options), copy(node, table, tmp_path / name, body, **options)):
            warnings = [warning.removeprefix("COPY FROM: ") for warning in reply.get("warnings", ())]
            assert warnings == (["the nanoseconds of the times are cut off"] if "123456789" in str(value) else [])
    assert stored(node, table, micros("at_time")) == [[expected_us]] * 6


def test_a_unit_alone_applies_to_the_timestamps_of_the_table(node, table, tmp_path):
    node.sql(f"CREATE TABLE {table} (ts TIMESTAMPTZ, n BIGINT) {ONE_SHARD}")
    upload(node, table, "ts,n\n1772528401,5\n", time_unit="s")
    copy(node, table, tmp_path / "a.csv", "ts,n\n1772528401,5\n", time_unit="s")
    assert stored(node, table, f"{micros('ts')}, n") == [[1_000_000, 5]] * 2


@pytest.mark.parametrize(("number", "fault"), [(1_772_528_400, "January 1970"), (NINE_US, "beyond the year 9999")])
def test_every_route_warns_about_implausible_times(node, table, tmp_path, number, fault):
    node.sql(f"CREATE TABLE {table} (ts TIMESTAMPTZ) {ONE_SHARD}")
    pq.write_table(pa.table({"ts": [number]}), tmp_path / "a.parquet")
    files = {
        "a.json": to_json({"ts": number}, {"ts": 0}),
        "b.json": to_json({"ts": str(number)}, {}),
        "a.csv": f"ts\n{number}\n",
        "a.parquet": (tmp_path / "a.parquet").read_bytes(),
    }
    for name, body in files.items():
        assert has_warning(upload(node, table, body), fault), name
        assert has_warning(copy(node, table, tmp_path / name, body), "time_unit = "), name
        query = f"SELECT ts FROM read_file('{tmp_path / name}', types => {{ts = 'timestamptz'}})"
        assert has_warning(node.sql(query), fault), name
    with cratepy.connect(node.url) as database:
        assert fault in database.insert(table, {"ts": [number]}).warnings[0]
    notices = []
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        with connection.cursor().copy(f"COPY {table} FROM STDIN") as stream:
            stream.write(f"{number}\n")
    assert fault in notices[0]


def test_seconds_among_other_times_and_in_objects_cause_a_warning_too(node, table, tmp_path):
    node.sql(f"CREATE TABLE {table} (ts TIMESTAMPTZ, day DATE, o OBJECT AS (at TIMESTAMPTZ)) {ONE_SHARD}")
    for rows, warning in (
        ([{"ts": 1_772_528_400.5}, {"ts": 1_772_528_401}], "some in January 1970"),
        ([{"ts": 1_772_528_400_000}, {"ts": 1_772_528_401}], "some in January 1970"),
        ([{"o": {"at": NINE_US}}, {"o": None}], "o['at'] are numbers like"),
    ):
        assert has_warning(upload(node, table, to_json(*rows)), warning)
        assert has_warning(copy(node, table, tmp_path / "a.json", to_json(*rows)), warning)
    assert "warnings" not in upload(node, table, to_json(*({"ts": 2 * 10**digits} for digits in range(9, 13))))
    (warning,) = upload(node, table, to_json({"day": 1_772_528_401}))["warnings"]
    assert warning.endswith("all in January 1970")  # A date cannot be a time field.


# --- keys ------------------------------------------------------------------------------------------------------------


def test_a_table_from_json_takes_later_keys_and_a_preview_adds_none(node, table):
    upload(node, table, to_json({"n": 1}))
    later = to_json({"n": 2, "ms": 5, "http.status": 200, "tags": {"a": [1]}, "at": "2026-03-03T09:00:00Z"})
    upload(node, table, later, preview="true")
    assert stored(node, table) == [[1]]
    upload(node, table, later)
    upload(node, table, to_json({"n": 3, "ms": 0.5, "http.status": 2.5}))
    assert stored(node, table, "n, ms, http_status, tags, at") == [
        [1, None, None, None, None],
        [2, 5, 200, {"a": [1]}, NINE_US // 1000],
        [3, 0.5, 2.5, None, None],
    ]


@pytest.mark.parametrize("seed", range(6))
def test_each_key_keeps_a_column_of_its_own_on_every_route(node, table, tmp_path, seed):
    """Each value is its key. Only an upload of JSON brings a key without dots after its twin with dots."""
    chance, keys = random.Random(seed), ["a.b.c", "a_b.c", "a.b_c", "a_b_c", "log.level"]
    sent = []
    with cratepy.connect(node.url) as database:
        for number in range(8):
            row = {key: key for key in chance.sample(keys, chance.randint(1, 4))} | {"n": str(number)}
            route = chance.choice(["upload", "frame"] + ["json", "parquet"] * bool(number))
            if route == "upload" or (number and "a_b_c" in row and "a_b_c" not in sent):
                upload(node, table, to_json(row))
            elif route == "frame":
                database.insert(table, [row])
            elif route == "json":
                assert copy(node, table, tmp_path / "a.json", to_json(row))["rowcount"] == 1
            else:
                pq.write_table(pa.Table.from_pylist([row]), tmp_path / "a.parquet")
                assert node.sql(f"COPY {table} FROM '{tmp_path}/a.parquet'")["rowcount"] == 1
            sent += row.keys() - {"n"}
    columns = [[value for value in column if value in keys] for column in zip(*stored(node, table), strict=True)]
    assert sorted(filter(None, columns)) == sorted([key] * sent.count(key) for key in set(sent))


def test_concurrent_uploads_agree_about_the_columns_of_new_keys(node, table):
    upload(node, table, to_json({"n": 0}))
    keys = ["a.b.c", "a_b.c", "a.b_c"] * 2
    with ThreadPoolExecutor(len(keys)) as pool:
        list(pool.map(lambda key: upload(node, table, to_json({key: key})), keys))
    columns = [list(filter(None, column)) for column in zip(*stored(node, table), strict=True)]
    assert sorted(columns[1:]) == sorted([key, key] for key in keys[:3])


def test_a_key_keeps_its_column_beside_a_key_that_has_taken_its_name(node, table):
    upload(node, table, to_json({"n": 1, "_id": "system", "a.b": "dotted"}))
    upload(node, table, to_json({"n": 2, "id": "plain", "a.b": "dotted", "a_b": "plain"}))
    for number in (3, 4):
        row = {"n": number, "_id": "system", "id": "plain", "a.b": "dotted", "a_b": "plain", "a_b_2": "numbered"}
        upload(node, table, to_json(row))
    rows = stored(node, table, "id, id_2, a_b, a_b_2, a_b_2_2", "n")
    assert rows[1:] == [
        [None, "plain", "dotted", "plain", None],
        *2 * [["system", "plain", "dotted", "plain", "numbered"]],
    ]
    assert len(stored(node, table)[0]) == 6


def test_a_column_that_any_write_has_added_belongs_to_its_name(node, table):
    upload(node, table, to_json({"n": 1}))
    node.sql(f"INSERT INTO {table} (n, user_id) VALUES (2, 'plain')")
    upload(node, table, to_json({"n": 3, "user.id": "dotted"}))
    assert stored(node, table) == [[1, None, None], [2, "plain", None], [3, None, "dotted"]]


def test_simplified_names_match_however_a_heading_is_punctuated(node, table):
    for number, heading in enumerate(("Order No", "Order No.", "Order. No")):
        assert "warnings" not in upload(node, table, f"{heading},n\n{number},1\n", normalize_names="true")
    assert stored(node, table, "order_no") == [[0], [1], [2]]


def test_one_column_of_text_is_doubted_unless_its_name_or_the_table_shows_that_it_is_csv(node, table):
    assert has_warning(upload(node, table, "name\nAnn\n"), "format => 'lines'")
    assert "warnings" not in upload(node, table, "name\nBob\n")
    assert not has_warning(upload(node, f"{table}_named.csv", "name\nAnn\n"), "format => 'lines'")


def test_an_export_goes_back_into_the_columns_that_it_names(node, table, tmp_path):
    upload(node, table, to_json({"user.id": "dotted"}))
    upload(node, table, to_json({"user.id": "dotted", "user_id": "plain"}))
    copy(node, table, tmp_path / "a.json", to_json({"user_id": "dotted", "user_id_2": "plain"}))
    assert stored(node, table, "user_id, user_id_2", "2") == [["dotted", "plain"]] * 2 + [["dotted", None]]


def test_a_strict_table_takes_a_key_with_dots_only_into_a_column_that_no_other_key_has(node, table, tmp_path):
    node.sql(f"CREATE TABLE {table} (log_level TEXT) {ONE_SHARD}")
    row = to_json({"log.level": "warn"})
    for reply in (upload(node, table, row), copy(node, table, tmp_path / "a.json", row)):
        assert has_warning(reply, "goes to the column log_level")
    upload(node, f"{table}_csv", "user_id,n\na,1\n")
    assert "belongs to another key" in upload(node, f"{table}_csv", "user.id,n\nb,2\n", 404)["error"]["message"]
    with pytest.raises(SqlError, match=r"Column user\.id unknown"):
        copy(node, f"{table}_csv", tmp_path / "a.csv", "user.id,n\nb,2\n")
