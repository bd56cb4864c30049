"""Tests Prometheus' remote write and remote read against three nodes. ``tests/clients`` runs Prometheus itself."""

import contextlib
import http.client
import math
import re
import struct
from base64 import b64encode

import pytest

from cratepy.telemetry.decoders.compression import decompress
from cratepy.telemetry.decoders.prometheus.messages import ReadResponse
from harness.processes import polls
from harness.prometheus import (
    HEADERS,
    STALE,
    compress,
    encode_fields,
    encode_labels,
    encode_query,
    encode_references,
    encode_series,
    encode_version_2,
    zigzag,
)
from tests.named_limits import limits
from tests.processes.web import request

NOW = 1_767_225_600_000
ODD = "it's \"a.b\"['c'] \\ ünï"
SERIES = [
    {"__name__": "up", "job": "api", "zone": "a"},
    {"__name__": "up", "job": "api-2"},
    {"__name__": "upper", "job": "my-api", "zone": "b\nc"},
    {"__name__": "load", "job": "API", ODD: ODD},
    {"__name__": "load"},
    {"job": "nameless", "zone": "٣"},
]


def post(node, path, schema, message, **headers):
    return request(node, "POST", f"/api/v1/{path}?schema={schema}", compress(message), **HEADERS | headers)


def write(node, schema, message):
    assert post(node, "write", schema, message) == (204, b"")


def read(node, schema, *matchers, start=-(2**63), end=2**63 - 1):
    """Return the series that a query finds, each as its labels and its samples with the bytes of their values."""
    status, body = post(node, "read", schema, encode_query(start, end, matchers))
    assert status == 200, body
    (result,) = ReadResponse.FromString(decompress(body, "snappy", bytes_max=2**30)).results
    return [
        ([(label.name, label.value) for label in one.labels], pack((s.timestamp, s.value) for s in one.samples))
        for one in result.timeseries
    ]


def pack(samples):
    return [(time_ms, struct.pack("<d", value)) for time_ms, value in samples]


def select(node, table, outputs, order="1"):
    node.sql(f"REFRESH TABLE {table}")
    return node.sql(f"SELECT {outputs} FROM {table} ORDER BY {order}")["rows"]


@pytest.fixture(scope="module")
def matched(cluster):
    """Fill two tables with SERIES. In the second, which is the user's, no label has a sub-column."""
    node = cluster.nodes[0]
    node.sql(
        "CREATE TABLE prom_own.samples (time TIMESTAMPTZ, metric TEXT, labels OBJECT(IGNORED), value DOUBLE PRECISION)"
        " CLUSTERED INTO 1 SHARDS"
    )
    for schema in ("prom_matched", "prom_own"):
        for sender in cluster.nodes[:2]:
            write(sender, schema, b"".join(encode_series(labels, [(NOW, 1)]) for labels in SERIES))
        node.sql(f"REFRESH TABLE {schema}.samples")
    yield node
    node.sql("DROP TABLE prom_matched.samples, prom_own.samples")


@pytest.mark.parametrize("schema", ["prom_matched", "prom_own"])
def test_matchers_select_what_they_do_in_promql(matched, schema):
    """The reference is the definition in "Querying basics", with Python's regular expressions."""

    def accepts(labels, name, sign, value):
        text = labels.get(name, "")
        is_match = re.fullmatch(value, text, re.DOTALL | re.ASCII) if "~" in sign else text == value
        return bool(is_match) != sign.startswith("!")

    equalities = [("job", "api"), ("zone", ""), ("__name__", "up"), ("__name__", ""), (ODD, ODD), ("unknown", "")]
    patterns = [("job", "api|API"), ("job", "(?i)api.*"), ("zone", "a|"), ("zone", ".+"), ("zone", r"\d|b.c")]
    patterns += [("__name__", "up|"), ("unknown", ".*")]
    queries = [[(name, sign, value)] for name, value in equalities for sign in ("=", "!=")]
    queries += [[(name, sign, value)] for name, value in patterns for sign in ("=~", "!~")]
    queries += [[], [("job", "=~", ".*api.*"), ("zone", "!~", "a"), ("__name__", "!=", "upper")]]
    for matchers in queries:
        expected = sorted(sorted(one.items()) for one in SERIES if all(accepts(one, *each) for each in matchers))
        assert read(matched, schema, *matchers) == [(labels, pack([(NOW, 1)])) for labels in expected], matchers


def test_a_repeated_request_is_stored_once_if_the_table_has_the_key(matched):
    assert select(matched, "prom_matched.samples", "count(*), count(DISTINCT series_id)") == [[6, 6]]
    assert select(matched, "prom_own.samples", "count(*)") == [[12]]


