"""Tests that the access path ``series_rows`` changes no reply and no stored row.

Two users send the same seeded requests to twin schemas, and one of them has closed the path. The requests have new and
known series, late and repeated points and new labels, and the tables are altered between them.
"""

from __future__ import annotations

import json
import random
import re
from base64 import b64encode
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

import pytest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest

from harness import prometheus
from harness.processes import Cluster, SqlError
from tests import effort
from tests.processes.agents.test_otlp import to_pairs
from tests.processes.web import request

USERS: Final = ("sender_open", "sender_shut")
#: The requests cross midnight, and so the border between two partitions.
START_MS: Final = 1_767_225_600_000 - 60_000
STEP_MS: Final = 15_000


@dataclass(frozen=True)
class Point:
    metric: str
    labels: dict[str, str]
    time_ms: int
    value: float


def encode_remote_write(points: list[Point], chance: random.Random) -> bytes:
    series = []
    for point in points:
        samples = [(point.time_ms, prometheus.STALE if chance.random() < 0.02 else point.value)]
        samples += [(point.time_ms + 1, 0.0)] * (chance.random() < 0.05)
        name = {"__name__": point.metric} if point.metric != "m0" else {}
        series.append(prometheus.encode_series(name | point.labels, samples))
    return b"".join(series)


def encode_lines(points: list[Point], chance: random.Random) -> bytes:
    fields = ["f={}", "f={},n=7i", f"n={2**60}i", 'f={},s="é"', "b=true"][: chance.randint(1, 5)]
    lines = []
    for point in points:
        tags = ",".join(f"{name}={value}" for name, value in point.labels.items())
        nanos = point.time_ms * 10**6 + (chance.random() < 0.05)
        lines.append(f"load,kind={point.metric},{tags} {chance.choice(fields).format(point.value)} {nanos}")
    return "\n".join(lines).encode()


def encode_otlp(points: list[Point], chance: random.Random) -> bytes:
    description, number = chance.choice(["", "first", "second"]), chance.choice([1, 1, 2.5, "text"])
    metrics, buckets = [], {"count": 3, "explicit_bounds": [1], "bucket_counts": [1, 2]}
    for name in sorted({point.metric for point in points}):
        data_points = [
            {
                "time_unix_nano": point.time_ms * 10**6,
                "attributes": to_pairs(point.labels | {"number": number if point.value > 2 else 1}),
                **(buckets if name == "m0" else {"as_double": point.value}),
            }
            for point in points
            if point.metric == name
        ]
        kind = {"m0": "histogram", "m1": "sum"}.get(name, "gauge")
        data = {"data_points": data_points} | ({} if kind == "gauge" else {"aggregation_temporality": 2})
        metrics.append({"name": name, "description": description, kind: data})
    resource = {"attributes": to_pairs({"service.name": "shop"})}
    groups = [{"resource": resource, "scope_metrics": [{"scope": {"name": "app"}, "metrics": metrics}]}]
    return bytes(ExportMetricsServiceRequest(resource_metrics=groups).SerializeToString())


@dataclass(frozen=True)
class Protocol:
    path: str
    table: str
    labels: str
    encode: Callable[[list[Point], random.Random], bytes]


