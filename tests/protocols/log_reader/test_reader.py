"""Tests what the reader of log records takes from fields and bodies, through the decoders of all protocols."""

import json
import random

import pytest
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

from cratepy.protocols.log_reader.context import FieldNames
from cratepy.telemetry.decoders.otlp.decoder import decode_export_request
from cratepy.telemetry.decoders.shippers.json_lines import decode_json_lines
from harness import shippers
from tests import effort
from tests.named_limits import limits
from tests.protocols.log_reader.logger_lines import (
    ISO,
    LINES,
    LOCAL,
    SECOND_US,
    WITHOUT_DATE,
    WITHOUT_LEVEL,
    make_line,
)
from tests.telemetry.decoders.shippers.test_shippers import ARRIVAL_US, NOW_NS, decode, decode_one, make_target


def decode_otlp(records):
    body = ExportLogsServiceRequest(resource_logs=[{"scope_logs": [{"log_records": records}]}]).SerializeToString()
    (batch,), outcome = decode_export_request(body, signal="logs", is_json=False, schema="s", now_us=ARRIVAL_US)
    assert not outcome.refused
    rows = zip(batch.rows.to_pylist(), batch.rows["time"].cast("int64").to_pylist(), strict=True)
    return [row | {"time": time_us, "attributes": json.loads(row["attributes"])} for row, time_us in rows]


def summarize(rows):
    return [
        [row.get(name) for name in ("time", "severity_text", "severity_number", "body", "attributes")] for row in rows
    ]


@pytest.mark.parametrize("name", LINES)
def test_a_line_gives_its_time_and_level_and_stays_whole(name):
    line = make_line(name)
    row = decode_one({"message": line})
    assert row["body"] == line
    for found in (row, decode("lines", line.encode())[0][0]):
        assert found["time"] in ((ARRIVAL_US,) if name in WITHOUT_DATE else (SECOND_US, SECOND_US + 120_000))
        assert found.get("severity_number") == (None if name in WITHOUT_LEVEL else 13)


@pytest.mark.parametrize("seed", effort.seeds(short=8, long=400))
def test_all_protocols_read_whole_and_damaged_lines_alike(seed):
    chance, time_ns, lines = random.Random(seed), NOW_NS * (seed % 4 > 0), []
    names = [name for name, line in LINES.items() if seed % 2 or not {"{", "=", "|"} & set(line)]
    for line in map(make_line, chance.choices(names, k=400)):
        at = chance.randrange(len(line))
        lines.append(line[:at] + chance.choice(["", "0", "99", "\n", "²", "\\", '"', "[", line[at]]) + line[at + 1 :])
    expected = summarize(decode_one({"message": line} | ({"ts": time_ns} if time_ns else {})) for line in lines)
    assert [row[3] for row in expected] == lines
    streams = [({}, [(time_ns, line, {}) for line in lines])]
    assert summarize(decode("loki protobuf", shippers.encode_loki_message(streams))[0]) == expected
    records = [{"observed_time_unix_nano": time_ns, "body": {"string_value": line}} for line in lines]
    *rows, last = decode_otlp([*records, {"severity_number": 9, "body": {"string_value": "level=error a=1"}}])
    assert summarize(rows) == expected
    assert summarize([last]) == [[ARRIVAL_US, None, 9, "level=error a=1", {}]]


@pytest.mark.parametrize(
    "line",
    [
        *("no ERROR was found", "Error rates are fine", "INFORMAL note", "alert sent to ann", "LOG IN failed"),
        *(
            f"the job of {LOCAL} has ended",
            "GET /ERROR 200",
            "x=1 is the answer",
            "{not json}",
            "a | b",
            "3 ERROR pages",
        ),
        *("2026-02-30 09:00:01 no such day", "2099-01-01 00:00:00 is far ahead", "03/04/2026 09:00:01 is ambiguous"),
        *("1234567890.12 EUR paid", "FINE WINE sold", "err: <nil>", "trace: 4bf92f35", "<999> left", "TRACE /a 405"),
        '{"a":' * 20 + "1" + "}" * 20,
        pytest.param("a=1 " * limits.LOG_BODY_CHARS_MAX, id="long"),
    ],
)
def test_an_ordinary_message_gives_nothing(line):
    assert summarize([decode_one({"message": line})]) == [[ARRIVAL_US, None, None, line, {}]]


@pytest.mark.parametrize(
    "rest",
    [
        *("no ERROR found", "GET /a/ERROR 200", "retried after error: none", "java.lang.ERROR x"),
        *("192.0.2.1 TRACE / - 80", "status: FAIL", "error rate is 0", "Debug mode: off"),
    ],
)
def test_a_level_within_the_message_does_not_count(rest):
    assert "severity_text" not in decode_one({"message": f"{LOCAL} {rest}"})