@pytest.mark.parametrize("others", [0, 2 * limits.FEW_ROWS_MAX])
def test_the_first_of_two_values_of_one_sample_stays_and_the_reply_warns(cluster, others):
    node, schema = cluster.nodes[0], f"prom_twice_{others}"
    for time_ms in (NOW, NOW + 1):  # The second request finds the table.
        series = [({"__name__": "m"}, 1), *(({"__name__": f"o{n}"}, 0) for n in range(others)), ({"__name__": "m"}, 2)]
        body = compress(b"".join(encode_series(labels, [(time_ms, value)]) for labels, value in series))
        with contextlib.closing(http.client.HTTPConnection(node.host, node.http_port, timeout=60)) as connection:
            connection.request("POST", f"/api/v1/write?schema={schema}", body, HEADERS)
            reply = connection.getresponse()
            assert (reply.status, "same key" in reply.headers["warning"]) == (204, True)
    assert select(node, f"{schema}.samples", "count(*), sum(value)") == [[2 * (others + 1), 2]]
    node.sql(f"DROP TABLE {schema}.samples")


@pytest.mark.long
def test_label_names_beyond_the_limit_on_columns_are_kept_and_found(cluster):
    first, second, third = cluster.nodes
    series = [{"__name__": "m", **{f"l{name}": f"v{name}" for name in range(n, n + 10)}} for n in range(0, 5_000, 10)]
    # The first request fills the table, and the second finds it full.
    for node, time_ms in ((first, NOW), (second, NOW + 1)):
        write(node, "prom_names", b"".join(encode_series(labels, [(time_ms, 1)]) for labels in series))
    listed = (
        "SELECT count(*) FROM information_schema.columns WHERE table_schema = 'prom_names' AND table_name = 'samples'"
    )
    assert second.sql(listed)["rows"] == [[limits.TABLE_COLUMNS_MAX]]
    declared = second.sql(f"{listed} AND column_name LIKE 'labels[%'")["rows"][0][0]
    counted = "SELECT reason, sum(total_count) FROM sys.object_conflicts WHERE table_schema = 'prom_names' GROUP BY 1"
    assert third.sql(counted)["rows"] == [["field limit", 2 * (5_000 - declared)]]
    for statement in ("REFRESH", "OPTIMIZE"):
        third.sql(f"{statement} TABLE prom_names.samples")
        for name in (0, 989, 1_000, 4_999):
            query = (
                f"SELECT labels['l{name}'], count(*) FROM prom_names.samples WHERE labels['l{name}'] <> '' GROUP BY 1"
            )
            assert third.sql(query)["rows"] == [[f"v{name}", 2]]
        expected = [(sorted(series[-1].items()), pack([(NOW, 1), (NOW + 1, 1)]))]
        assert read(third, "prom_names", ("l4999", "=~", "v.+"), ("never", "=", "")) == expected
    first.sql("DROP TABLE prom_names.samples")


def test_values_keep_their_bits_and_both_ends_of_a_range_count(cluster):
    first, second, third = cluster.nodes
    other_nan = struct.unpack("<d", (0x7FF8000000000001).to_bytes(8, "little"))[0]
    values = [STALE, other_nan, -math.nan, math.inf, -math.inf, -0.0, 5e-324, 0.1]
    samples = [(NOW - 4 + index, value) for index, value in enumerate(values)]  # They lie in two partitions.
    assert read(first, "prom_bits") == []
    write(first, "prom_bits", encode_series({"job": "a", "__name__": "m"}, reversed(samples)))
    write(second, "prom_bits", encode_series({"__name__": "m", "job": "a", "empty": ""}, [(NOW, 99)]))
    assert select(third, "prom_bits.samples", "is_stale", "time") == [[True]] + [[False]] * 7
    labels = [("__name__", "m"), ("job", "a")]
    assert read(third, "prom_bits") == [(labels, pack(samples))]
    third.sql("OPTIMIZE TABLE prom_bits.samples WITH (max_num_segments = 1)")
    assert read(second, "prom_bits", start=NOW - 3, end=NOW + 1) == [(labels, pack(samples[1:6]))]
    assert read(second, "prom_bits", start=NOW + 4) == []
    first.sql("DROP TABLE prom_bits.samples")