PROTOCOLS: Final = {
    "remote_write": Protocol("/api/v1/write?schema=", "samples", "labels", encode_remote_write),
    "lines": Protocol("/write?db=", "load", "tags", encode_lines),
    "otlp": Protocol("/v1/metrics?schema=", "metrics", "attributes", encode_otlp),
}
CHANGES: Final = (
    "ALTER TABLE {table} ADD COLUMN later INTEGER DEFAULT 7",
    "ALTER TABLE {table} ADD COLUMN other TEXT",
    "ALTER TABLE {table} ADD COLUMN {labels}['new1'] INTEGER",
    "ALTER TABLE {table} ADD COLUMN {labels}['new2'] VARCHAR(1)",
    "ALTER TABLE {table} DROP COLUMN {labels}['job']",
    "ALTER TABLE {table} RENAME COLUMN {labels} TO former",
    "ALTER TABLE {table} RENAME COLUMN metric TO former_metric",
    "ALTER TABLE {table} DROP COLUMN value",
    "ALTER TABLE {table} ADD CONSTRAINT no_three CHECK ({labels}['host'] <> 'h45')",
    'ALTER TABLE {table} SET ("mapping.total_fields.limit" = 12)',
    'ALTER TABLE {table} SET ("mapping.keep_conflicts" = false)',
    'ALTER TABLE {table} SET ("blocks.write" = true)',
    "ALTER TABLE {table} SET (number_of_shards = 2)",
    "DELETE FROM {table} WHERE {labels}['host'] = 'h1'",
    f"DELETE FROM {{table}} WHERE time_partition < {START_MS}",
    "UPDATE {table} SET {labels}['job'] = 'changed' WHERE {labels}['host'] = 'h2'",
    "OPTIMIZE TABLE {table}",
    "DROP TABLE {table}",
)


@pytest.fixture(scope="module", params=[1, 3], ids=["one node", "three nodes"])
def twins(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("series"), size=request.param) as cluster:
        node = cluster.nodes[0]
        node.sql("SET GLOBAL ingest.partition_interval = 'day', ingest.max_time_ahead = '1 day'")
        for user in USERS:
            node.sql(f"CREATE USER {user} WITH (password = '{user}')")
            node.sql(f"GRANT DQL, DML, DDL TO {user}")
        node.sql(f"ALTER USER {USERS[1]} SET (closed_access_paths = 'series_rows')")
        yield cluster


def make_points(chance: random.Random, step: int) -> list[Point]:
    """Return a scrape of some hosts, in which a few points are late, repeated, far ahead or have a new label."""
    points = []
    for host in range(chance.choice([30, 50] if step < 4 else [1, 30, 50])):
        for metric in range(4):
            labels = {"host": f"h{host}", "job": "node"}
            if chance.random() < 0.01:
                labels[f"new{step % 4}"] = chance.choice(["1", "many"])
            offset = chance.choices([0, -1, -3, 10**8], [100, 3, 2, 0.3])[0]
            time_ms = START_MS + (step + offset) * STEP_MS
            points += [Point(f"m{metric}", labels, time_ms, chance.randrange(4) * 1.5)]
    return points + chance.sample(points, chance.choice([0, 0, 2]))


class Twins:
    """Does everything in two schemas, and checks that the outcomes are equal."""

    def __init__(self, cluster: Cluster, protocol: Protocol, name: str, chance: random.Random) -> None:
        self._cluster, self._protocol, self._chance = cluster, protocol, chance
        self.schemas = [f"{name}_{user}" for user in USERS]

    def send(self, body: bytes) -> None:
        node, replies = self._chance.choice(self._cluster.nodes), []
        for user, schema in zip(USERS, self.schemas, strict=True):
            login = b64encode(f"{user}:{user}".encode()).decode()
            headers = {"Content_Type": "application/x-protobuf", "Authorization": f"Basic {login}"}
            status, reply = request(node, "POST", self._protocol.path + schema, body, **headers)
            replies.append((status, reply.replace(user.encode(), b"")))
        assert replies[0] == replies[1]
        assert b"internal error" not in replies[0][1]

    def sql(self, statement: str) -> Any:
        node, outcomes = self._chance.choice(self._cluster.nodes), []
        for schema in self.schemas:
            try:
                text = statement.format(table=f"{schema}.{self._protocol.table}", labels=self._protocol.labels)
                reply = node.sql(text)
                outcomes.append(json.dumps([reply["cols"], reply["rows"], reply["rowcount"]]))
            except SqlError as error:
                outcomes.append(json.dumps(re.sub("|".join(USERS), "", str(error))))
        assert outcomes[0] == outcomes[1], statement
        return json.loads(outcomes[0])

    def compare_rows(self) -> None:
        self.sql("REFRESH TABLE {table}")
        self.sql("SELECT _id, _version, * FROM {table} ORDER BY _id")


