"""Answers primary key lookups, and finds the rows that an UPDATE or DELETE selects by key.

It takes a :class:`QueryPlan` whose leaf is a :class:`KeyRead`, reads the rows, applies the operators above the leaf,
and returns SQL values. Reading a local shard does not wait, so most lookups take microseconds on the event loop.
Lookups are real-time: they go to the primaries and see every acknowledged write, refreshed or not.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, PartitionUnknown, RelationUnknown, StaleRouting, UnsupportedFeature
from cratepy.execution.column_values import all_exact, evaluate_constants
from cratepy.execution.engine.engine import Engine
from cratepy.execution.inline_work import compute_inline_or_in_thread
from cratepy.execution.local_operators import run_operators
from cratepy.execution.rows.executor import RowInput, try_run_in_python
from cratepy.execution.scan.row_reader import Row, RowReader
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import get_key_column
from cratepy.model.cluster.partitions import all_shard_keys, has_cold_partitions, resolve_shard_key, shard_key_of_id
from cratepy.model.cluster.routing import document_id, key_text, shard_router, shards_of
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import Expression, Parameter, SubqueryValue
from cratepy.model.plan.parameter_columns import columns_of_rows, values_of_column
from cratepy.model.plan.plans import QueryPlan, StatementContext, key_read
from cratepy.model.plan.relations import KeyRead, Relation, output_columns
from cratepy.runtime.future import Future
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.primary.write_requests import ShardRows
from cratepy.support.records import dataclass
from cratepy.types.data_types import innermost
from cratepy.types.equal_values import FindEqual, make_equal_finder

#: Several integer or decimal keys can round to the same double. One read by key tries at most this many in all.
ROUNDED_KEYS_PER_READ_MAX: Final = 100_000
#: Types of key values whose string form is the row id.
_ID_TYPES: Final = frozenset({int, str, type(None)})


@dataclass(frozen=True, slots=True, kw_only=True)
class _PreparedLookup:
    """A key lookup plan prepared for one version of its table."""

    leaf: KeyRead
    #: The leaf with the operators above it, or None if there are no such operators and no filter.
    relation: Relation | None
    definition: TableDefinition
    sources: tuple[str, ...]
    routing_position: int | None
    shard_of: Callable[[str], int]
    #: The expressions of all keys, flattened.
    key_expressions: tuple[Expression, ...]
    #: The slot of each of those, if all are plain values of ``KeyRead.key_rows``.
    value_slots: tuple[int, ...] | None
    #: For each of those or for the list of keys, what finds the stored values that equal it, or None if it is one.
    #: The tuple is empty if no value needs that.
    finders: tuple[FindEqual | None, ...]
    #: True if there is one single-column key, whose string form is both the id and the routing value.
    is_single: bool
    #: True if the id does not determine the shard: ``WHERE _id = x`` on a table that is routed by another column, or
    #: that is partitioned and has no primary key.
    asks_all_shards: bool


@dataclass(frozen=True, slots=True)
class _Keys:
    """The row ids to read, and the shard of each."""

    ids: list[str]
    shards: list[int]

    def select(self, is_kept: Sequence[bool]) -> _Keys:
        return _Keys(list(itertools.compress(self.ids, is_kept)), list(itertools.compress(self.shards, is_kept)))

    def without(self, ids: Collection[str]) -> _Keys:
        return self.select([key not in ids for key in self.ids]) if ids else self


class KeyReads:
    """Executes key lookups. Each plan is prepared once for a version of its table."""

    def __init__(self, *, cluster: ClusterService, reader: RowReader, engine: Engine, workers: Workers) -> None:
        self._cluster = cluster
        self._engine = engine
        self._workers = workers
        self._reader = reader

    def register(self) -> None:
        """Register the transport handler for other nodes' key lookups."""
        self._reader.register()

    def read_nowait(self, plan: QueryPlan, context: StatementContext) -> list[Row] | None:
        """Return the rows without waiting, if they are few, durable and all on this node.

        Otherwise return None; use :meth:`read`.
        """
        prepared = self._prepare(plan)
        text = self._single_id(prepared, context)
        if text is not None:  # one key that is also the routing value: nearly every read
            found = self._reader.read_nowait(prepared.definition, prepared.shard_of(text), (text,), prepared.sources)
            if found is None:
                return None
            rows = [] if found[0] is None else [found[0]]
            if prepared.relation is not None:
                return self._apply_operators(prepared, rows, context)
            context.tally.rows_read += len(rows)  # No thread works for this statement, so it can do without the lock.
            return rows
        if _min_key_count(prepared, context) > limits.GET_INLINE_KEYS:
            return None  # too much work for the event loop
        found_rows = self._fetch_rows_nowait(prepared, self._evaluate_keys(prepared, context))
        return None if found_rows is None else self._apply_operators(prepared, found_rows, context)

    def read_few_nowait(
        self, plan: QueryPlan, context: StatementContext, key_values: Sequence[tuple[Any, ...]]
    ) -> list[Row] | None:
        """Return what :meth:`read_few` does, or None unless the rows are few, durable and all on this node."""
        prepared = self._prepare(plan)
        if context.calls_user_functions or prepared.asks_all_shards:
            return None
        if len(key_values) * max(1, _min_key_count(prepared, context)) > limits.GET_INLINE_KEYS:
            return None
        keys = self._evaluate_for_rows(prepared, context, key_values)
        if keys is None or len(keys.ids) > limits.GET_INLINE_KEYS:
            return None
        rows = self._fetch_rows_nowait(prepared, self._skip_closed(prepared.definition, keys))
        context.tally.add_rows(len(rows or ()))
        return rows

    def _fetch_rows_nowait(self, prepared: _PreparedLookup, keys: _Keys) -> list[Row] | None:
        ids = keys.ids
        by_shard: dict[int, list[int]] = {}
        for position, shard in enumerate(keys.shards):
            by_shard.setdefault(shard, []).append(position)
        slots: list[Row | None] = [None] * len(ids)
        for shard, positions in by_shard.items():
            found = self._reader.read_nowait(prepared.definition, shard, [ids[i] for i in positions], prepared.sources)
            if found is None:
                return None
            for position, row in zip(positions, found, strict=True):
                slots[position] = row
        return [row for row in slots if row is not None]

    def start_remote_read(self, plan: QueryPlan, context: StatementContext) -> Future[list[Row] | None] | None:
        """Send a single-key lookup to another node without using a task. Return None if no request was sent.

        On any failure the future's value is None, and the caller must run the statement in a task. That task meets the
        failure again, and waits for newer routing or reports the error.
        """
        prepared = self._prepare(plan)
        text = self._single_id(prepared, context)
        if text is None:
            return None
        reply = self._reader.start_remote_read(prepared.definition, prepared.shard_of(text), [text], prepared.sources)
        if reply is None:
            return None

        def to_rows(found: ShardRows, error: BaseException | None) -> list[Row] | None:
            if error is not None or found.status != "done":
                return None
            rows = [tuple(row) for row in found.rows if row is not None]
            try:
                return self._apply_operators(prepared, rows, context)
            except CrateError:
                return None

        return reply.then(to_rows)

    def _apply_operators(
        self, prepared: _PreparedLookup, rows: list[Row], context: StatementContext
    ) -> list[Row] | None:
        """Apply the plan's operators to the rows in Python, or return None if the row executor cannot run them."""
        result: list[Row] | None = rows
        if prepared.relation is not None:
            result = try_run_in_python(prepared.relation, (RowInput(output_columns(prepared.leaf), rows),), context)
        if result is not None:
            context.tally.add_rows(len(rows))
        return result

    async def read(self, plan: QueryPlan, context: StatementContext) -> list[Row]:
        """Return the plan's rows, in key order unless the plan sorts them. A key without a row is skipped."""
        prepared = self._prepare(plan)
        keys = self._evaluate_keys(prepared, context)
        found = await self._fetch_rows(prepared, keys, for_change=False, job_id=_choose_views(prepared, context))
        context.tally.add_rows(len(found))
        return await self._run_operators(prepared, found, context)

    async def read_few(
        self, plan: QueryPlan, context: StatementContext, key_values: Sequence[tuple[Any, ...]]
    ) -> list[Row] | None:
        """Return the rows of a read within a larger query, or None if it has over ``NESTED_KEY_READS_MAX`` keys.

        The keys are evaluated once for each of ``key_values``; see ``KeyRead.key_rows``.
        """
        prepared = self._prepare(plan)
        leaf = prepared.leaf
        count = len(key_values) * (len(leaf.keys) if leaf.key_list is None else _min_key_count(prepared, context))
        evaluate = partial(self._evaluate_for_rows, prepared, context, key_values)
        if max(count, len(key_values)) > limits.NESTED_KEY_READS_MAX:
            return None
        is_quick = 0 < count <= limits.GET_INLINE_KEYS and not context.calls_user_functions
        keys = await (
            compute_inline_or_in_thread(context, evaluate)
            if is_quick
            else run_in_thread(evaluate, abandon_on_cancel=True)
        )
        if keys is None or len(keys.ids) > limits.PRIMARY_KEY_GETS_MAX:  # An id may have to be sought in every shard.
            return None
        keys = self._skip_closed(prepared.definition, keys)
        rows = await self._fetch_rows(prepared, keys, for_change=False, job_id=_choose_views(prepared, context))
        context.tally.add_rows(len(rows))
        return rows

    def _evaluate_for_rows(
        self, prepared: _PreparedLookup, context: StatementContext, key_values: Sequence[tuple[Any, ...]]
    ) -> _Keys | None:
        """Evaluate the keys for each row of values. Return None if they are lists, and too long."""
        if prepared.value_slots is not None:
            return self._locate_keys(prepared, [row[slot] for row in key_values for slot in prepared.value_slots])
        values: list[Any] = []
        for row in key_values:
            values += _evaluate_key_values(prepared, replace(context, subquery_values=context.subquery_values + row))
            if prepared.leaf.key_list is not None and len(values) > limits.NESTED_KEY_READS_MAX:
                return None
        return self._locate_keys(prepared, values)

    def _skip_closed(self, table: TableDefinition, keys: _Keys) -> _Keys:
        """Leave out the keys of closed partitions, as a scan does."""
        closed = set()
        for shard in set(keys.shards) if table.partitioned_by else ():
            with suppress(PartitionUnknown):
                if resolve_shard_key(self._cluster.state, table, shard)[0].is_closed:
                    closed.add(shard)
        return keys.select([shard not in closed for shard in keys.shards]) if closed else keys

    async def read_for_update(self, plan: QueryPlan, context: StatementContext) -> list[Row]:
        """Read rows by key for an UPDATE or DELETE.

        The returned rows may not be durable yet; see :meth:`RowReader.read`. But only a durable row makes the statement
        skip a key or fail. For example, ``WHERE id = 1 AND _version = 7`` must not report 0 rows because of a version 8
        that is then lost with its primary.
        """
        prepared = self._prepare(plan)
        keys = self._evaluate_keys(prepared, context)
        found = await self._fetch_rows(prepared, keys, for_change=True)
        context.tally.add_rows(len(found))
        try:
            matching = await self._run_operators(prepared, found, context)
        except CrateError:
            durable = await self._fetch_rows(prepared, keys, for_change=False)
            if durable == found:
                raise
        else:
            if len(matching) == len(keys.ids):
                return matching
            durable = await self._fetch_rows(prepared, keys, for_change=False)
            if durable == found:
                return matching
        # The rows have changed between the two reads, or the first read saw a write that was lost.
        return await self._run_operators(prepared, durable, context)

    async def _fetch_rows(
        self, prepared: _PreparedLookup, keys: _Keys, *, for_change: bool, job_id: str = ""
    ) -> list[Row]:
        """Fetch the rows with these keys, once each."""
        by_id: dict[str, Row] = {}
        for part in self._put_cold_last(prepared, keys):
            part = part.without(by_id)
            found = await self._reader.read(
                prepared.definition, part.ids, part.shards, prepared.sources, for_change=for_change, job_id=job_id
            )
            # Deduplicate by id: after a resize, every former shard that was asked for a row returns it.
            by_id |= {key: row for key, row in zip(part.ids, found, strict=True) if row is not None}
        return [by_id[key] for key in dict.fromkeys(keys.ids) if key in by_id]

    async def _run_operators(self, prepared: _PreparedLookup, rows: list[Row], context: StatementContext) -> list[Row]:
        """Apply the lookup's filter and remaining operators to the fetched rows."""
        relation = prepared.relation
        if relation is None:
            return rows
        given = (RowInput(output_columns(prepared.leaf), rows),)
        ran = await run_operators(
            relation,
            given if len(rows) <= limits.GET_INLINE_KEYS else lambda: given,
            context,
            engine=self._engine,
            workers=self._workers,
            may_stream=False,
        )
        return ran.as_rows(output_columns(relation))

    def _put_cold_last(self, prepared: _PreparedLookup, keys: _Keys) -> list[_Keys]:
        """Split a lookup that asks all shards, so that cold ones are asked only for the ids that the others lack."""
        state, table = self._cluster.state, prepared.definition
        if not prepared.asks_all_shards or not has_cold_partitions(state, table.uuid):
            return [keys]
        cold = {shard for shard in set(keys.shards) if resolve_shard_key(state, table, shard)[0].is_remote}
        return [keys.select([(shard in cold) is is_last for shard in keys.shards]) for is_last in (False, True)]

    def single_id(self, plan: QueryPlan, context: StatementContext) -> str | None:
        """Return the row id that the plan looks up, if it has one single-column key that is an integer or string.

        Otherwise return None, as also for a partitioned table or a lookup that must ask all shards.
        """
        return self._single_id(self._prepare(plan), context)

    @staticmethod
    def _single_id(prepared: _PreparedLookup, context: StatementContext) -> str | None:
        """Return the row id of a single-key lookup, or None unless its one key value is an integer or string.

        Also return None for a partitioned table or a lookup that must ask all shards.
        """
        if not prepared.is_single:
            return None
        (value,) = evaluate_constants(prepared.key_expressions, context)
        if prepared.finders:
            found = _find_equal(prepared.finders[0], value)
            value = found[0] if len(found) == 1 else None
        return str(value) if type(value) is int or type(value) is str else None

    def keys_of_rows(
        self, plan: QueryPlan, context: StatementContext, rows: Sequence[Sequence[Any]]
    ) -> tuple[list[str], list[int]]:
        """Return the row id and shard that a single-key plan selects for each row of bulk parameters.

        A key that contains NULL gets the empty id, which matches no row.
        """
        prepared = self._prepare(plan)
        part = prepared.key_expressions[0]
        if prepared.is_single and not prepared.finders and isinstance(part, Parameter):
            given = columns_of_rows(rows)
            values = values_of_column(given[part.index]) if part.index < len(given) else ()
            if (
                len(values) == len(rows)
                and all_exact(values, part.type.kind)
                and _ID_TYPES.issuperset(map(type, values))
            ):
                ids = ["" if value is None else str(value) for value in values]
                return ids, shards_of(ids, prepared.definition).tolist()
        keys = [self._evaluate_keys(prepared, context.with_parameters(parameters)) for parameters in rows]
        return [key.ids[0] if key.ids else "" for key in keys], [key.shards[0] if key.shards else 0 for key in keys]

    def _prepare(self, plan: QueryPlan) -> _PreparedLookup:
        """Return the cached preparation of the plan, rebuilding it if the table's definition has changed."""
        leaf = key_read(plan)
        assert leaf is not None, "not a read by key"
        table = self._cluster.state.current(leaf.table_uuid)
        if table is None:
            if self._cluster.state.find_rewritten(leaf.table_uuid) is not None:
                raise StaleRouting(f"Relation '{leaf.table}' has been rewritten")
            raise RelationUnknown(f"Relation '{leaf.table}' unknown")
        return derive(plan, _prepare_lookup, leaf, table.definition)

    def _evaluate_keys(self, prepared: _PreparedLookup, context: StatementContext) -> _Keys:
        """Evaluate the plan's keys into row ids and their shards."""
        return self._locate_keys(prepared, _evaluate_key_values(prepared, context))

    def _locate_keys(self, prepared: _PreparedLookup, values: list[Any]) -> _Keys:
        """Turn the flattened values of keys into row ids and shards, skipping duplicates and keys that contain NULL.

        If a key does not determine its shard, its id is listed once for every shard.
        """
        leaf, definition = prepared.leaf, prepared.definition
        width = len(leaf.keys[0]) if leaf.keys and leaf.key_list is None else 1
        if prepared.finders:
            values = _find_stored_keys(prepared.finders, values, width)
        if width == 1 and _ID_TYPES.issuperset(map(type, values)):
            routings = {text: text for text in [str(value) for value in values if value is not None]}
        else:
            routings = _routing_by_id(
                prepared, [values[start : start + width] for start in range(0, len(values), width)]
            )
        ids = list(routings)
        if prepared.asks_all_shards:
            places = all_shard_keys(self._cluster.state, definition)
            return _Keys([document for document in ids for _ in places], places * len(ids))
        if definition.partitioned_by:
            state = self._cluster.state
            return _Keys(ids, [shard_key_of_id(state, definition, document) for document in ids])
        if len(ids) == 1:
            return _Keys(ids, [prepared.shard_of(routings[ids[0]])])
        return _Keys(ids, shards_of(list(routings.values()), definition).tolist())


