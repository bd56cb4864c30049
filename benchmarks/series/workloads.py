"""Generates the data of the benchmark, and encodes it as requests. The data is the same in every run.

Each generator takes the number of steps, which is the length of every series. The values imitate what is measured in
practice, with noise, gaps and some floats of full precision, and know nothing of how they will be stored.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
import orjson
import xxhash

from benchmarks.machine_data import workload as machine_data
from benchmarks.machine_data.workload import FIELDS, START_MS, host_tags
from harness import prometheus

CONNECTIONS: Final = 4
#: The samples or lines of a request, as the manual recommends for agents, and the rows of a bulk request.
AGENT_ROWS, BULK_ROWS = 5_000, 1_000
SCRAPE_INTERVAL_MS: Final = 15_000
_PAGE_ROWS: Final = 100_000
#: A sample as a field of a series: tag, length, tag, double, tag, and a time whose varint has six bytes.
_SAMPLE_BYTES: Final = 18
_BY_DAY: Final = "day TIMESTAMPTZ GENERATED ALWAYS AS date_trunc('day', ts)"
_LAYOUT: Final = "CLUSTERED INTO 4 SHARDS PARTITIONED BY (day)"
#: The statements that create the tables of devices and of log lines. They have a ``{}`` for the name.
READINGS: Final = f"""CREATE TABLE {{}} (device TEXT, ts TIMESTAMPTZ, site TEXT, payload OBJECT(DYNAMIC), {_BY_DAY},
    PRIMARY KEY (device, ts, day)) {_LAYOUT}"""
LOGS: Final = f"""CREATE TABLE {{}} (ts TIMESTAMPTZ NOT NULL, host TEXT, level TEXT, message TEXT INDEX USING FULLTEXT,
    {_BY_DAY}) {_LAYOUT}"""


@dataclass(frozen=True)
class Samples:
    """Series of equal length. Both arrays have a row for each step and a column for each series."""

    labels: list[dict[str, str]]
    times_ms: np.ndarray
    values: np.ndarray


@dataclass(frozen=True)
class Rows:
    """What a table must hold: the queries that together return all rows, and the digest of those rows."""

    queries: list[str]
    digest: int


@dataclass(frozen=True, kw_only=True)
class Workload:
    """Requests that write ``count`` samples, lines or rows into one table, and what has to be read back."""

    target: str
    headers: Mapping[str, str]
    table: str
    #: The statement that creates the table, unless the first request does.
    create: str = ""
    #: These bodies are sent before the clock starts, so that the server has loaded its code and created the table.
    warm_up: list[bytes]
    warm_up_count: int
    #: The other bodies, in order, for each connection.
    connections: list[list[bytes]]
    count: int
    samples: Samples | None = None
    rows: Rows | None = None


def digest_rows(rows: Iterable[Sequence[Any]]) -> int:
    """Return a sum of hashes, which depends neither on the order of the rows nor on that of their objects' keys."""
    return sum(xxhash.xxh3_64_intdigest(orjson.dumps(row, option=orjson.OPT_SORT_KEYS)) for row in rows)


# --- remote write ---


def remote_write(samples: Samples) -> Workload:
    """Send the samples as Prometheus does: each with its labels, and each series always on the same connection."""
    heads = np.array([encode_head(prometheus.encode_labels(sorted(one.items()))) for one in samples.labels], object)

    def encode(steps: slice, series: slice) -> list[bytes]:
        times_ms, values = samples.times_ms[steps, series], samples.values[steps, series]
        return encode_requests(np.tile(heads[series], len(values)), times_ms.ravel(), values.ravel())

    return Workload(
        target="/api/v1/write",
        headers=prometheus.HEADERS,
        table="prometheus.samples",
        warm_up=encode(slice(1), slice(None)),
        warm_up_count=len(heads),
        connections=[encode(slice(1, None), slice(turn, None, CONNECTIONS)) for turn in range(CONNECTIONS)],
        count=samples.values.size,
        samples=samples,
    )


def encode_head(labels: bytes) -> bytes:
    """Return what precedes the only sample of a series with these encoded labels."""
    return b"\x0a" + prometheus.encode_varint(len(labels) + _SAMPLE_BYTES) + labels


