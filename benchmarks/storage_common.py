"""Provides what the storage benchmarks share: figures and goals, the shard store, and the generated rows.

``BENCH_ROWS`` sets the number of rows. Each claim yields a :class:`Figure` with our result, a peer's from the same run,
and the goal. A claim fails if it misses its goal, gives a wrong answer or cannot run.

Times are wall-clock time minus the time that the thread waited for a core (``run_delay`` in Linux's schedstat). So
disks and locks count, but other processes do not. Peers are measured the same way.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import numpy as np
import psutil
import pyarrow as pa

from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.runtime.clock import SystemClock
from cratepy.storage.operations import WriteBatch
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, INTEGER, SMALLINT, TIMESTAMPTZ, DataType

#: The rows in the big tables: ten million for the stated goals, a million for a short run.
ROWS: Final = int(os.environ.get("BENCH_ROWS", "10000000"))
BATCH_ROWS: Final = 10_000
_SCHEDSTAT: Final = Path("/proc/thread-self/schedstat")
#: Eight non-text columns, as in a table of measurements, and two more for ten-column scans.
EVENT_COLUMNS: Final[tuple[DataType, ...]] = (
    BIGINT,
    TIMESTAMPTZ,
    INTEGER,
    DOUBLE,
    DOUBLE,
    SMALLINT,
    BOOLEAN,
    BIGINT,
    DOUBLE,
    INTEGER,
)


class WrongAnswer(Exception):
    """Raised when the data read differs from the data written."""


def check(holds: bool, what: str) -> None:
    if not holds:
        raise WrongAnswer(what)


@dataclass(frozen=True, kw_only=True)
class Figure:
    """One measurement. ``goal`` is a lower bound on it (or on its ratio to the peer's), or an upper bound with
    ``is_upper_bound``.
    """

    name: str
    ours: float
    unit: str
    peer: float | None = None
    peer_name: str = ""
    goal: float | None = None
    is_ratio: bool = False
    is_upper_bound: bool = False

    @property
    def ratio(self) -> float | None:
        return None if self.peer is None else self.ours / self.peer

    @property
    def brief(self) -> str:
        """A short form of the figure for the summary line."""
        value = (
            f"{self.ratio:.2f} ×" if self.is_ratio and self.ratio is not None else f"{_number(self.ours)} {self.unit}"
        )
        return f"{self.name.strip()}: {value}{'' if self.is_met in (None, True) else ' (MISSED)'}"

    @property
    def is_met(self) -> bool | None:
        value = self.ratio if self.is_ratio else self.ours
        if self.goal is None or value is None:
            return None
        return value <= self.goal if self.is_upper_bound else value >= self.goal

    def line(self) -> str:
        text = f"  {self.name:<50} {_number(self.ours):>12} {self.unit:<9}"
        peer = f"{self.peer_name} {_number(self.peer)} = {self.ratio:.2f} ×" if self.peer is not None else ""
        text += f" {peer:<42}"
        if self.goal is not None:
            sign, unit = "≤" if self.is_upper_bound else "≥", "×" if self.is_ratio else self.unit
            text += f" goal {sign} {_number(self.goal)} {unit}: {'met' if self.is_met else 'MISSED: failed'}"
        return text.rstrip()


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 1_000 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


Claim = Callable[["Bench"], Iterator[Figure]]


class Bench:
    """A scratch directory, the store in it, and the big shard that several claims read."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.store = ShardStore(directory / "store", clock=SystemClock())
        self._big: Shard | None = None

    def open(self, definition: TableDefinition, *, create: bool = True) -> Shard:
        return self.store.open_shard(definition, 0, "a", primary_term=1, create=create)

    def big(self) -> Shard:
        """Return a shard with ``ROWS`` events, merged as on a node and flushed. The id of row i is ``str(i)``."""
        if self._big is None or self._big.is_closed:
            shard = self.open(events("big", columns=10))
            if shard.row_count() == 0:
                for batch in event_batches(ROWS, columns=10):
                    check(not shard.write(batch).failures, "an insert of a new id was refused")
                shard.build_segment()
                # A node's background maintenance would run these merges.
                while shard.merge():
                    pass
                shard.flush()
            self._big = shard
        return self._big


@contextlib.contextmanager
def bench() -> Iterator[Bench]:
    directory = Path(tempfile.mkdtemp(prefix="bench-storage-"))
    made = Bench(directory)
    try:
        yield made
    finally:
        made.store.close()
        shutil.rmtree(directory, ignore_errors=True)


@contextlib.contextmanager
def one_core() -> Iterator[None]:
    """Pin this thread, and every thread started meanwhile, to the idlest core.

    This also applies to in-process peers.
    """
    before, threads = os.sched_getaffinity(0), pa.cpu_count()
    busy = psutil.cpu_percent(interval=0.3, percpu=True)
    os.sched_setaffinity(0, {min(before, key=lambda core: busy[core])})
    pa.set_cpu_count(1)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)
        pa.set_cpu_count(threads)