@pytest.mark.parametrize("series_count", [4, 400])
def test_the_minimum_in_sql_is_the_same_wherever_a_stale_marker_is(cluster, series_count):
    node = cluster.nodes[0]
    schema = f"stale_{series_count}"
    series = []
    for number in range(series_count):
        values = [3.0, 1.0, 5.0]
        values.insert(number % 4, STALE)
        series.append(encode_series({"__name__": "m", "host": f"h{number}"}, enumerate(values, 1_700_000_000_000)))
    write(node, schema, b"".join(series))
    node.sql("REFRESH TABLE samples", schema=schema)
    frame = "PARTITION BY series_id ORDER BY time ROWS BETWEEN 3 PRECEDING AND 3 FOLLOWING"
    for query in (
        "SELECT min(value) FROM samples",
        "SELECT min(value) FROM samples GROUP BY series_id",
        "SELECT min(abs(value)) FROM samples GROUP BY labels['host']",
        "SELECT min(value) OVER (PARTITION BY series_id) FROM samples",
        f"SELECT min(value) OVER ({frame}) FROM samples",
        "SELECT array_min(array_agg(value ORDER BY time)) FROM samples GROUP BY series_id",
        "SELECT value FROM samples ORDER BY value LIMIT 1",
        "SELECT DISTINCT ON (series_id) value FROM samples ORDER BY series_id, value",
    ):
        assert {row[0] for row in node.sql(query, schema=schema)["rows"]} == {1.0}, query


def test_histograms_exemplars_and_metadata_are_stored_and_invalid_samples_named(cluster):
    node, labels = cluster.nodes[1], {"__name__": "latency"}
    spans = [(11, encode_fields((1, zigzag(offset)), (2, length))) for offset, length in ((-1, 2), (3, 1))]
    histogram = encode_fields(
        (1, 9), (3, 2.5), (4, zigzag(-2)), (6, 1), *spans, *((12, zigzag(d)) for d in (2, 3, -4)), (15, NOW)
    )
    exemplars = [(3, encode_labels({"trace_id": one}) + encode_fields((2, 0.5), (3, NOW))) for one in "ab"]
    message = encode_series(labels, more=encode_fields((4, histogram), *exemplars))
    for text in ("Old.", "New."):
        write(node, "prom_all", message + encode_fields((3, encode_fields((1, 3), (2, "latency"), (4, text)))))
    outputs = "count, sum, scale, zero_count, positive_indexes, positive_counts, negative_counts"
    assert select(node, "prom_all.histograms", outputs) == [[9, 2.5, -2, 1, [-1, 0, 4], [2, 5, 1], []]]
    assert select(node, "prom_all.exemplars", "exemplar_labels['trace_id'], value") == [["a", 0.5], ["b", 0.5]]
    assert select(node, "prom_all.metadata", "metric, type, help") == [["latency", "histogram", "New."]]

    invalid = encode_series([("a", "1"), ("a", "2")], [(NOW, 1), (NOW + 1, 1)])
    status, body = post(node, "write", "prom_all", invalid + encode_series(labels, [(NOW, 7), (2**62, 8)]))
    assert status == 400
    assert re.match(rb"3 of 4 samples were refused.*sample 1: .*repeated.*sample 4: The timestamp", body)
    assert select(node, "prom_all.samples", "value") == [[7]]
    node.sql("DROP TABLE prom_all.samples, prom_all.histograms, prom_all.exemplars, prom_all.metadata")


def test_bad_requests_get_the_statuses_of_the_specification(cluster):
    node, message = cluster.nodes[0], encode_series({"__name__": "m"}, [(NOW, 1)])
    for proto, expected in (("io.prometheus.write.v3.Request", 415), ("prometheus.WriteRequest", 204)):
        content_type = {"Content-Type": f"application/x-protobuf;proto={proto}"}
        assert post(node, "write", "prom_bad", b"", **content_type)[0] == expected
    assert post(node, "write", "prom_bad", encode_fields((4, ""), (5, b"")))[0] == 415
    assert post(node, "write", "prom_bad", message, **{"Content-Type": "text/plain"})[0] == 415
    assert post(node, "write", "prom_bad", message[:-1])[0] == 400
    assert post(node, "write", "prom_bad", bytes(33 * 2**20))[0] == 413
    assert post(node, "read", "prom_bad", encode_query(0, 1, [("job", "=~", "a)|(b")]))[0] == 400
    assert node.sql("SELECT * FROM information_schema.tables WHERE table_schema = 'prom_bad'")["rows"] == []


