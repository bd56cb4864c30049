"""Tests the names of "Prometheus and OpenMetrics Compatibility" in OpenTelemetry's specification."""

import random

import pytest

from cratepy.functions.promql.otlp_names import make_metric_test, name_label, name_metric
from cratepy.model.plan.promql import LabelMatcher


@pytest.mark.parametrize(
    ("metric", "kind", "unit", "name"),
    [
        ("system.io", "counter", "By", "system_io_bytes_total"),
        ("net.speed", "gauge", "MiBy/s", "net_speed_mebibytes_per_second"),
        ("cpu.utilization", "gauge", "1", "cpu_utilization_ratio"),
        ("ratio.of.hits", "gauge", "1", "of_hits_ratio"),
        ("objects", "counter", "1", "objects_total"),
        ("wait.total", "counter", "s", "wait_seconds_total"),
        ("seconds.waited", "sum", "s", "seconds_waited"),
        ("packets", "sum", "{packet}/m", "packets_per_minute"),
        ("3d..frames__shown/ü:x", "histogram", "°F", "_3d_frames_shown_:x_F"),
        ("plain", "summary", None, "plain"),
    ],
)
def test_a_name_gets_its_unit_and_the_ending_of_its_kind(metric, kind, unit, name):
    assert name_metric(metric, kind.replace("counter", "sum"), unit, kind == "counter") == name


def test_a_label_has_only_the_characters_of_prometheus_2():
    keys = {"http.route": "http_route", "a..ü": "a___", "5xx": "key_5xx", "_a": "key_a", "__a__": "__a__"}
    assert {key: name_label(key) for key in keys} == keys


def test_the_test_for_a_name_passes_every_metric_that_has_it():
    chance, parts = random.Random(1), ["a", "b1", "9", "total", "ratio", "totals", "seconds", ":", *"..._-/ü\n"]
    for _ in range(500):
        metric = "".join(chance.choices(parts, k=chance.randint(1, 30)))
        name = name_metric(metric, chance.choice(["sum", "gauge"]), chance.choice([None, "1", "s", "By/s"]), True)
        may_match = make_metric_test([LabelMatcher("__name__", "=", name + chance.choice(["", "_bucket"]))])
        assert may_match(metric), (metric, name)
        assert not may_match("other.metric")
