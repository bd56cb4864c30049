"""Creates and pools DataFusion sessions, and sets their options and memory pools."""

from __future__ import annotations

import contextlib
import enum
import functools
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cratepy import limits
from cratepy.execution.engine.optimizer_rules import LOGICAL_RULES_REMOVED, PHYSICAL_RULES_DISABLED
from cratepy.execution.engine.pool_usage import PoolProbe
from cratepy.resources import machine
from cratepy.resources.caches import Cache, CacheName
from cratepy.resources.memory import MemoryUse
from cratepy.runtime import portability
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from datafusion import RuntimeEnvBuilder, ScalarUDF, SessionContext

#: The configurations for which idle sessions of the engine are kept. Each value of a memory limit makes new ones.
ENGINE_SESSION_KINDS_MAX: Final = 64
#: How much the nice value of the engine's threads exceeds the node's. When competing, they get a tenth of a processor.
ENGINE_NICENESS: Final = 10
#: A join keeps a thread for each of its partitions without yielding, and has two partitions per processor. The engine
#: therefore gets more threads than that, and the operating system shares the processors among the queries.
ENGINE_THREADS_PER_PROCESSOR: Final = 4
ENGINE_SPARE_THREADS: Final = 24
#: The renderer refuses deep SQL itself. The parser must never reach its own limit: it then backtracks exponentially.
_SQL_NESTING_MAX: Final = 8 * limits.RENDERED_NESTING_MAX
#: How many idle sessions of each configuration are kept for later fragments.
_IDLE_SESSIONS_MAX: Final = 8


class ExecutionMode(enum.Enum):
    """How a fragment is run. Modes are tried in this order: the next takes over if memory runs out before the first
    batch.

    Parallel partitions must not spill: a repartitioning that spills from two inputs at once hangs forever
    (apache/datafusion issue 24883). They therefore run without a disk, and a fragment that does not fit runs again in
    one partition.
    """

    PARALLEL = enum.auto()
    SPILLING = enum.auto()
    #: Uses sort-merge joins, which can spill. Hash joins cannot.
    MERGING = enum.auto()
    #: Uses shorter batches, because a function's result for a batch of the normal length is too large.
    NARROW = enum.auto()
    NARROWEST = enum.auto()


@dataclass(frozen=True, slots=True)
class SessionOptions:
    """The settings that differ between DataFusion sessions. Idle sessions are pooled by this key."""

    partitions: int
    batch_rows: int
    mode: ExecutionMode
    has_union: bool
    #: True if the build sides of all joins are small enough for one thread to build each hash table for all threads.
    has_small_builds: bool = False
    has_chosen_sides: bool = False
    #: True if there are so many probe rows that a large, sparse array of keys is worthwhile.
    has_long_probes: bool = False
    #: The pool size for a statement that has its own memory pool, or 0.
    memory_bytes: int = 0
    #: True if the groups are probably so small that partial aggregation within each partition is hardly worth trying.
    has_small_groups: bool = False
    #: The number of partitions that the inputs are read in.
    scan_partitions: int = 1
    #: True if the engine redistributes, round robin, the batches of an input that has fewer partitions than the
    #: fragment.
    repartitions_inputs: bool = True


class SessionPool:
    """One node's pool of DataFusion sessions. It may be used from any thread."""

    def __init__(self, *, memory_bytes: int, spill_path: Path) -> None:
        self._memory_bytes = memory_bytes
        self._spill_path = spill_path
        self._probe = PoolProbe(memory_bytes)
        self._pools: dict[bool, RuntimeEnvBuilder] = {}
        self._idle = Cache[SessionOptions, list["SessionContext"]](CacheName.ENGINE_SESSIONS, ENGINE_SESSION_KINDS_MAX)

    def take(self, kind: SessionOptions) -> SessionContext:
        """Return a session without tables or kernels, reusing an idle one if possible.

        Creating one takes as long as planning.
        """
        # Imported on first use: a node that only serves writes and key lookups never needs DataFusion.
        from datafusion import SessionConfig, SessionContext

        with contextlib.suppress(IndexError):
            return (self._idle.get(kind) or []).pop()
        _start_threads()
        options = _datafusion_options(kind, kind.memory_bytes or self._memory_bytes)
        config = SessionConfig({f"datafusion.{name}": _format_option(value) for name, value in options.items()})
        session = SessionContext(config, self._environment(kind))
        for rule in LOGICAL_RULES_REMOVED:
            session.remove_optimizer_rule(rule)
        if kind.mode is ExecutionMode.MERGING:
            # Otherwise the sort of one join side merges its runs with the whole pool and leaves nothing for the other.
            session.sql("SET datafusion.runtime.max_spill_merge_fan_in = 4")
        return session

    def put_back(self, session: SessionContext, kind: SessionOptions) -> None:
        """Keep a session for reuse, or drop it if enough of its kind are idle.

        Its tables and kernels must have been deregistered.
        """
        if (idle := self._idle.peek(kind)) is None:
            idle = self._idle.put(kind, [])
        if len(idle) < _IDLE_SESSIONS_MAX:
            idle.append(session)

    def measure_pools(self) -> MemoryUse:
        """Return what the two shared pools hold together. This blocks."""
        return MemoryUse("engine pools", self._probe.measure(list(self._pools.values())), 2 * self._memory_bytes)

    def _environment(self, kind: SessionOptions) -> RuntimeEnvBuilder:
        """Return the DataFusion runtime, with its memory pool, for a session configuration.

        If ``kind.memory_bytes`` is set, the session gets its own pool of that size. Otherwise parallel fragments share
        one pool, and fragments that may spill share another of the same size.
        """
        from datafusion import RuntimeEnvBuilder

        size, may_spill = kind.memory_bytes or self._memory_bytes, kind.mode is not ExecutionMode.PARALLEL
        if may_spill:
            made = RuntimeEnvBuilder().with_disk_manager_specified(str(self._spill_path)).with_fair_spill_pool(size)
        else:
            made = RuntimeEnvBuilder().with_disk_manager_disabled().with_greedy_memory_pool(size)
        return made if kind.memory_bytes else self._pools.setdefault(may_spill, made)


