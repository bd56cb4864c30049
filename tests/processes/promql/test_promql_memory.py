"""Tests that many large requests of Prometheus' API at once all succeed within a small node's memory."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.processes import Cluster, peak_memory_mib
from harness.prometheus import HEADERS, compress, encode_fields, encode_labels, encode_query, encode_series
from tests.processes.promql_api import START, Api, write_samples
from tests.processes.web import request

LIMIT_MIB, CLIENTS = 512, 12
START_MS = START * 1000


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("panels"), size=1, settings=(f"memory.limit={LIMIT_MIB}mb",)) as running:
        yield running.nodes[0]


def make_labels(name, number):
    own = {"__name__": name, "pod": f"checkout-{number:06}", "instance": f"10.2.0.{number}:8080"}
    return own | {f"label_{index}": f"a value that many share {number % (index + 1)}" for index in range(8)}


def ask_at_once(node, ask):
    """Return the body that all clients get. A client repeats a request that the node has no room for."""

    def ask_until_served(_):
        for _attempt in range(10):
            status, body = ask()
            if status not in (429, 503):
                break
        assert status == 200, body
        return body

    with peak_memory_mib(node) as peak, ThreadPoolExecutor(CLIENTS) as pool:
        (body,) = set(pool.map(ask_until_served, range(CLIENTS)))
        assert peak() < LIMIT_MIB
    return body


def list_at_once(node, schema, target):
    return json.loads(ask_at_once(node, lambda: request(node, "GET", f"/schemas/{schema}/api/v1/{target}")))["data"]


@pytest.mark.long
def test_exemplars_for_many_panels(node):
    def encode(number):
        own = (encode_labels({"trace_id": f"{number * 1000 + age:032x}"}) for age in range(100))
        fields = ((3, one + encode_fields((2, 0.5), (3, START_MS + age))) for age, one in enumerate(own))
        return encode_series(make_labels("latency", number), more=encode_fields(*fields))

    for first in range(0, 200, 50):
        write_samples(node, "traced", *map(encode, range(first, first + 50)))
    found = list_at_once(node, "traced", "query_exemplars?query=latency")
    assert [len(one["exemplars"]) for one in found] == [100] * 200


@pytest.mark.long
def test_metadata_of_many_metrics(node):
    for first in range(0, 80_000, 10_000):
        entries = (
            encode_fields((1, 1), (2, f"m{n:05}"), (4, f'"{n}" ' + "help " * 30)) for n in range(first, first + 10_000)
        )
        write_samples(node, "described", encode_fields(*((3, one) for one in entries)))
    found = list_at_once(node, "described", "metadata")
    assert list(found) == [f"m{number:05}" for number in range(80_000)]
    assert found["m00007"] == [{"type": "counter", "help": '"7" ' + "help " * 30, "unit": ""}]


def test_metadata_is_limited_by_metrics_and_by_their_entries(node):
    for schema, names in (("first", "ab"), ("second", "bc"), ("third", "b")):
        entries = (encode_fields((1, 2), (2, name), (4, f"{schema[0] != 'f'}\n")) for name in names)
        write_samples(node, schema, encode_fields(*((3, one) for one in entries)))

    def list_help(**parameters):
        found = Api(node, "first,second,third").ask("metadata", **parameters)
        return {name: "".join(one["help"][0] for one in own) for name, own in found.items()}

    assert list_help() == list_help(limit=3, limit_per_metric=0) == {"a": "F", "b": "FT", "c": "T"}
    assert list_help(limit=2, limit_per_metric=1) == {"a": "F", "b": "F"}
    assert list_help(limit=0) == list_help(metric="d") == {}


@pytest.mark.long
def test_queries_lists_and_remote_reads_of_many_series(node):
    count, samples = 20_000, [(START_MS + 15_000 * step, step + 0.5) for step in range(10)]
    for first in range(0, count, 2_000):
        write_samples(node, "wide", *(encode_series(make_labels("m", n), samples) for n in range(first, first + 2_000)))
    assert len(list_at_once(node, "wide", "series?match[]=m")) == count
    assert len(list_at_once(node, "wide", "labels")) == 11
    assert len(list_at_once(node, "wide", "label/pod/values")) == count
    assert len(list_at_once(node, "wide", f"query?query=sort(m)&time={START}")["result"]) == count
    target = f"query_range?query=m&start={START}&end={START + 135}&step=15"
    assert len(list_at_once(node, "wide", target)["result"]) == count
    body = compress(encode_query(START_MS, START_MS + 10**6, [("__name__", "=", "m"), ("label_3", "=~", ".*[01]")]))
    assert len(ask_at_once(node, lambda: request(node, "POST", "/api/v1/read?schema=wide", body, **HEADERS))) > count
