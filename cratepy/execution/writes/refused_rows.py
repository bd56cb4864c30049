"""Finds the rows that a cold, closed or blocked partition will refuse, before the schema is changed for them.

Suppose that an INSERT puts 1.5 into an inferred bigint column, in a closed partition. The primary would refuse the row,
but by then the column would have become double precision for good. Only a write that needs a change of the schema pays
for this check.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import numpy as np

from cratepy.errors import CrateError, PartitionCold, PartitionUnknown
from cratepy.execution.engine.engine import Engine
from cratepy.execution.writes.rows.coercion import coerce_column
from cratepy.execution.writes.rows.identity import group_by_partition
from cratepy.execution.writes.rows.program import WriteProgram
from cratepy.execution.writes.rows.row_block import RowBlock, TargetValues
from cratepy.execution.writes.rows.steps import add_defaults, add_generated
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.partitions import full_definition, partitions_of, resolve_shard_key
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.walk import column_ids
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.data_types import DataType


def has_refusing_partition(state: ClusterState, table_uuid: str) -> bool:
    """Return True if some partition of the table takes no new rows."""
    uuids = partitions_of(state, table_uuid).by_oid.values()
    return any(_find_refusal(state.tables[uuid].definition, "INSERT") for uuid in uuids)


def find_refused_inserts(
    state: ClusterState,
    block: RowBlock,
    program: WriteProgram,
    columns: Sequence[TargetValues],
    engine: Engine,
    context: StatementContext,
    *,
    is_raw: bool,
) -> dict[int, CrateError]:
    """Return the error of each row of a block whose partition refuses it, leaving out the rows that have failed.

    Only the columns that decide the partition are computed, and the block is not changed. Nothing is known about rows
    whose partition depends on a value that is yet to be drawn, such as that of a sequence.
    """
    layout = block.layout
    # The deciding columns are the partition columns and those that they are generated from, such as day and ts.
    names = {layout.by_oid[part.oid].name for part in layout.partitioned_by}
    generated = [item for item in program.generated if item.name.partition("[")[0] in names]
    names |= {layout.by_oid[oid].name for item in generated for oid in column_ids(item.expression)}
    defaults = [item for item in program.defaults if item.name.partition("[")[0] in names]
    drawn = {name for name, _ in program.numbered}
    drawn.update(item.name for item in (*defaults, *generated) if is_volatile(item.expression))
    if (drawn & {*names, *layout.definition.partitioned_by}).difference(program.targets):
        # A deciding column is left to a default such as nextval(…) or random(), which can be computed only once.
        return {}
    trial = RowBlock(layout, block.count, {}, dict(block.errors), block.absent)
    grown: dict[str, DataType] = {}
    planned_types = {field.name: field.type for field in program.new_columns}
    for name, values in zip(program.targets, columns, strict=True):
        if name in names:
            coerce_column(trial, name, values, planned_types.get(name), grown, is_raw=is_raw)
    if any(layout.column(name).oid not in trial.columns for name in grown):
        # A deciding column has no values until its type has changed.
        return {}
    add_defaults(trial, defaults, engine, context)
    add_generated(trial, generated, {layout.by_oid[oid].name for oid in trial.columns}, engine, context)
    partitioned = group_by_partition(trial, None)
    existing = partitions_of(state, layout.definition.uuid).by_values
    refused: dict[int, CrateError] = {}
    for code, partition_values in enumerate(partitioned.values):
        uuid = existing.get(partition_values)
        if uuid is None:
            continue  # The write will create this partition.
        error = _find_refusal(full_definition(state, state.tables[uuid]), "INSERT")
        if error:
            refused |= dict.fromkeys(np.flatnonzero(partitioned.codes == code).tolist(), error)
    return {row: error for row, error in refused.items() if row not in trial.errors}


def find_refused_updates(
    state: ClusterState, table: TableDefinition, shards: Mapping[int, int]
) -> dict[int, CrateError]:
    """Return the error of each row that its partition refuses to change. ``shards`` has each row's shard key."""
    errors: dict[int, CrateError] = {}
    for key in set(shards.values()) if table.partitioned_by else ():
        try:
            if error := _find_refusal(resolve_shard_key(state, table, key)[0], "UPDATE"):
                errors[key] = error
        except PartitionUnknown:
            continue  # The write finds that the row is gone.
    return {row: errors[key] for row, key in shards.items() if key in errors}


def raise_passing_refusal(refusals: Iterable[CrateError]) -> None:
    """Raise the first temporary refusal, so that the sender retries the batch. A cold partition fails only its rows."""
    for error in refusals:
        if not isinstance(error, PartitionCold):
            raise error


def _find_refusal(partition: TableDefinition, operation: str) -> CrateError | None:
    try:
        check_blocks(partition, operation)
    except CrateError as error:
        return error.without_frames()
    return None
