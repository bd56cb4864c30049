"""Tests that a node with little memory refuses what can never fit, and writes large ordinary requests in slices."""

import gzip
import json

import numpy as np
import pyarrow as pa
import pytest

from harness.processes import Cluster, peak_memory_mib
from harness.prometheus import encode_fields
from tests.processes.web import request
from tests.telemetry.decoders.arrow.test_streams import to_stream
from tests.telemetry.decoders.test_bad_records import export, log, pair


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("memory"), size=1, settings=("memory.limit=512mb",)) as running:
        yield running.nodes[0]


def post_logs(node, body):
    headers = {"Content_Type": "application/x-protobuf", "Content_Encoding": "gzip"}
    return request(node, "POST", "/v1/logs", gzip.compress(body, 1), **headers)


def upload_lists(node, lengths):
    structs = pa.StructArray.from_arrays([pa.array(np.zeros(sum(lengths), bool))], ["ok"])
    table = pa.table({"events": pa.ListArray.from_arrays(np.cumsum([0, *lengths], dtype=np.int32), structs)})
    body = to_stream(table, "zstd")
    return request(node, "POST", "/_upload/t?refresh", body, Content_Type="application/vnd.apache.arrow.stream")


@pytest.mark.long
def test_the_errors_of_many_wrong_lines_take_little_memory(node):
    assert request(node, "POST", "/write?db=wrong", b"m v=1")[0] == 204
    with peak_memory_mib(node) as peak:
        assert request(node, "POST", "/write?db=wrong", b'm v="a"\n' * 1000)[0] == 400
        before = peak()
        status, reply = request(node, "POST", "/write?db=wrong", b'm v="a"\n' * 60_000)
        assert (status, b"60000 of 60000 lines" in reply) == (400, True)
        assert peak() - before < 120


@pytest.mark.long
def test_a_full_batch_of_the_collector_is_written_after_a_request_that_can_never_fit(node):
    status, reply = post_logs(node, export(encode_fields((6, b"")) * 1_000_000))
    assert (status, b"memory.limit" in reply) == (413, True)
    attributes = encode_fields(*((6, pair(f"key.{number}", "value")) for number in range(15)))
    assert post_logs(node, export(*[log("word " * 200, attributes)] * 8192)) == (200, b"")
    node.sql("REFRESH TABLE otel.logs")
    assert node.sql("SELECT count(*) FROM otel.logs")["rows"] == [[8192]]


def test_a_row_that_can_never_fit_costs_no_other_row(node):
    assert upload_lists(node, [2_000_000])[0] == 413
    status, reply = upload_lists(node, [1, 2_000_000, 2])
    assert (status, "1 of 3 rows were refused" in json.loads(reply)["error"]["message"]) == (413, True)
    assert node.sql("SELECT array_length(events, 1) FROM t ORDER BY 1")["rows"] == [[1], [2]]