def encode_requests(heads: Sequence[bytes], times_ms: np.ndarray, values: np.ndarray) -> list[bytes]:
    """Return the compressed bodies of remote writes, with one sample after each head."""
    tails = encode_sample_fields(times_ms, values).view(f"V{_SAMPLE_BYTES}").ravel()
    parts = (slice(first, first + AGENT_ROWS) for first in range(0, len(values), AGENT_ROWS))
    pairs = (zip(heads[part], tails[part].tolist(), strict=True) for part in parts)
    return [prometheus.compress(b"".join(itertools.chain.from_iterable(own))) for own in pairs]


def encode_sample_fields(times_ms: np.ndarray, values: np.ndarray) -> np.ndarray:
    """Return a row of bytes for each sample, which is a field of a series."""
    assert np.all((times_ms >= 2**35) & (times_ms < 2**42))
    fields = np.empty((len(values), _SAMPLE_BYTES), np.uint8)
    fields[:, :3], fields[:, 11] = (0x12, _SAMPLE_BYTES - 2, 0x09), 0x10
    fields[:, 3:11] = values.astype("<f8").view(np.uint8).reshape(-1, 8)
    for digit in range(6):
        fields[:, 12 + digit] = times_ms >> 7 * digit & 0x7F | (0x80 if digit < 5 else 0)
    return fields


def fleet(steps: int, *, hosts: int = 200) -> Samples:
    """Return 100 series of each host, with six labels."""
    labels = [
        {
            "__name__": f"node_{('cpu', 'disk', 'memory', 'network', 'tcp')[number % 5]}_figure_{number % 25}",
            "device": f"dev{number // 25}",
            "env": "staging" if host % 10 == 0 else "production",
            "instance": f"host-{host}.example.com:9100",
            "job": "node",
            "zone": f"eu-central-1{'abc'[host % 3]}",
        }
        for host in range(hosts)
        for number in range(100)
    ]
    return _scrape(labels, steps, series_per_target=100)


def labelled(steps: int, *, names: int) -> Samples:
    """Return 20 series of each of 99 exporters. A series has ten labels, and all together have ``names`` names."""
    chance = random.Random(0)
    labels = [
        {"__name__": f"exporter_{exporter}_figure_{number % 4}"}
        | {
            f"label_{(exporter * 10 + index) % names}": f"value-{chance.randrange(2 + index**2) if index else number}"
            for index in range(10)
        }
        for exporter in range(99)
        for number in range(20)
    ]
    return _scrape(labels, steps, series_per_target=20)