def count_notes(cluster: Cluster, schema: str) -> int:
    """Return how many statements for the schema have taken the path."""
    text = "SELECT count(*) FROM sys.jobs_log WHERE stmt LIKE ? AND 'series_rows' = ANY(access_paths)"
    return int(cluster.nodes[0].sql(text, [f"INSERT INTO %{schema}%"])["rows"][0][0])


@pytest.mark.parametrize("name", PROTOCOLS)
def test_the_path_changes_no_reply_and_no_row(twins: Cluster, name: str) -> None:
    for seed in map(effort.seed, range(effort.choose(short=1, long=60))):
        chance, protocol = random.Random(f"{name} {len(twins.nodes)} {seed}"), PROTOCOLS[name]
        both = Twins(twins, protocol, f"{name}_{seed}", chance)
        for step in range(10):
            body = protocol.encode(make_points(chance, step), chance)
            for _ in range(chance.choice([1, 1, 1, 2])):
                both.send(body)
            if step == 3:
                assert [count_notes(twins, schema) > 0 for schema in both.schemas] == [True, False], seed
            if step >= 3 and chance.random() < 0.5:
                both.compare_rows()
                both.sql(chance.choice(CHANGES))
        both.compare_rows()
        both.sql("DROP TABLE {table}")


_USUAL: Final = {
    "time": "TIMESTAMPTZ(6)",
    "metric": "TEXT",
    "labels": "OBJECT",
    "series_id": "BIGINT",
    "value": "DOUBLE",
    "key": "series_id, time",
    "clauses": "CLUSTERED BY (series_id) INTO 2 SHARDS",
}
#: How a user's own table of samples differs from the usual one, and whether it can take the path.
LAYOUTS: Final = (
    ({}, True),
    ({"time": "TIMESTAMPTZ", "value": "REAL NOT NULL, twice DOUBLE GENERATED ALWAYS AS value * 2"}, True),
    ({"value": "SMALLINT, site TEXT DEFAULT 'here'"}, True),
    ({"labels": "OBJECT(STRICT) AS (host VARCHAR(2), job TEXT)"}, True),
    ({"labels": "OBJECT AS (new0 INTEGER, new1 INTEGER)"}, True),
    ({"labels": "OBJECT(IGNORED)"}, True),
    ({"labels": "OBJECT AS (site TEXT DEFAULT 'here')"}, False),
    ({"labels": "OBJECT AS (host TEXT), host TEXT GENERATED ALWAYS AS labels['host']"}, False),
    ({"labels": "OBJECT AS (new0 TEXT NOT NULL)"}, False),
    ({"metric": "TEXT NOT NULL"}, False),
    ({"metric": "VARCHAR(1)"}, False),
    ({"metric": "TEXT CONSTRAINT not_two CHECK (metric <> 'm2')"}, False),
    ({"key": "metric, series_id, time"}, False),
    ({"clauses": "CLUSTERED BY (time) INTO 2 SHARDS"}, False),
)


@pytest.mark.parametrize("twins", [1], ids=["one node"], indirect=True)
@pytest.mark.parametrize("number", range(len(LAYOUTS)))
def test_the_rules_of_a_declared_table_apply_to_every_row(twins: Cluster, number: int) -> None:
    differences, is_taken = LAYOUTS[number]
    parts, chance = _USUAL | differences, random.Random(effort.seed(number))
    both = Twins(twins, PROTOCOLS["remote_write"], f"declared_{number}", chance)
    columns = ", ".join(f'"{name}" {parts[name]}' for name in ("time", "metric", "labels", "series_id", "value"))
    columns += ", is_stale BOOLEAN"
    created = both.sql(f"CREATE TABLE {{table}} ({columns}, PRIMARY KEY ({parts['key']})) {parts['clauses']}")
    assert isinstance(created, list), created
    for step in range(2):
        both.send(encode_remote_write(make_points(chance, step), chance))
    both.compare_rows()
    assert [count_notes(twins, schema) > 0 for schema in both.schemas] == [is_taken, False]
    both.sql("DROP TABLE {table}")
