"""Creates the tables and files that the workloads read. Their rows are the same in every run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.parquet

from benchmarks.machine_data import workload as machine_data
from harness.processes import Node

EVENT_ROWS: Final = 1_000_000
USER_ROWS: Final = 200_000
TICK_ROWS: Final = 3_000_000
LOG_ROWS: Final = 300_000
METRIC_HOURS: Final = 20
VECTOR_ROWS: Final = 50_000
VECTOR_LENGTH: Final = 64
_TIMEOUT_S: Final = 3600
_NO_REPLICAS: Final = "WITH (number_of_replicas = 0)"


@dataclass(frozen=True)
class Table:
    name: str
    #: What follows the name in CREATE TABLE.
    definition: str
    #: Returns its rows. A table without rows is for writing.
    generate: Callable[[], pa.Table] | None = None
    #: A statement to run once the rows are there.
    afterwards: str = ""

    def load(self, node: Node, directory: Path) -> None:
        """Create the table unless it exists, and leave its rows in a Parquet file of the same name in ``directory``."""
        exists = "SELECT 1 FROM information_schema.tables WHERE table_schema = 'doc' AND table_name = ?"
        if node.sql(exists, [self.name])["rows"]:
            return
        node.sql(f"CREATE TABLE {self.name} {self.definition}")
        if self.generate is None:
            return
        file = directory / f"{self.name}.parquet"
        pa.parquet.write_table(self.generate(), file, row_group_size=250_000)
        node.sql(f"COPY {self.name} FROM '{file}' WITH (shared = true)", timeout_s=_TIMEOUT_S)
        # Merges that ran later would count as the time of a query.
        node.sql(f"OPTIMIZE TABLE {self.name} WITH (max_num_segments = 1)", timeout_s=_TIMEOUT_S)
        node.sql(f"REFRESH TABLE {self.name}", timeout_s=_TIMEOUT_S)
        if self.afterwards:
            node.sql(self.afterwards, timeout_s=_TIMEOUT_S)


def make_token(number: int) -> str:
    """Return sixteen hexadecimal digits that look random, and differ for each number."""
    return f"{(number + 1) * 0x9E3779B97F4A7C15 % 2**64:016x}"


def _generate_events() -> pa.Table:
    chance = np.random.default_rng(0)
    agents = pa.array(f"Mozilla/5.0 (X11; Linux x86_64) Browser/{make_token(number)}" for number in range(200))
    pages = pa.array(f"https://example.org/articles/{make_token(number)}" for number in range(400_000))
    is_frequent = chance.random(EVENT_ROWS) < 0.1
    page_numbers = np.where(is_frequent, chance.zipf(1.3, EVENT_ROWS), chance.integers(len(pages), size=EVENT_ROWS))
    has_referrer = chance.random(EVENT_ROWS) < 0.2
    return pa.table(
        {
            "n": np.arange(EVENT_ROWS),
            "visitor": chance.integers(USER_ROWS, size=EVENT_ROWS),
            "author": chance.integers(USER_ROWS, size=EVENT_ROWS),
            # Four rows of five have the user 0 here.
            "referrer": chance.integers(USER_ROWS, size=EVENT_ROWS) * has_referrer,
            "shop": chance.integers(10_000, size=EVENT_ROWS),
            "country": chance.integers(20, size=EVENT_ROWS),
            "kind": chance.integers(5, size=EVENT_ROWS),
            "agent": agents.take(chance.integers(len(agents), size=EVENT_ROWS)),
            "page": pages.take(page_numbers % len(pages)),
            "amount": chance.integers(100_000, size=EVENT_ROWS) / 100,
        }
    )


def _generate_users(count: int = USER_ROWS) -> pa.Table:
    ids = np.arange(count)
    return pa.table({"id": ids, "code": ids, "city": ids % 1000, "name": [make_token(id_) for id_ in range(count)]})


def _generate_metrics() -> pa.Table:
    flat = machine_data.flat_metrics(0, METRIC_HOURS * machine_data.ROWS_PER_HOUR)
    names = ["hostname", "region", "rack"]
    tags = pa.StructArray.from_arrays([flat[name].combine_chunks() for name in names], names)
    return flat.select(["ts", "usage_user"]).append_column("tags", tags)


def _generate_samples() -> pa.Table:
    """Return an hour of 5,000 series, with a sample every 20 seconds."""
    labels = pa.array({"pod": f"pod-{make_token(number)}", "job": f"job-{number % 50}"} for number in range(5_000))
    numbers = np.arange(180 * len(labels))
    times = machine_data.START_MS + numbers // len(labels) * 20_000
    return pa.table({"ts": times, "tags": labels.take(numbers % len(labels)), "value": numbers / 10})


def _generate_readings() -> pa.Table:
    numbers = np.arange(500_000)
    return pa.table({"ts": machine_data.START_MS + numbers * 1000, "device": numbers % 10, "value": numbers % 997 / 10})


def _generate_ticks() -> pa.Table:
    numbers = np.arange(TICK_ROWS)
    return pa.table({"n": numbers, "value": numbers % 997 / 10})


def _generate_logs() -> pa.Table:
    numbers = range(LOG_ROWS)
    return pa.table(
        {
            "trace_id": [make_token(number) for number in numbers],
            "severity_text": ["INFO"] * LOG_ROWS,
            "body": [f"request for item{number % 9973} finished after {number % 389} ms" for number in numbers],
            "attributes": [{"request": make_token(LOG_ROWS + number), "method": "GET"} for number in numbers],
            "resource": [{"service": f"service{number % 30}"} for number in numbers],
        }
    )


def generate_vectors(count: int, *, seed: int) -> np.ndarray:
    """Return vectors that use sixteen of their dimensions, as real embeddings use few."""
    basis = np.random.default_rng(0).normal(size=(16, VECTOR_LENGTH))
    return (np.random.default_rng(seed).normal(size=(count, 16)) @ basis).astype(np.float32)


def _generate_shops() -> pa.Table:
    places = np.random.default_rng(0).uniform((0, 40), (20, 55), (200_000, 2))
    return pa.table({"id": np.arange(len(places)), "place": places.tolist()})


def _generate_embeddings() -> pa.Table:
    vectors = pa.FixedSizeListArray.from_arrays(generate_vectors(VECTOR_ROWS, seed=0).ravel(), VECTOR_LENGTH)
    return pa.table({"id": np.arange(VECTOR_ROWS), "embedding": vectors.cast(pa.list_(pa.float32()))})


_USER_COLUMNS: Final = "(id bigint PRIMARY KEY, code bigint, city bigint, name text)"
EVENTS: Final = Table(
    "events",
    f"""(n bigint, visitor bigint, author bigint, referrer bigint, shop bigint, country int, kind int, agent text,
    page text, amount double) CLUSTERED BY (visitor) INTO 6 SHARDS {_NO_REPLICAS}""",
    _generate_events,
)
USERS: Final = Table("users", f"{_USER_COLUMNS} CLUSTERED INTO 6 SHARDS {_NO_REPLICAS}", _generate_users)
ACCOUNTS: Final = Table("accounts", USERS.definition, _generate_users, "CREATE INDEX ON accounts (name)")
MEMBERS: Final = Table("members", USERS.definition, lambda: _generate_users(120_000))
STAFF: Final = Table("staff", f"{_USER_COLUMNS} WITH (number_of_replicas = '0-all')", lambda: _generate_users(1000))
METRICS: Final = Table(
    "metrics",
    """(ts timestamptz NOT NULL, tags OBJECT AS (hostname text, region text, rack text), usage_user double)
    CLUSTERED INTO 1 SHARDS""",
    _generate_metrics,
)
SAMPLES: Final = Table(
    "samples",
    """(ts timestamptz NOT NULL, tags OBJECT AS (pod text, job text), value double) CLUSTERED INTO 1 SHARDS
    WITH (sort_key = 'tags[''pod''], ts')""",
    _generate_samples,
)
READINGS: Final = Table(
    "readings",
    "(ts timestamptz, device int, value double) CLUSTERED INTO 2 SHARDS",
    _generate_readings,
    """CREATE MATERIALIZED VIEW hourly CLUSTERED INTO 1 SHARDS AS
    SELECT date_trunc('hour', ts) AS hour, device, avg(value) AS mean FROM readings GROUP BY 1, 2""",
)
TICKS: Final = Table("ticks", "(n bigint, value double) CLUSTERED INTO 1 SHARDS", _generate_ticks)
LOGS: Final = Table(
    "logs",
    """(trace_id text, severity_text text, body text INDEX USING FULLTEXT, attributes OBJECT, resource OBJECT)
    CLUSTERED INTO 1 SHARDS""",
    _generate_logs,
)
SHOPS: Final = Table("shops", "(id bigint, place geo_point) CLUSTERED INTO 1 SHARDS", _generate_shops)
EMBEDDINGS: Final = Table(
    "embeddings", f"(id bigint, embedding FLOAT_VECTOR({VECTOR_LENGTH})) CLUSTERED INTO 1 SHARDS", _generate_embeddings
)
COUNTERS: Final = Table(
    "counters",
    "(id bigint PRIMARY KEY, n bigint) CLUSTERED INTO 6 SHARDS",
    lambda: pa.table({"id": range(1000), "n": [0] * 1000}),
)
WRITTEN: Final = Table("written", "(n bigint, name text, value double, tags OBJECT) CLUSTERED INTO 4 SHARDS")