def test_writing_needs_dml_and_reading_needs_dql(matched):
    login = {"Authorization": "Basic " + b64encode(b"prom_user:secret").decode()}
    messages = {"write": encode_series(SERIES[0], [(NOW, 1)]), "read": encode_query(0, NOW, [])}

    def wait_for_statuses(expected):
        for _ in polls(30):
            found = [post(matched, path, "prom_matched", body, **login)[0] for path, body in messages.items()]
            if found == expected:
                return
        raise AssertionError(found)

    matched.sql("CREATE USER prom_user WITH (password = 'secret')")
    wait_for_statuses([403, 403])
    matched.sql("GRANT DML ON TABLE prom_matched.samples TO prom_user")
    wait_for_statuses([204, 403])
    matched.sql("GRANT DQL ON TABLE prom_matched.samples TO prom_user")
    wait_for_statuses([204, 200])
    assert post(matched, "write", "prom_other", messages["write"], **login)[0] == 403
    matched.sql("DROP USER prom_user")


def test_version_2_writes_the_same_series_and_counts_what_it_wrote(cluster):
    node, symbols = cluster.nodes[0], ["", "__name__", "rpc_count", "job", "api", "trace_id", "t", "Calls.", "rpc"]
    samples = [(2, encode_fields((1, 2.0), (2, time_ms), (3, NOW - 5))) for time_ms in (NOW, NOW + 1, 2**62)]
    exemplar = (4, encode_references(5, 6) + encode_fields((2, 0.5), (3, NOW)))
    first = encode_references(1, 2, 3, 4) + encode_fields(*samples, exemplar, (5, encode_fields((1, 3), (3, 7))))
    second = encode_references(1, 8) + encode_fields((3, encode_fields((1, 9), (15, NOW))), (6, NOW - 7))
    write(node, "prom_two", encode_series({"__name__": "rpc_count", "job": "api"}, [(NOW, 2)]))
    headers = HEADERS | {"Content-Type": "application/x-protobuf;proto=io.prometheus.write.v2.Request"}
    with contextlib.closing(http.client.HTTPConnection(node.host, node.http_port, timeout=60)) as connection:
        for series, expected in (([first, second], [400, "2", "1", "1"]), ([second], [204, "0", "1", "0"])):
            connection.request(
                "POST", "/api/v1/write?schema=prom_two", compress(encode_version_2(symbols, *series)), headers
            )
            (reply := connection.getresponse()).read()
            names = (f"X-Prometheus-Remote-Write-{one}-Written" for one in ("Samples", "Histograms", "Exemplars"))
            assert [reply.status, *map(reply.getheader, names)] == expected
    assert select(node, "prom_two.samples", "time, start_time") == [[NOW, None], [NOW + 1, NOW - 5]]
    assert select(node, "prom_two.histograms", "metric, count, start_time") == [["rpc", 9, NOW - 7]]
    assert select(node, "prom_two.exemplars", "metric, exemplar_labels") == [["rpc_count", {"trace_id": "t"}]]
    assert select(node, "prom_two.metadata", "metric, type, help") == [["rpc", "histogram", "Calls."]]
    node.sql("DROP TABLE prom_two.samples, prom_two.histograms, prom_two.exemplars, prom_two.metadata")


@pytest.mark.parametrize(("extra", "versions"), [("", [1, 1, 2, 1]), (", seen TIMESTAMPTZ AS now()", [1, 2, 3, 1])])
def test_metadata_is_written_only_if_it_changes_its_row(cluster, extra, versions):
    node, found = cluster.nodes[0], []
    node.sql(f"CREATE TABLE prom_meta.metadata (metric TEXT PRIMARY KEY, type TEXT, help TEXT, unit TEXT{extra})")
    for step, text in enumerate(["Old.", "Old.", "New.", "New."]):
        if step == 3:
            node.sql("DELETE FROM prom_meta.metadata WHERE metric = 'up'")
        write(node, "prom_meta", encode_fields((3, encode_fields((1, 2), (2, b"up"), (4, text.encode())))))
        ((stored, version),) = node.sql("SELECT help, _version FROM prom_meta.metadata WHERE metric = 'up'")["rows"]
        assert stored == text
        found.append(version)
    assert found == versions
    node.sql("DROP TABLE prom_meta.metadata")


def test_the_statements_of_a_remote_read_are_linear_in_its_matchers(matched):
    matchers = [("job", "!~", f"x{number}") for number in range(100)] + [("job", "=~", "api.*")]
    matchers += [(f"linear{number}", "=~", ".*") for number in range(15)]
    assert len(read(matched, "prom_matched", *matchers)) == 2
    found = matched.sql("SELECT stmt FROM sys.jobs_log WHERE stmt LIKE 'SELECT DISTINCT (labels%linear%'")["rows"]
    assert len(found) == 15
    assert max(text.count("ANY") for (text,) in found) == limits.REMOTE_READ_NARROWING_MAX