def events(uuid: str, *, columns: int = 8) -> TableDefinition:
    found = tuple(
        ColumnDefinition(oid=i + 1, name=f"n{i}", type=kind) for i, kind in enumerate(EVENT_COLUMNS[:columns])
    )
    return TableDefinition(
        name=RelationName("doc", uuid), uuid=uuid, oid=1, columns=found, primary_key=("n0",), clustered_by="n0"
    )


def event_rows(first: int, count: int, *, columns: int = 8) -> pa.RecordBatch:
    """Generate event rows in their storage representation. ``c1`` is the row's number and ``c2`` its time."""
    random = np.random.default_rng(first)
    numbers: np.ndarray = np.arange(first, first + count, dtype=np.int64)
    made = [
        pa.array(numbers),
        pa.array(1_700_000_000_000 + numbers * 10).cast(pa.timestamp("ms")),
        pa.array(random.integers(0, 1_000, count, dtype=np.int32)),
        pa.array(random.random(count)),
        pa.array(random.normal(20, 5, count).round(2)),
        pa.array(random.integers(0, 100, count, dtype=np.int16)),
        pa.array(random.random(count) < 0.3),
        pa.array(random.integers(0, 1 << 40, count)),
        pa.array(random.random(count)),
        pa.array(random.integers(0, 1 << 20, count, dtype=np.int32)),
    ]
    return pa.RecordBatch.from_arrays(made[:columns], names=[f"c{i + 1}" for i in range(columns)])


def event_batches(rows: int, *, columns: int = 8, batch_rows: int = BATCH_ROWS) -> Iterator[WriteBatch]:
    for first in range(0, rows, batch_rows):
        count = min(batch_rows, rows - first)
        yield WriteBatch(
            kind="insert",
            ids=[str(number) for number in range(first, first + count)],
            rows=event_rows(first, count, columns=columns),
            primary_term=1,
        )


class Stopwatch:
    """Times work on the calling thread from its creation, excluding the time spent waiting for a core."""

    def __init__(self) -> None:
        self._delay = _run_delay()
        self._started = time.perf_counter()

    def seconds(self) -> float:
        ended = time.perf_counter()
        return max(ended - self._started - (_run_delay() - self._delay), 1e-9)


def _run_delay() -> float:
    """Return the total seconds that this thread has been runnable but waiting for a core."""
    try:
        return int(_SCHEDSTAT.read_bytes().split()[1]) / 1e9
    except OSError:
        return 0.0


def seconds(call: Callable[[], Any], *, times: int = 5) -> float:
    """Return the median duration of the call in seconds.

    The first run is a warm-up and is ignored if there are more.
    """
    durations = []
    for _ in range(times):
        watch = Stopwatch()
        call()
        durations.append(watch.seconds())
    return statistics.median(durations[1:] or durations)


def paired_seconds(
    ours: Callable[[], Any], theirs: Callable[[], Any], *, times: int, together: int = 1
) -> tuple[float, float]:
    """Time two calls alternately, ``together`` runs at a time, and return the seconds for ours and for theirs.

    Theirs is the median, and ours is that plus the median difference. Alternating exposes both to the same background
    load, which changes from second to second.
    """
    pairs = []
    for _ in range(times):
        both = [statistics.median(seconds(call, times=1) for _ in range(together)) for call in (ours, theirs)]
        pairs.append((both[0], both[1]))
    other = statistics.median(pair[1] for pair in pairs)
    return other + statistics.median(mine - other for mine, other in pairs), other


def duckdb_file(path: Path, *, threads: int = 1) -> Any:
    """Open a new file-backed DuckDB database. It is as durable as ours: every commit is synced."""
    import duckdb

    path.unlink(missing_ok=True)
    return duckdb.connect(str(path), config={"threads": threads})


def names(columns: Sequence[str]) -> str:
    return ", ".join(columns)
