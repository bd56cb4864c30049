"""DataFusion's sessions: their options, their pools of memory, and those that wait for the next fragment."""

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
from cratepy.records import dataclass

if TYPE_CHECKING:
    from datafusion import RuntimeEnvBuilder, ScalarUDF, SessionContext

#: The renderer refuses deep SQL itself. The parser must never reach its own limit: it then backtracks exponentially.
_SQL_NESTING_MAX: Final = 8 * limits.RENDERED_NESTING_MAX
#: Sessions of a kind kept for the next fragment.
_IDLE_SESSIONS_MAX: Final = 8


class Way(enum.Enum):
    """How a fragment is run, in the order tried: the next one takes over if memory is exhausted before the first batch.

    Partitions side by side may not spill: a repartitioning that spills from two inputs at once waits for ever
    (apache/datafusion issue 24883). So they run without a disk, and what does not fit runs again in one partition.
    """

    PARALLEL = enum.auto()
    SPILLING = enum.auto()
    #: Hash joins cannot spill, sort-merge joins can.
    MERGING = enum.auto()
    #: What a function makes of the usual number of rows is too much: fewer rows at once.
    NARROW = enum.auto()
    NARROWEST = enum.auto()


@dataclass(frozen=True, slots=True)
class SessionKind:
    """What differs between the engine's sessions."""

    partitions: int
    batch_rows: int
    way: Way
    has_union: bool
    #: The built sides of all joins are so small that one thread builds each for all.
    has_small_builds: bool = False
    has_chosen_sides: bool = False
    #: So many rows look for partners that a large, nearly empty array of keys pays.
    has_long_probes: bool = False
    #: Of a statement with a pool of its own; else 0.
    memory_bytes: int = 0
    #: Likely there are so many groups for the rows that it is hardly worth trying to group within each partition first.
    has_small_groups: bool = False
    #: Partitions that the inputs come in.
    scanners: int = 1
    #: The engine deals out the batches of an input with fewer partitions than the fragment has.
    deals_batches: bool = True


class Sessions:
    """Of one node; for any thread."""

    def __init__(self, *, memory_bytes: int, spill_path: Path) -> None:
        self._memory_bytes = memory_bytes
        self._spill_path = spill_path
        self._pools: dict[bool, RuntimeEnvBuilder] = {}
        self._idle: dict[SessionKind, list[SessionContext]] = {}

    def take(self, kind: SessionKind) -> SessionContext:
        """A session without tables and kernels, used before if there is one: making one takes as long as planning."""
        # Imported at the first use: a node that is only written to and read by key never needs it.
        from datafusion import SessionConfig, SessionContext

        with contextlib.suppress(KeyError, IndexError):
            return self._idle[kind].pop()
        _start_threads()
        options = _options(kind, kind.memory_bytes or self._memory_bytes)
        config = SessionConfig({f"datafusion.{name}": _text(value) for name, value in options.items()})
        session = SessionContext(config, self._environment(kind))
        for rule in LOGICAL_RULES_REMOVED:
            session.remove_optimizer_rule(rule)
        if kind.way is Way.MERGING:
            # Else the sort of one side merges its runs with all of the pool, and leaves none to the other.
            session.sql("SET datafusion.runtime.max_spill_merge_fan_in = 4")
        return session

    def put_back(self, session: SessionContext, kind: SessionKind) -> None:
        """One that has no tables and kernels any more."""
        idle = self._idle.setdefault(kind, [])
        if len(idle) < _IDLE_SESSIONS_MAX:
            idle.append(session)

    def _environment(self, kind: SessionKind) -> RuntimeEnvBuilder:
        """One pool is for fragments that run side by side, one as large for those that may spill."""
        from datafusion import RuntimeEnvBuilder

        size, may_spill = kind.memory_bytes or self._memory_bytes, kind.way is not Way.PARALLEL
        if may_spill:
            made = RuntimeEnvBuilder().with_disk_manager_specified(str(self._spill_path)).with_fair_spill_pool(size)
        else:
            made = RuntimeEnvBuilder().with_disk_manager_disabled().with_greedy_memory_pool(size)
        return made if kind.memory_bytes else self._pools.setdefault(may_spill, made)


@functools.cache
def hash_function() -> ScalarUDF:
    """``xxhash64`` alone of the engine's functions for Spark: the others would replace some that are used."""
    from datafusion import SessionContext

    session = SessionContext()
    session.enable_spark_functions()
    return session.udf("xxhash64")


def _options(kind: SessionKind, memory_bytes: int) -> dict[str, object]:
    is_merging = kind.way is Way.MERGING
    options: dict[str, object] = {
        **dict.fromkeys(PHYSICAL_RULES_DISABLED.values(), False),
        "execution.target_partitions": 2 if is_merging else kind.partitions,
        "execution.batch_size": kind.batch_rows,
        # The PostgreSQL dialect parses every function argument twice, which is exponential for nested calls.
        "sql_parser.dialect": "Generic",
        "sql_parser.recursion_limit": _SQL_NESTING_MAX,
        "optimizer.enable_round_robin_repartition": kind.deals_batches,
        "optimizer.repartition_file_scans": kind.deals_batches,
        "optimizer.prefer_hash_join": not is_merging,
        "optimizer.join_reordering": not kind.has_chosen_sides,
        "optimizer.repartition_joins": not kind.has_small_builds,
        # Whole numbers find their partners in an array instead of a hash table, also if they are sparse.
        "execution.perfect_hash_join_min_key_density": 0.02 if kind.has_small_builds else 0.15,
        "execution.perfect_hash_join_small_build_threshold": _array_keys(kind),
        # Grouping within each partition first is given up sooner: at 0.8 tables of a million groups were filled twice.
        "execution.skip_partial_aggregation_probe_ratio_threshold": 0.3,
        "execution.skip_partial_aggregation_probe_rows_threshold": 16_384 if kind.has_small_groups else 100_000,
        "execution.collect_statistics": False,
        "execution.sort_spill_reservation_bytes": min(10 * limits.MIB, memory_bytes // 32),
        # Sorting the branches of a union each for itself fails at planning if a key is constant in one of them.
        "optimizer.repartition_sorts": not kind.has_union,
        # `x IS TRUE` is never NULL for the planner and may be for what it plans; both are right about the rows.
        "execution.skip_physical_aggregate_schema_check": True,
    }
    if is_merging:
        # It joins by merging only in several partitions. Nothing else is spread, so each repartitioning has one input.
        spread = (
            "enable_round_robin_repartition",
            "repartition_aggregations",
            "repartition_windows",
            "repartition_file_scans",
        )
        options |= {f"optimizer.{name}": False for name in spread}
        # The limits that gather the sides would be taken for those of a DISTINCT below them.
        options["optimizer.enable_distinct_aggregation_soft_limit"] = False
    return options


def _array_keys(kind: SessionKind) -> int:
    """How far apart the least and the greatest key of a join may be for an array, at four bytes each, however few there are."""
    return (8_388_608 if kind.has_long_probes else 262_144) if kind.has_small_builds else 1_024


@functools.cache
def _start_threads() -> None:
    """Start the engine's threads with a lower priority, so that small statements and writes go first.

    It starts them at its first use, and on Linux a thread has the nice value of the one that made it (setpriority(2), clone(2)).
    """

    def first_use() -> None:
        from datafusion import SessionContext

        os.nice(limits.ENGINE_NICENESS)
        SessionContext().sql("SELECT 1")

    with ThreadPoolExecutor(1) as own_thread:
        own_thread.submit(first_use).result()


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)