def test_the_fields_of_a_body_become_attributes_and_replace_nothing():
    inner = {"time": ISO, "level": "error", "a": {"b": 2**64}, "file": "in", "traceId": "ab" * 16, "service": "shop"}
    row = decode_one({"ts": NOW_NS, "severity": "info", "file": "out", "message": json.dumps(inner)})
    assert (row["time"], row["severity_text"], row["trace_id"]) == (NOW_NS // 1000, "info", "ab" * 16)
    assert row["attributes"] == {"time": ISO, "level": "error", "a.b": str(2**64), "file": "out", "service": "shop"}
    assert (row["service"], decode_one({"job": "tail", "message": json.dumps(inner)})["service"]) == ("shop", "tail")
    line = 'level=warn status=502 took=0.25 zip=007 v=1.10 ok=true n="5" say="a \\"b\\" c=d" none= level=x cut="of'
    row = decode_one({"message": line})
    expected = {"status": 502, "took": 0.25, "zip": "007", "v": "1.10", "ok": True, "n": "5", "say": 'a "b" c=d'}
    assert (row["severity_text"], row["attributes"]) == ("warn", expected | {"none": ""})


@pytest.mark.parametrize("duration", [12, 0.25, 250_000_000, 999_999_999, "3000000000", 2 * 10**11, "00:00:01.5", "2s"])
def test_a_duration_called_time_stays_an_attribute(duration):
    for more, time_us in (({}, ARRIVAL_US), ({"ts": NOW_NS}, NOW_NS // 1000)):
        row = decode_one({"time": duration, "msg": "", **more})
        assert (row["time"], row["attributes"]) == (time_us, {"time": duration})


@pytest.mark.parametrize(
    ("value", "time_s"), [(1_234_567_890, 1_234_567_890), ("1500000000", 15 * 10**8), (9 * 10**17, 9 * 10**8)]
)
def test_an_old_time_is_no_duration(value, time_s):
    assert decode_one({"time": value})["time"] == time_s * 10**6


def test_the_time_of_pino_yields_to_no_field_of_the_application():
    assert decode_one({"time": SECOND_US // 1000, "ts": "1500000000.000100"})["time"] == SECOND_US


def test_the_fields_that_earlier_versions_left_among_the_attributes_stay_there():
    for name in ("Timestamp", "t"):
        document = {name: ISO, "Message": "slow", "level_name": "gold", "LogLevel": "Warning"}
        assert summarize([decode_one(document)]) == [[SECOND_US + 120_000, "Warning", 13, "slow", document]]
    assert "severity_text" not in decode_one({"Level": 3, "level_name": "gold"})


def test_a_number_called_time_yields_to_another_time_unless_it_is_named():
    document = {"time": 1_700_000_000, "ts": NOW_NS}
    assert decode_one(document)["time"] == NOW_NS // 1000
    assert decode_one(document | {"time": 250_000_000}, time_field="time")["time"] == 250_000_000 * 10**6


@pytest.mark.parametrize(
    ("document", "named", "is_proof"),
    [
        ({"date": ISO, "msg": ""}, (), False),
        ({"datetime": ISO, "msg": ""}, (), False),
        ({"date": 1774256401.12, "msg": ""}, (), False),
        ({"msg": f"{ISO} paid"}, (), False),
        ({"date": ISO, "msg": ""}, ("date",), True),
        ({"date": 1774256401.12, "log": "from Fluent Bit"}, (), True),
    ],
)
def test_only_the_time_of_a_logger_or_a_shipper_can_prove_a_retry(document, named, is_proof):
    (batch,), _ = decode_json_lines(json.dumps(document).encode(), make_target(), FieldNames(time=named))
    assert batch.rows["time"].cast("int64").to_pylist() == [SECOND_US + 120_000]
    assert batch.sent.times_ns.any() == is_proof


def test_a_line_is_read_within_the_envelope_of_its_shipper():
    for line in ('{"level":"warn","status":502}\n', "level=warn status=502"):
        row = decode_one({"message": json.dumps({"log": line})})
        assert (row["severity_text"], row["attributes"]) == ("warn", {"log": line, "status": 502})
    assert decode_one({"message": f'log="{LOCAL} WARN slow"'})["severity_text"] == "WARN"


def test_a_line_that_is_also_a_row_of_csv_has_a_level():
    assert decode_one({"message": f"{LOCAL},120;shop;WARNING;slow"})["severity_text"] == "WARNING"


def test_a_body_may_have_nan_and_may_leave_out_serilogs_usual_level():
    row = decode_one({"message": '{"@mt": "took {Ratio}", "Ratio": NaN}'})
    assert (row["severity_number"], row["attributes"]["Ratio"]) == (9, "NaN")
    assert decode_one({"message": '{"a": NaN, "b": "\\ud800"}'})["attributes"] == {}