def _evaluate_key_values(prepared: _PreparedLookup, context: StatementContext) -> list[Any]:
    """Return the values of all keys of a lookup, flattened."""
    if prepared.leaf.key_list is None:
        return evaluate_constants(prepared.key_expressions, context)
    return _evaluate_key_list(prepared.leaf.key_list, context)


def _find_stored_keys(finders: Sequence[FindEqual | None], values: list[Any], width: int) -> list[Any]:
    """Replace the flattened values of keys with ``width`` columns by those of the stored keys that equal them.

    Raises UnsupportedFeature if floats stand for too many more keys than there were.
    """
    parts = list(map(_find_equal, itertools.cycle(finders), values))
    keys = [parts[start : start + width] for start in range(0, len(parts), width)]
    if sum(math.prod(map(len, key)) for key in keys) > 2**width * len(keys) + ROUNDED_KEYS_PER_READ_MAX:
        raise UnsupportedFeature("Floating point values equal too many primary keys. Send them as exact numbers")
    return [value for key in keys for stored in itertools.product(*key) for value in stored]


def _find_equal(find: FindEqual | None, value: Any) -> list[Any]:
    return [value] if find is None or value is None else find(value)


def _routing_by_id(prepared: _PreparedLookup, keys: list[list[Any]]) -> dict[str, str]:
    """Map the row id of each key to its routing string, skipping keys that contain NULL."""
    definition, position = prepared.definition, prepared.routing_position
    part = None if position is None else get_key_column(definition, definition.primary_key[position])
    routings = {}
    for key in keys:
        if None not in key:
            document = str(key[0]) if prepared.leaf.is_by_id else document_id(key, definition)
            routings[document] = document if position is None or part is None else key_text(key[position], part.type)
    return routings