def _scrape(labels: list[dict[str, str]], steps: int, *, series_per_target: int) -> Samples:
    """Give the series times and values. Each target has its own offset, and a tenth of its scrapes are late."""
    chance, shape = np.random.default_rng(0), (steps, len(labels) // series_per_target)
    offsets_ms = np.sort(chance.integers(SCRAPE_INTERVAL_MS, size=shape[1]))
    delays_ms = chance.integers(3, 20, shape) * (chance.random(shape) < 0.1)
    times_ms = START_MS + np.arange(steps)[:, None] * SCRAPE_INTERVAL_MS + offsets_ms + delays_ms
    return Samples(labels, times_ms.repeat(series_per_target, axis=1), _mix_values(chance, steps, len(labels)))


def _mix_values(chance: np.random.Generator, steps: int, series: int) -> np.ndarray:
    """Return constants, counters of events and of seconds, amounts of memory, and ratios with all their digits."""
    shape, rates = (steps, series), 10 ** chance.uniform(-1, 5, series)
    ages = np.round(rates * chance.uniform(0, 1e5, series))
    events = ages + chance.poisson(rates * chance.lognormal(0, 0.3, shape)).cumsum(axis=0)
    kinds = (
        ages * (chance.random(series) < 0.5),
        events,
        (ages + chance.integers(1500, size=shape).cumsum(axis=0)) / 100,
        4096 * np.abs(ages + np.round(chance.normal(0, 50, shape)).cumsum(axis=0)),
        chance.beta(2, 5, shape),
    )
    return np.choose(chance.choice(len(kinds), series, p=(0.35, 0.3, 0.15, 0.15, 0.05)), kinds)


# --- line protocol ---


def lines(steps: int, *, hosts: int = 1_000) -> Workload:
    """Return a line with ten tags and ten slowly changing fields for each host and step."""
    tags, values = [host_tags(host) for host in range(hosts)], _percentages(steps, hosts)
    times_ms = START_MS + np.arange(steps) * machine_data.INTERVAL_MS
    starts = [f"cpu,{','.join(map('='.join, sorted(own.items())))} " for own in tags]
    form = ",".join(f"{name}={{}}" for name in FIELDS) + " {}000000\n"

    def list_points() -> Iterator[tuple[int, int, list[float]]]:
        for time_ms, step in zip(times_ms.tolist(), values, strict=True):
            yield from ((time_ms, host, fields) for host, fields in enumerate(step.tolist()))

    texts = (starts[host] + form.format(*fields, time_ms) for time_ms, host, fields in list_points())
    warm_up = "".join(itertools.islice(texts, hosts)).encode()
    bodies = ["".join(batch).encode() for batch in batches(texts, AGENT_ROWS)]
    queries = _page(f"SELECT time, tags, {', '.join(FIELDS)} FROM doc.cpu", "time", times_ms.repeat(hosts))
    labels = [{"__name__": f"cpu_{name}", "db": "doc", **own} for own in tags for name in FIELDS]
    return Workload(
        target="/write?db=doc",
        headers={"Content-Type": "text/plain"},
        table="doc.cpu",
        warm_up=[warm_up],
        warm_up_count=hosts,
        connections=[bodies[turn::CONNECTIONS] for turn in range(CONNECTIONS)],
        count=steps * hosts,
        samples=Samples(labels, np.broadcast_to(times_ms[:, None], (steps, len(labels))), values.reshape(steps, -1)),
        rows=Rows(queries, digest_rows([time_ms, tags[host], *fields] for time_ms, host, fields in list_points())),
    )


def _percentages(steps: int, hosts: int) -> np.ndarray:
    """Return steps × hosts × fields of values with one decimal, which move by about 1 in a step."""
    return _walk(np.random.default_rng(0), (steps, hosts, len(FIELDS)), low=0, high=100, step=1).round(1)


def _walk(chance: np.random.Generator, shape: tuple[int, ...], *, low: float, high: float, step: float) -> np.ndarray:
    """Return random walks along the first axis, which turn back at the bounds."""
    span = high - low
    free = chance.uniform(0, span, shape[1:]) + chance.normal(0, step, shape).cumsum(axis=0)
    return low + np.abs((free + span) % (2 * span) - span)


# --- SQL ---


def devices(steps: int, *, count: int = 5_000) -> Workload:
    """Return a report of each device about once a minute, with its readings in a nested object. Some are lost."""
    create = READINGS.format("doc.readings")
    return _bulk("doc.readings", create, ("ts", "device", "site", "payload"), device_rows(steps, count))


def device_rows(steps: int, count: int) -> Iterator[list[Any]]:
    chance, shape = np.random.default_rng(0), (steps, count)
    names = [f"sensor-{number:08x}" for number in chance.choice(2**32, count, replace=False)]
    offsets_ms = np.sort(chance.integers(60_000, size=count))
    columns = (
        START_MS + np.arange(steps)[:, None] * 60_000 + offsets_ms + chance.integers(250, size=shape),
        _walk(chance, shape, low=5, high=40, step=0.1).round(2),
        _walk(chance, shape, low=20, high=90, step=0.4).round(1),
        _walk(chance, shape, low=980, high=1040, step=0.1).round(1),
        _walk(chance, shape, low=5, high=100, step=0.1).astype(int),
        _walk(chance, shape, low=3, high=4.2, step=0.004).round(3),
        (chance.uniform(-100, -50, count) + chance.normal(0, 2, shape)).astype(int),
        chance.random(shape),
    )
    for step in range(steps):
        reports = zip(*(column[step].tolist() for column in columns), strict=True)
        for device, (time_ms, celsius, humidity, pressure, level, volts, rssi, luck) in enumerate(reports):
            payload = {
                "air": {"temperature": celsius, "humidity": humidity, "pressure": pressure},
                "battery": {"level": level, "voltage": volts},
                "rssi": rssi,
                "status": "ok" if luck < 0.98 else "degraded",
            }
            if luck > 0.995:
                payload["error"] = {"code": 100 + time_ms % 7}
            if luck > 0.01:
                yield [time_ms, names[device], f"site-{device * 7919 % 60}", payload]


def keyless_metrics(steps: int) -> Workload:
    """Return the metrics of ``benchmarks.machine_data``, whose fields are uniform noise."""
    hosts, create = machine_data.HOSTS, machine_data.METRICS.create.format("doc.cpu")
    rows = (row for step in range(steps) for row in machine_data.metric_rows(step * hosts, hosts))
    return _bulk("doc.cpu", create, ("ts", "tags", *FIELDS), rows)


def keyed_metrics(steps: int) -> Workload:
    """Return slowly changing metrics of the hosts of ``benchmarks.machine_data``, with the key (host, time)."""
    create = f"""CREATE TABLE doc.cpu (hostname TEXT, ts TIMESTAMPTZ, tags OBJECT(DYNAMIC),
        {", ".join(f"{name} DOUBLE PRECISION" for name in FIELDS)}, {_BY_DAY},
        PRIMARY KEY (hostname, ts, day)) {_LAYOUT}"""
    tags = [host_tags(host) for host in range(machine_data.HOSTS)]
    names = [own.pop("hostname") for own in tags]
    rows = (
        [START_MS + step * machine_data.INTERVAL_MS, name, own, *fields]
        for step, values in enumerate(_percentages(steps, len(tags)))
        for name, own, fields in zip(names, tags, values.tolist(), strict=True)
    )
    return _bulk("doc.cpu", create, ("ts", "hostname", "tags", *FIELDS), rows)


def logs(count: int) -> Workload:
    """Return short log lines of several kinds, for a table with a full-text index and without a key."""
    return _bulk("doc.logs", LOGS.format("doc.logs"), ("ts", "host", "level", "message"), log_rows(count))


def log_rows(count: int) -> Iterator[list[Any]]:
    chance, time_ms = random.Random(0), START_MS
    for _ in range(count):
        time_ms += int(chance.expovariate(1 / 20))
        kind, took_ms, user = chance.random(), int(chance.lognormvariate(3, 1)), int(20_000 * chance.random() ** 3)
        subject = chance.choice(("users", "orders", "items", "carts"))
        if kind < 0.6:
            method, status = chance.choice(("GET", "GET", "POST")), chance.choice((200, 200, 200, 201, 304, 404))
            line = "info", f"{method} /api/{subject}/{chance.randrange(100_000)} returned {status} in {took_ms} ms"
        elif kind < 0.75:
            line = "info", f"user u{user} logged in from 10.{user % 7}.{user % 251}.{user % 241}"
        elif kind < 0.92:
            line = "debug", f"cache miss for {subject}:{user}, loaded in {took_ms} ms"
        elif kind < 0.98:
            line = "warn", f"slow query on {subject} took {took_ms * 40} ms and read {chance.randrange(9000)} rows"
        else:
            line = "error", f"request {chance.getrandbits(32):08x} failed: connection to db-{user % 5} timed out"
        yield [time_ms, f"web-{chance.randrange(50)}", *line]


def _bulk(table: str, create: str, columns: Sequence[str], rows: Iterable[list[Any]]) -> Workload:
    """Insert the rows with bulk requests over HTTP. The first column is ``ts``."""
    insert = f"INSERT INTO {table} ({', '.join(columns)}) VALUES ({', '.join('?' * len(columns))})"
    bodies, times_ms, digest = [], [], 0
    for batch in batches(iter(rows), BULK_ROWS):
        bodies.append(orjson.dumps({"stmt": insert, "bulk_args": batch}))
        times_ms += (row[0] for row in batch)
        digest += digest_rows(batch)
    return Workload(
        target="/_sql",
        headers={"Content-Type": "application/json"},
        table=table,
        create=create,
        warm_up=bodies[:1],
        warm_up_count=min(BULK_ROWS, len(times_ms)),
        connections=[bodies[1 + turn :: CONNECTIONS] for turn in range(CONNECTIONS)],
        count=len(times_ms),
        rows=Rows(_page(f"SELECT {', '.join(columns)} FROM {table}", "ts", np.array(times_ms)), digest),
    )


def _page(select: str, column: str, times_ms: np.ndarray) -> list[str]:
    """Split a query into ranges of time, which leave out no row of any time."""
    bounds = [0, *np.sort(times_ms)[_PAGE_ROWS::_PAGE_ROWS].tolist(), 2 * START_MS]
    return [f"{select} WHERE {column} >= {start} AND {column} < {end}" for start, end in itertools.pairwise(bounds)]


def batches(items: Iterator[Any], size: int) -> Iterator[list[Any]]:
    return iter(lambda: list(itertools.islice(items, size)), [])
