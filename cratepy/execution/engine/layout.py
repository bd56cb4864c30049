"""How a fragment is laid out for the engine: in how many partitions it runs, and how long its batches are."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy import limits
from cratepy.execution.batches import batch_bytes, widest_row_bytes
from cratepy.execution.engine.batch_sizes import NARROWEST_BATCH_ROWS
from cratepy.execution.engine.inputs import EngineInput, FragmentInput, ParquetFiles, unread_bytes
from cratepy.execution.engine.sessions import SessionKind, Way
from cratepy.execution.engine.trees import nodes
from cratepy.functions.growth import has_variable_size
from cratepy.model.relations import Aggregation, Apply, Join, ProjectSet, Relation, SetOperation, WindowCalculation

#: Inputs with fewer rows than this run in one partition: starting threads costs more.
ONE_PARTITION_ROWS_MAX: Final = 16_384
BATCH_ROWS: Final = 8_192
#: Fewer batches wake threads less often, and each of a streamed input takes the interpreter's lock.
LONG_BATCH_ROWS: Final = 32_768
NARROW_BATCH_ROWS: Final = {Way.NARROW: 128, Way.NARROWEST: NARROWEST_BATCH_ROWS}
#: Partitions for each thread of a fragment with a join. The task that has built a hash table wakes those that wait for it, and the last of
#: them waits for the same thread (tokio's LIFO slot, which no other may steal from). With one each, a thread would idle.
_JOIN_PARTITIONS: Final = 2
#: More groups than this are spread over more hash tables than there are threads: small ones stay in the processor's cache.
_CACHED_GROUPS_MAX: Final = 131_072
_GROUP_PARTITIONS: Final = 8
_SMALL_GROUP_ROWS: Final = 4
#: What spills holds many batches at once, so with a small pool they have to be short.
_POOL_BYTES_A_ROW: Final = 16 * limits.KIB
_SHARED_BUILD_ROWS_MAX: Final = 2_000_000


def session_kind(
    relation: Relation,
    inputs: Sequence[EngineInput],
    way: Way,
    *,
    threads: int,
    batch_rows_max: int,
    memory_bytes: int,
    has_own_pool: bool,
) -> SessionKind:
    """``batch_rows_max``: how many rows its kernels and joins may be given at once."""
    operators, is_parallel = list(nodes(relation)), way is Way.PARALLEL
    has_room = memory_bytes >= limits.ENGINE_MEMORY_BYTES
    batch_rows = min(
        batch_rows_max, LONG_BATCH_ROWS if is_parallel and has_room else NARROW_BATCH_ROWS.get(way, BATCH_ROWS)
    )
    if not is_parallel:
        batch_rows = min(batch_rows, max(NARROW_BATCH_ROWS[Way.NARROW], memory_bytes // _POOL_BYTES_A_ROW))
    scanners = threads * (_JOIN_PARTITIONS if has_join(relation) else 1) if is_parallel else 1
    sides = [node.likely_rows for node in operators if isinstance(node, Join)]
    # If memory was exhausted the planner may have been wrong, and the engine sees how many rows there are.
    is_chosen = bool(sides) and is_parallel and all(sides)
    largest = max((one.row_count for one in inputs), default=0)
    groups = min(largest, max((node.likely_rows for node in operators if isinstance(node, Aggregation)), default=0))
    is_spread = is_parallel and memory_bytes >= limits.HEAVY_FRAGMENT_BYTES and groups > _CACHED_GROUPS_MAX
    return SessionKind(
        max(scanners, _GROUP_PARTITIONS) if is_spread else scanners,
        batch_rows,
        way,
        any(isinstance(node, SetOperation) for node in operators),
        has_small_builds=is_chosen and all(min(rows) <= _SHARED_BUILD_ROWS_MAX for rows in sides if rows),
        has_chosen_sides=is_chosen,
        has_long_probes=is_chosen and has_room and largest > _SHARED_BUILD_ROWS_MAX,
        memory_bytes=memory_bytes if has_own_pool else 0,
        has_small_groups=is_spread and groups * _SMALL_GROUP_ROWS >= largest,
        scanners=scanners,
        deals_batches=not is_parallel or any(map(_makes_rows, operators)) or not all(map(_is_batches, inputs)),
    )


def repeated_row_bytes(relation: Relation, inputs: Sequence[EngineInput]) -> int:
    """Estimate the bytes of the widest rows of the inputs together, if an operator may repeat a row; else 0."""
    if not any(isinstance(node, Join | ProjectSet | WindowCalculation) for node in nodes(relation)):
        return 0
    return sum(_row_bytes(given) for given in inputs if isinstance(given, FragmentInput))


def _row_bytes(given: FragmentInput) -> int:
    """The widest row of a small input, and an average row of a large one."""
    if not any(has_variable_size(column.type) for column in given.columns):
        return 0
    rows = given.row_count
    batches = [batch for partition in given.partitions for batch in partition if batch.num_rows]
    if rows <= limits.EAGER_SCAN_ROWS_MAX:
        held = max(map(widest_row_bytes, batches), default=0)
    else:
        held = batch_bytes(batches[0]) // batches[0].num_rows if batches else 0
    return max(held, unread_bytes(given) // max(rows, 1))


def has_join(relation: Relation) -> bool:
    """Whether the engine will join: it does for INTERSECT and EXCEPT, too."""
    return any(
        isinstance(node, Join | Apply) or (isinstance(node, SetOperation) and node.kind in ("intersect", "except"))
        for node in nodes(relation)
    )


def _makes_rows(operator: Relation) -> bool:
    """Whether much work may follow from an input that is too small to be spread."""
    return isinstance(operator, ProjectSet) or (isinstance(operator, Join) and not operator.follows_key)


def _is_batches(given: EngineInput) -> bool:
    return isinstance(given, FragmentInput) and not isinstance(given.files, ParquetFiles)