@functools.cache
def hash_function() -> ScalarUDF:
    """Return the engine's Spark-compatible ``xxhash64`` function.

    Enabling all Spark functions would replace some that we use.
    """
    from datafusion import SessionContext

    session = SessionContext()
    session.enable_spark_functions()
    return session.udf("xxhash64")


def _datafusion_options(kind: SessionOptions, memory_bytes: int) -> dict[str, object]:
    """Return the DataFusion options for a session configuration."""
    is_merging = kind.mode is ExecutionMode.MERGING
    options: dict[str, object] = {
        **dict.fromkeys(PHYSICAL_RULES_DISABLED.values(), False),
        "execution.target_partitions": 2 if is_merging else kind.partitions,
        "execution.batch_size": kind.batch_rows,
        # The PostgreSQL dialect parses every function argument twice, which is exponential for nested calls.
        "sql_parser.dialect": "Generic",
        "sql_parser.recursion_limit": _SQL_NESTING_MAX,
        "optimizer.enable_round_robin_repartition": kind.repartitions_inputs,
        "optimizer.repartition_file_scans": kind.repartitions_inputs,
        "optimizer.prefer_hash_join": not is_merging,
        "optimizer.join_reordering": not kind.has_chosen_sides,
        "optimizer.repartition_joins": not kind.has_small_builds,
        # Integer join keys are looked up in an array instead of a hash table, even if they are sparse.
        "execution.perfect_hash_join_min_key_density": 0.02 if kind.has_small_builds else 0.15,
        "execution.perfect_hash_join_small_build_threshold": _array_join_key_range(kind),
        # Give up partial aggregation sooner: at 0.8, tables of a million groups were filled twice.
        "execution.skip_partial_aggregation_probe_ratio_threshold": 0.3,
        "execution.skip_partial_aggregation_probe_rows_threshold": 16_384 if kind.has_small_groups else 100_000,
        "execution.collect_statistics": False,
        "execution.sort_spill_reservation_bytes": min(10 * limits.MIB, memory_bytes // 32),
        # Sorting each branch of a union separately fails in planning if a key is constant in one of them.
        "optimizer.repartition_sorts": not kind.has_union,
        # `x IS TRUE` is not nullable in the logical plan but may be in the physical one. The rows are right either way.
        "execution.skip_physical_aggregate_schema_check": True,
    }
    if is_merging:
        # The engine uses merge joins only with several partitions. Nothing else is repartitioned, so each
        # repartitioning has one input.
        spread = (
            "enable_round_robin_repartition",
            "repartition_aggregations",
            "repartition_windows",
            "repartition_file_scans",
        )
        options |= {f"optimizer.{name}": False for name in spread}
        # The limits that gather the join sides would be mistaken for limits on a DISTINCT below them.
        options["optimizer.enable_distinct_aggregation_soft_limit"] = False
    return options


def _array_join_key_range(kind: SessionOptions) -> int:
    """Return the widest range of integer join keys for which the engine uses an array, at four bytes per entry, however
    sparse the keys are.
    """
    return (8_388_608 if kind.has_long_probes else 262_144) if kind.has_small_builds else 1_024


def count_engine_threads() -> int:
    """Return the number of threads on which the engine runs all queries."""
    usual = ENGINE_THREADS_PER_PROCESSOR * machine.compute_threads() + ENGINE_SPARE_THREADS
    return int(os.environ.get("TOKIO_WORKER_THREADS", usual))


@functools.cache
def _start_threads() -> None:
    """Start the engine's threads with a lower priority, so that small statements and writes go first.

    The engine starts them on first use, and they inherit the priority of the thread that starts them.
    """

    def first_use() -> None:
        from datafusion import SessionContext

        portability.lower_thread_priority(ENGINE_NICENESS)
        SessionContext().sql("SELECT 1")

    os.environ["TOKIO_WORKER_THREADS"] = str(count_engine_threads())
    with ThreadPoolExecutor(1) as own_thread:
        own_thread.submit(first_use).result()


def _format_option(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)
