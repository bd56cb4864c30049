"""Inserts an Arrow batch that a client has sent. Its columns are converted like those of a Parquet file.

``BatchInserter.insert`` takes the plan of ``INSERT INTO t (…) VALUES (?, …)``, with a target for each column of the
batch. If the plan has an expression such as DEFAULT in place of a ``?``, its value replaces that column's NULLs.

A row that fails does not stop the others, and must not change the schema. If the only row with a value for the new
column ``x`` violates a CHECK, the table does not get ``x``. A batch that needs a schema change therefore goes through a
*trial* first: its rows are validated against a private copy of the changed table, and the invalid ones are dropped.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, VersionConflict
from cratepy.execution.column_values import column_of_values, evaluate_constants
from cratepy.execution.results import BatchResult
from cratepy.execution.writes.batches.columns import ColumnReader, Convert
from cratepy.execution.writes.batches.series_columns import DividedRows, divide_rows
from cratepy.execution.writes.block_writer import BlockWriter, ReadColumns, SchemaChangeNeeded
from cratepy.execution.writes.planned_keys import is_taken, list_planned_keys
from cratepy.execution.writes.refused_rows import raise_passing_refusal
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.object_cache import EncodedObjects, ObjectCache
from cratepy.execution.writes.rows.program import WriteProgram, insert_program
from cratepy.execution.writes.rows.row_block import RowBlock, TargetValues
from cratepy.execution.writes.schema_evolution import definition_of, submit_inferred_columns
from cratepy.model.plan.expressions import Expression, Parameter
from cratepy.model.plan.plans import InsertPlan, StatementContext
from cratepy.model.plan.walk import subexpressions
from cratepy.model.settings.access_paths import AccessPath, Declined, run_path
from cratepy.protocols.decoding.batches import FlatRows
from cratepy.protocols.decoding.decoded_rows import DecodedSeries, Rows, expand_rows
from cratepy.protocols.node.capabilities import Capability
from cratepy.support.records import dataclass
from cratepy.types.data_types import DataType, is_undetermined


@dataclass(frozen=True, slots=True, kw_only=True)
class _Trial:
    """The valid rows of a batch with their indexes and their new types, and the errors of the others."""

    batch: pa.RecordBatch
    rows: np.ndarray
    types: dict[str, DataType]
    errors: dict[int, CrateError]
    #: Those of the errors that come from partitions which take no rows.
    refusals: set[CrateError]
    #: The rows of the last round, or None if the batch is empty.
    block: RowBlock | None


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchInserter:
    """Executes INSERT statements whose rows are Arrow batches."""

    cluster: ClusterService
    blocks: BlockWriter
    objects: ObjectCache
    #: The conversion of any Arrow type and the type of a new column, which are shared with the reader of Parquet files.
    make_converter: Callable[[TableLayout, StatementContext, dict[str, str]], Convert]
    infer_type: Callable[[pa.Array], DataType]

    async def insert(
        self,
        plan: InsertPlan,
        context: StatementContext,
        batch: Rows,
        flat: FlatRows | None,
        ids: pa.StringArray | None = None,
    ) -> BatchResult:
        """Add the batch's new columns to the table, write its rows, and return the rows that failed or were skipped.

        ``flat`` is what one of the node's own decoders knows about the rows. It is trusted. ``ids`` take the place of
        generated ones, and a row whose id exists is skipped.
        """
        assert tuple(batch.schema.names) == plan.targets
        if plan.new_columns:
            batch = await _expand(batch)
        types = await trio.to_thread.run_sync(self._infer_types, plan, batch) if plan.new_columns else {}
        if not types:
            try:
                return await self._write(plan, context, batch, flat, ids, may_change_schema=False)
            except SchemaChangeNeeded as needed:
                types = needed.types
        trial = await self._drop_invalid_rows(plan, context, await _expand(batch), flat, types)
        if self._checks_blocks_first(plan):
            raise_passing_refusal(trial.refusals)
        rows, types = trial.rows, trial.types
        new_types = {new.name: types[new.name] for new in plan.new_columns if new.name in types}
        await _add_columns(plan, context, new_types, self.cluster)
        ids = None if ids is None else ids.take(rows)
        valid = batch.take(rows) if isinstance(batch, DecodedSeries) else trial.batch
        result = await self._write(plan, context, valid, flat, ids, may_change_schema=True)
        errors = trial.errors | dict(zip(rows[list(result.errors)].tolist(), result.errors.values(), strict=True))
        return dataclasses.replace(result, errors=errors, skipped=set(rows[list(result.skipped)].tolist()))

    async def try_insert(
        self, plan: InsertPlan, context: StatementContext, batch: Rows, flat: FlatRows | None
    ) -> BatchResult:
        """Return or raise the errors that :meth:`insert` is known to meet. This only creates missing partitions."""
        batch = await _expand(batch)
        types = await trio.to_thread.run_sync(self._infer_types, plan, batch) if plan.new_columns else {}
        trial = await self._drop_invalid_rows(plan, context, batch, flat, types)
        if trial.block is not None:
            await self.blocks.prepare_shards(trial.block)
        return BatchResult(0, trial.errors, set(), ())

    async def _drop_invalid_rows(
        self,
        plan: InsertPlan,
        context: StatementContext,
        batch: pa.RecordBatch,
        flat: FlatRows | None,
        types: dict[str, DataType],
    ) -> _Trial:
        """Try the rows against a private copy of the table, whose changes start with ``types``."""
        rows, errors, block = np.arange(batch.num_rows), dict[int, CrateError](), None
        refusals: set[CrateError] = set()
        for _ in range(limits.DYNAMIC_ROUNDS_MAX if batch.num_rows else 0):
            read = self._make_reader(plan, context, batch, flat, ObjectCache(), {})
            block = await self.blocks.try_rows(_build_program(plan), read, len(rows), context, types)
            found = block.errors
            refusals.update(block.refused.values())
            # Invalid rows may have used up the column limit. A row that only met such an obstacle is tried again.
            invalid = {row: error for row, error in found.items() if error.obstacle is None} or found
            if invalid:
                errors |= zip(rows[list(invalid)].tolist(), invalid.values(), strict=True)
                rows = np.delete(rows, list(invalid))
                batch = await trio.to_thread.run_sync(_drop_rows, plan, batch, list(invalid))
                types = await trio.to_thread.run_sync(self._infer_types, plan, batch)
            if len(invalid) == len(found):
                break
        return _Trial(batch=batch, rows=rows, types=types, errors=errors, refusals=refusals, block=block)

    async def _write(
        self,
        plan: InsertPlan,
        context: StatementContext,
        batch: Rows,
        flat: FlatRows | None,
        ids: pa.StringArray | None,
        *,
        may_change_schema: bool,
    ) -> BatchResult:
        """Write the rows of a batch whose columns exist, apart from those that can only be NULL."""
        if not batch.num_rows:
            return BatchResult(0, {}, set(), ())
        warnings: dict[str, str] = {}
        read = self._make_reader(plan, context, batch, flat, self.objects, warnings)
        checks_first = self._checks_blocks_first(plan)
        program = _build_program(plan, may_change_schema=may_change_schema, checks_blocks_first=checks_first, ids=ids)
        may_inline = flat is not None and flat.text_bytes <= limits.INGEST_INLINE_BODY_BYTES
        block, started = await self.blocks.build_and_start_write(
            program, read, batch.num_rows, context, is_raw=True, may_inline=may_inline
        )
        outcome = await self.blocks.write(program, block, context, started=started)
        return BatchResult(outcome.written, outcome.errors, outcome.skipped, (*warnings.values(), *context.warnings))

    def _checks_blocks_first(self, plan: InsertPlan) -> bool:
        """Return True for a table without a key, which would store rows twice when a blocked batch is repeated."""
        return not definition_of(self.cluster, plan.table_uuid, plan.table).primary_key

    def _make_reader(
        self,
        plan: InsertPlan,
        context: StatementContext,
        batch: Rows,
        flat: FlatRows | None,
        cache: ObjectCache,
        warnings: dict[str, str],
    ) -> ReadColumns:
        """Return the function that converts the batch for one version of the table.

        It raises VersionConflict if the name of a planned column is taken, so that the sender of the batch renames it.
        """
        keys = list_planned_keys()

        def read(block: RowBlock) -> list[TargetValues]:
            for name in plan.targets if keys else ():
                if is_taken(block.layout.definition, name, keys):
                    raise VersionConflict(f"Another writer has taken the column {name} of the key {keys[name]}")
            known = block.layout.find_known_objects(context)
            convert = self.make_converter(block.layout, context, warnings)
            reader = ColumnReader(block.layout, convert, known, cache, block.conflicts)
            divided = None
            if isinstance(batch, DecodedSeries) and block.may_hold_series:
                divided = run_path(AccessPath.SERIES_ROWS, context, self._divide, batch, plan, reader, flat)
            block.series = None if divided is None else divided.series
            converted = expand_rows(batch) if divided is None else divided.converted
            columns = dict(zip(converted.schema.names, reader.read(converted, flat, block.errors), strict=True))
            assert plan.rows is not None
            return [
                _fill_nulls(columns[name], expression, context) if name in columns else []
                for name, expression in zip(plan.targets, plan.rows[0], strict=True)
            ]

        return read

    def _divide(
        self, rows: DecodedSeries, plan: InsertPlan, reader: ColumnReader, flat: FlatRows | None
    ) -> DividedRows | Declined:
        """Try the access path ``series_rows`` for the version of the table that the reader has."""
        if not self.cluster.state.all_nodes_have(Capability.SERIES_ROWS):
            return Declined("the cluster has a node of an earlier version")
        return divide_rows(rows, plan, reader.layout, partial(reader.takes_objects_unchanged, flat=flat))

    def _infer_types(self, plan: InsertPlan, batch: pa.RecordBatch) -> dict[str, DataType]:
        """Return the types of the columns that the table still lacks, without those that can only be NULL."""
        known = {column.name for column in definition_of(self.cluster, plan.table_uuid, plan.table).columns}
        names = [new.name for new in plan.new_columns if new.name not in known]
        return {name: kind for name in names if not is_undetermined(kind := self.infer_type(batch.column(name)))}


async def _expand(rows: Rows) -> pa.RecordBatch:
    """Return rows as an Arrow batch, and read the labels of series on a worker thread."""
    return await trio.to_thread.run_sync(rows.to_batch) if isinstance(rows, DecodedSeries) else rows


def _build_program(plan: InsertPlan, **options: Any) -> WriteProgram:
    """Return the write program. The values reach it in the types that the columns have by then."""
    return dataclasses.replace(insert_program(plan), new_columns=(), **options)


def _drop_rows(plan: InsertPlan, batch: pa.RecordBatch, rows: list[int]) -> pa.RecordBatch:
    """Return the batch without some rows. A new column in which only those rows had values loses its type."""
    rest = batch.take(np.delete(np.arange(batch.num_rows), rows))
    for new in plan.new_columns:
        index = rest.schema.get_field_index(new.name)
        if not rest.column(index).is_valid().true_count:
            rest = rest.set_column(index, new.name, pa.nulls(rest.num_rows))
    return rest


async def _add_columns(
    plan: InsertPlan, context: StatementContext, types: dict[str, DataType], cluster: ClusterService
) -> None:
    """Add the columns that the table lacks. If another writer adds one first, its type stays."""
    definition = definition_of(cluster, plan.table_uuid, plan.table)
    for _ in range(limits.DYNAMIC_ROUNDS_MAX):
        known = {column.name for column in definition.columns}
        missing = {name: kind for name, kind in types.items() if name not in known}
        if not missing:
            return
        definition = await submit_inferred_columns(cluster, definition, missing, author=context.author)
    raise VersionConflict(f"Other writers changed the columns of {plan.table} again and again")


def _fill_nulls(values: TargetValues, expression: Expression, context: StatementContext) -> TargetValues:
    """Replace each NULL of a column by a value of the plan's expression for it, unless that is a parameter."""
    if type(expression) is Parameter or any(isinstance(part, Parameter) for part in subexpressions(expression)):
        return values
    if isinstance(values, list):
        values = values.decode() if isinstance(values, EncodedObjects) else values
        given = iter(evaluate_constants((expression,) * values.count(None), context))
        return [next(given) if value is None else value for value in values]
    fills = column_of_values(evaluate_constants((expression,) * values.null_count, context), expression.type)
    is_null = values.is_null().to_numpy(zero_copy_only=False)
    order = np.where(is_null, len(values) + np.cumsum(is_null) - 1, np.arange(len(values)))
    return pa.concat_arrays([values, fills.cast(values.type)]).take(order)
