"""Tests the printed replies against a reference that prints one value at a time with NumPy."""

import gzip
import json
import math

import numpy as np
import pyarrow as pa
import pytest

from cratepy.telemetry.api.formats.replies import ListReply, compress
from cratepy.telemetry.api.formats.series import print_series, slice_series
from tests.named_limits import limits

EDGES = [0.0, -0.0, 1.0, 100.0, 1e-5, 1e-6, 9.9e-7, 1e15, 1e16, 9.9e20, 1e21, 5e-324, math.inf, -math.inf, math.nan]


def print_like_go(value):
    if not math.isfinite(value):
        return {math.inf: "+Inf", -math.inf: "-Inf"}.get(value, "NaN")
    if value and not 1e-6 <= abs(value) < 1e21:
        return np.format_float_scientific(value, trim="-", exp_digits=2)
    return np.format_float_positional(value, trim="-")


def to_batch(rows):
    kinds = [pa.string_view(), *(pa.list_(kind) for kind in (pa.int64(), pa.float64(), pa.int64(), pa.string()))]
    return pa.record_batch(
        [pa.array(one, kind) for one, kind in zip(zip(*rows, strict=True), kinds, strict=True)], list("abcde")
    )


@pytest.mark.parametrize("seed", range(5))
def test_series_are_printed_as_prometheus_prints_them(seed, monkeypatch):
    monkeypatch.setattr(limits, "PROMQL_API_SLICE_POINTS", 100)
    random, rows, expected = np.random.default_rng(seed), [], []
    for number in range(60):
        count = int(random.integers(0, 30)) if number else len(EDGES)
        times = sorted(random.integers(-(10**4), 2 * 10**12, count) // 10 ** random.integers(0, 10, count))
        values = random.normal(size=count) * 10.0 ** random.integers(-9, 24, count)
        values = np.where(random.random(count) < 0.3, np.round(values), values) if number else EDGES
        labels, has_histogram = {"n": f'"ü{number}\\'}, not count or number % 7 == 0
        rows.append(
            (json.dumps(labels), times, values, *(([1500], ['{"count":"1"}']) if has_histogram else (None, None)))
        )
        points = [[time / 1000, print_like_go(value)] for time, value in zip(times, values, strict=True)]
        histograms = {"histograms": [[1.5, {"count": "1"}]]} if has_histogram else {}
        expected.append({"metric": labels, **({"values": points} if count else {}), **histograms})
    parts = slice_series(to_batch(rows))
    assert len(parts) > 5
    assert [json.loads(text) for part in parts for text in print_series(part, is_instant=False)] == expected


def test_series_share_the_text_of_their_times_only_if_all_are_equal():
    times = [[1000, 2500], [1000, 2500], [1000, 3000], [1000], [1000, 2500]]
    batch = to_batch(
        [("{}", series_times, [10.0 * row] * len(series_times), None, None) for row, series_times in enumerate(times)]
    )
    assert print_series(batch.slice(1), is_instant=False) == [
        b'{"metric":{},"values":[[1,"10"],[2.5,"10"]]}',
        b'{"metric":{},"values":[[1,"20"],[3,"20"]]}',
        b'{"metric":{},"values":[[1,"30"]]}',
        b'{"metric":{},"values":[[1,"40"],[2.5,"40"]]}',
    ]


def test_an_instant_vector_has_one_float_or_histogram_for_each_series():
    batch = to_batch([("{}", [2000], [1.0], [], []), ("{}", [], [], [2000], ['{"sum":"0"}'])])
    assert print_series(batch, is_instant=True) == [
        b'{"metric":{},"value":[2,"1"]}',
        b'{"metric":{},"histogram":[2,{"sum":"0"}]}',
    ]


@pytest.mark.parametrize(("limit", "count"), [(0, 4), (1, 1), (2, 2), (3, 3), (4, 4), (5, 4)])
def test_a_limit_gives_a_warning_only_if_it_leaves_something_out(limit, count):
    reply = ListReply(limit=limit, reserve=lambda _: None)
    for items in ([], [b"0", b"1"], [], [b"2", b"3"]):
        reply.extend(items)
    warnings = ["careful", *["results truncated due to limit"] * (count < 4)]
    expected = {"status": "success", "data": list(range(count)), "warnings": warnings, "infos": ["PromQL info: x"]}
    assert json.loads(reply.encode(["careful", "PromQL info: x", "careful"])) == expected


def test_a_reply_is_compressed_only_for_a_client_that_accepts_gzip():
    body = b"x" * limits.PROMQL_API_GZIP_BYTES_MIN
    for accepted in ("gzip", "deflate, GZIP", "br;q=1.0, gzip;q=0.8, *;q=0.1"):
        assert gzip.decompress(compress(body, accepted)[0]) == body
    for accepted in ("", "identity", "gzip;q=0", "gzip;q=0.0, br", "x-gzipped"):
        assert compress(body, accepted) == (body, "")
