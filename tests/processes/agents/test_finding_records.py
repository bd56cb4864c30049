"""Every word and every field of a record finds it, by whichever route it came and wherever it lies now."""

import json
import random

import pytest

from harness.processes import Cluster
from tests import effort
from tests.processes.web import request
from tests.search.mixed_records import combine, list_searches, make_record

ROUTES = ("otlp", "jsonlines", "loki", "bulk", "upload", "insert")
DAY, START_MS = "2026-03-01", 1_772_323_200_000


def encode_any(value):
    if isinstance(value, dict):
        return {"kvlistValue": {"values": encode_pairs(value)}}
    if isinstance(value, list):
        return {"arrayValue": {"values": list(map(encode_any, value))}}
    name = {str: "stringValue", int: "intValue", float: "doubleValue", bool: "boolValue"}[type(value)]
    return {name: str(value) if type(value) is int else value}


def encode_pairs(fields):
    return [{"key": key, "value": encode_any(value)} for key, value in fields.items()]


def encode_otlp(record):
    log = {
        "timeUnixNano": f"{START_MS + record.number}000000",
        "body": encode_any(record.message),
        "severityText": record.level,
        "traceId": record.trace_id,
        "attributes": encode_pairs(record.attributes),
    }
    scope_logs = {"scope": {"attributes": encode_pairs(record.scope)}, "logRecords": [log]}
    return {"resource": {"attributes": encode_pairs(record.resource)}, "scopeLogs": [scope_logs]}


def encode_stream(record):
    metadata = {**record.attributes, "level": record.level, "trace_id": record.trace_id}
    return {"stream": record.resource, "values": [[f"{START_MS + record.number}000000", record.message, metadata]]}


def encode_line(record):
    usual = {"ts": START_MS + record.number, "msg": record.message, "level": record.level, "trace.id": record.trace_id}
    return json.dumps({**usual, **record.resource, **record.attributes}) + "\n"


def write(node, route, records):
    if route == "insert":
        rows = [
            [
                *(START_MS + one.number, one.message, one.level, one.trace_id, one.attributes, one.resource),
                *(one.resource["service.name"], {"attributes": one.scope}),
            ]
            for one in records
        ]
        columns = "time, body, severity_text, trace_id, attributes, resource, service, scope"
        node.sql(f"INSERT INTO otel.logs ({columns}) VALUES (?, ?, ?, ?, ?, ?, ?, ?)", bulk_args=rows)
        return
    lines = list(map(encode_line, records))
    path, body = {
        "otlp": ("/v1/logs", json.dumps({"resourceLogs": list(map(encode_otlp, records))})),
        "jsonlines": ("/jsonlines", "".join(lines)),
        "loki": ("/loki/api/v1/push", json.dumps({"streams": list(map(encode_stream, records))})),
        "bulk": ("/elasticsearch/shipped/_bulk", "".join('{"create": {}}\n' + line for line in lines)),
        "upload": ("/_upload/otel.logs", "".join(lines)),
    }[route]
    status, reply = request(node, "POST", path, body.encode(), Content_Type="application/json")
    assert status in (200, 204), reply


def compare_with_scan(node, chance, records, stage):
    """Compare all searches of some records, and in the short form a sample of them, with a scan of all records."""
    node.sql("REFRESH TABLE otel.logs")
    assert node.sql("SELECT count(*) FROM otel.logs")["rows"] == [[len(records)]]
    for form in ("search", "search_record"):
        compare_form(node, chance, records, stage, form)


def compare_form(node, chance, records, stage, form):
    searches, is_record = [], form == "search_record"
    for record in chance.sample(records, effort.choose(short=6, long=3)):
        own = list(list_searches(record, is_record=is_record))
        assert all(search.holds(record) for search in own)
        searches += own if effort.is_long else chance.sample(own, 2)
    for search in [*searches, *(combine(chance, searches, is_record=is_record) for _ in range(len(searches) // 6))]:
        rows = node.sql(f"SELECT time FROM otel.logs WHERE {form}(body, ?)", [search.text])["rows"]
        found, expected = {time - START_MS for (time,) in rows}, {one.number for one in records if search.holds(one)}
        differing = [one for one in records if one.number in found ^ expected]
        assert not differing, f"{stage}, {form}: {search.text} misjudges {read_row(node, differing[0])}"


def read_row(node, record):
    return node.sql("SELECT _doc FROM otel.logs WHERE time = ?", [START_MS + record.number])["rows"]


@pytest.mark.parametrize("has_index", [True, False])
@pytest.mark.parametrize("seed", effort.seeds(short=1, long=3))
def test_every_search_equals_a_plain_scan(tmp_path, seed, has_index):
    chance, records = random.Random(2 * seed + has_index), []
    with Cluster(tmp_path / "nodes", size=1, settings=(f"path.repo={tmp_path}",)) as cluster:
        (node,) = cluster.nodes
        node.sql(f"SET GLOBAL ingest.logs_text_index = {has_index}")
        # The first round leaves the table below its limit on columns. Only an agent creates the table.
        for count in (5, 70):
            for route in (*chance.sample(ROUTES[:4], 4), *ROUTES[4:]):
                added = [make_record(chance, len(records) + at, route) for at in range(count)]
                write(node, route, added)
                records += added
            compare_with_scan(node, chance, records, f"{len(records)} fresh records")
            node.sql("OPTIMIZE TABLE otel.logs WITH (max_num_segments = 1)")
        assert len({name for record in records for name in record.fields}) > 2_000
        compare_with_scan(node, chance, records, "merged")
        node.sql(f"CREATE REPOSITORY archive TYPE fs WITH (location = '{tmp_path / 'archive'}')")
        node.sql(f"ALTER TABLE otel.logs PARTITION (time_partition = '{DAY}') MOVE TO REPOSITORY archive")
        compare_with_scan(node, chance, records, "cold")
