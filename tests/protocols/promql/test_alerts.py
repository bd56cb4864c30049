"""Tests that Alertmanager gets nothing for which it would fail a request. The rules are those of its ``Validate``."""

import json

import pytest

from cratepy.errors import SQLParseError
from cratepy.model.cluster.rule_states import Alert, read_identity
from cratepy.model.cluster.state import ClusterState
from cratepy.model.settings.cluster_settings import EXTERNAL_URL
from cratepy.model.settings.cluster_values import parse_cluster_value
from cratepy.protocols.promql.alerts import encode_for_alertmanager, print_time, with_plain_names


def _encode(**fields) -> bytes:
    alert = Alert(**{"labels": {"alertname": "a"}, "annotations": {}, "value": 1.0, "active_ms": 0} | fields)
    return encode_for_alertmanager([alert], valid_until_ms=5000, url="")


@pytest.mark.parametrize(
    "rest",
    ["db:port", "db:80:80", "db#top", "db/100%", "d%62", "db{}", "a|b@db", "[::1", "[db]", "[1.2.3.4]", "::1", "d b"],
)
def test_an_address_that_go_cannot_parse_is_refused_and_a_stored_one_ignored(rest):
    with pytest.raises(SQLParseError, match=EXTERNAL_URL):
        parse_cluster_value(EXTERNAL_URL, f"http://{rest}")
    assert read_identity(ClusterState(settings_persistent={EXTERNAL_URL: f"http://{rest}"})).url == ""


@pytest.mark.parametrize("rest", ["db", "my_db:4200/", "u:p%40@db/a%20b#c", "[::1]:4200", "[fe80::1%25eth0]", "db?a=%"])
def test_an_address_that_go_can_parse_is_used(rest):
    url = parse_cluster_value(EXTERNAL_URL, f"https://{rest}")
    assert read_identity(ClusterState(settings_persistent={EXTERNAL_URL: url})).url == f"https://{rest}"


@pytest.mark.parametrize(
    ("fired_ms", "resolved_ms", "times_ms"),
    [(1000, 2000, (1000, 2000)), (3000, 2000, (2000, 2000)), (1000, None, (1000, 5000)), (9000, None, (5000, 5000))],
)
def test_no_alert_starts_after_its_end_if_the_clock_went_back(fired_ms, resolved_ms, times_ms):
    (sent,) = json.loads(_encode(fired_ms=fired_ms, resolved_ms=resolved_ms))
    assert [sent["startsAt"], sent["endsAt"]] == list(map(print_time, times_ms))


def test_an_empty_name_gets_a_plain_one():
    (sent,) = json.loads(with_plain_names(_encode(fired_ms=1, labels={"": "a", "1.b": "c"}, annotations={"": "d"})))
    assert (sent["labels"], sent["annotations"]) == ({"_": "a", "_1_b": "c"}, {"_": "d"})