def _prepare_lookup(plan: QueryPlan, leaf: KeyRead, definition: TableDefinition) -> _PreparedLookup:
    """Precompute the routing, columns and key expressions of a key lookup, independent of parameter values."""
    routing_position = None
    clustered = definition.clustered_by
    if not leaf.is_by_id and clustered in definition.primary_key and len(definition.primary_key) > 1:
        routing_position = definition.primary_key.index(clustered)
    parts = tuple([part for key in leaf.keys for part in key])
    if definition.partitioned_by:
        asks_all = not definition.primary_key
    else:
        asks_all = leaf.is_by_id and clustered not in (None, "_id") and definition.primary_key != (clustered,)
    stored = [] if leaf.is_by_id else [get_key_column(definition, name).type for name in definition.primary_key]
    compared = [innermost(part.type) for part in (parts if leaf.key_list is None else (leaf.key_list,))]
    finders = tuple(map(make_equal_finder, itertools.cycle(stored), compared))
    slots = tuple([part.slot for part in parts if isinstance(part, SubqueryValue) and part.slot < 0])
    relation = plan.phases[0].relation
    return _PreparedLookup(
        leaf=leaf,
        relation=None if relation is leaf and leaf.filter is None else relation,
        definition=definition,
        sources=tuple([column.source for column in leaf.columns]),
        routing_position=routing_position,
        shard_of=shard_router(definition),
        key_expressions=parts,
        value_slots=slots if parts and len(slots) == len(parts) else None,
        finders=finders if any(finders) else (),
        is_single=len(parts) == 1 and not asks_all and not definition.partitioned_by,
        asks_all_shards=asks_all,
    )


def _min_key_count(prepared: _PreparedLookup, context: StatementContext) -> int:
    """Return a lower bound on the number of key values, without evaluating any."""
    key_list = prepared.leaf.key_list
    if isinstance(key_list, Parameter):
        given = context.parameters[key_list.index]
        return len(given) if isinstance(given, list) else 0
    return len(prepared.key_expressions)


def _evaluate_key_list(key_list: Expression, context: StatementContext) -> list[Any]:
    """Evaluate an array of keys and return its elements, or an empty list if it is NULL."""
    element = key_list.type.element
    assert element is not None
    if isinstance(key_list, Parameter):
        given = context.parameters[key_list.index]
        if isinstance(given, list) and all_exact(given, element.kind):
            return given
    (values,) = evaluate_constants((key_list,), context)
    return [] if values is None else list(values)


def _choose_views(prepared: _PreparedLookup, context: StatementContext) -> str:
    """Return the job whose views a read uses, or "" for the rows that a recheck will write, which have versions."""
    return "" if context.rechecks_in_views and "_seq_no" in prepared.sources else context.job_id
