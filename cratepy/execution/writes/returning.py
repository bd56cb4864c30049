"""Evaluates RETURNING over the rows as they were written or, for DELETE, as they were before."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import field, replace
from typing import Any

import msgspec
import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.execution.batches import batch_of_rows
from cratepy.execution.engine.engine import Engine
from cratepy.execution.results import Result
from cratepy.execution.writes.routing.router import WriteReport
from cratepy.execution.writes.routing.shard_batches import RowWrites
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.row_expressions import evaluate
from cratepy.model.catalog.schema import SYSTEM_COLUMNS
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item, OutputColumn
from cratepy.model.plan.walk import referenced_columns
from cratepy.storage.rows.ids import ids_at
from cratepy.support.records import dataclass
from cratepy.types.arrow import from_arrow, to_arrow
from cratepy.types.casts import to_document_value


@dataclass(frozen=True, slots=True, kw_only=True)
class WrittenRows:
    """Written rows: their positions in the statement, their columns by oid, their ids, and their (seq_no, primary term,
    version).

    ``columns`` may also hold system columns by id, which take precedence over the values derived from ids and versions.
    """

    layout: TableLayout
    positions: Sequence[int]
    columns: dict[int, pa.Array]
    ids: Sequence[str]
    versions: Sequence[tuple[int, int, int] | None]
    #: The columns of other tables, by id. They are kept apart, since a new column's oid may be one of those ids.
    joined: dict[int, pa.Array] = field(default_factory=dict)

    @staticmethod
    def from_write(
        layout: TableLayout, writes: RowWrites, report: WriteReport, positions: Sequence[int]
    ) -> WrittenRows:
        """Return those rows of a write that their shards have taken. ``positions`` has an entry for each row."""
        assert isinstance(writes.rows, pa.RecordBatch), "rows for RETURNING are always written as a record batch"
        done = report.list_written(len(writes.ids))
        batch = writes.rows.take(pa.array(done, type=pa.int64()))
        return WrittenRows(
            layout=layout,
            positions=[positions[row] for row in done],
            columns=dict(zip(layout.by_oid, batch.columns, strict=True)),
            ids=list(ids_at(writes.ids, done)),
            versions=[report.versions[row] for row in done],
        )

    def shift_positions(self, rows: int) -> WrittenRows:
        """Return the same rows with their positions increased by ``rows``."""
        return replace(self, positions=[position + rows for position in self.positions]) if rows else self

    def keep_columns_of(self, items: tuple[Item, ...], joined: dict[int, pa.Array]) -> WrittenRows:
        """Return the rows with those of their own and the ``joined`` columns that these items of RETURNING read."""
        read = referenced_columns(items)
        reads_all = any(column.name in ("_doc", "_raw") for column in read.values())
        of_target = {key: array for key, array in self.columns.items() if key in read or reads_all}
        return replace(self, columns=of_target, joined={key: array for key, array in joined.items() if key in read})


def returning_columns(items: tuple[Item, ...]) -> tuple[OutputColumn, ...]:
    return tuple(OutputColumn(item.id, item.name, item.expression.type) for item in items)


def result_of_answer(items: tuple[Item, ...], answer: int | list[tuple[Any, ...]]) -> Result:
    """Return the result of a write of one row, given its count or the values of its RETURNING."""
    if isinstance(answer, int):
        return Result(rowcount=answer)
    columns = returning_columns(items)
    return Result(columns=columns, batches=[batch_of_rows(answer, columns)] if answer else [])


def returning_result(
    items: tuple[Item, ...],
    pieces: Sequence[WrittenRows],
    engine: Engine,
    context: StatementContext,
    others: Sequence[pa.RecordBatch] = (),
) -> Result:
    """Evaluate the RETURNING items over the written rows, and return them in statement order, before ``others``."""
    batches = [_evaluate_returning(items, piece, engine, context) for piece in pieces if piece.ids]
    positions = [position for piece in pieces for position in piece.positions]
    order = sorted(range(len(positions)), key=positions.__getitem__)
    if order != list(range(len(positions))):
        # The inserted and updated rows of an upsert interleave. Reorder by slicing, since Arrow cannot take from string
        # views.
        whole = pa.concat_batches(batches)
        batches = [pa.concat_batches([whole.slice(index, 1) for index in order])]
    return Result(columns=returning_columns(items), batches=[batch for batch in (*batches, *others) if batch.num_rows])


def _evaluate_returning(
    items: tuple[Item, ...], piece: WrittenRows, engine: Engine, context: StatementContext
) -> pa.RecordBatch:
    """Evaluate the RETURNING items over one group of written rows. Raise the first failing row's error."""
    columns = piece.columns | piece.joined
    for key, column in referenced_columns(items).items():
        if column.name in SYSTEM_COLUMNS and key not in piece.layout.by_oid and key not in columns:
            columns[key] = to_arrow(_system_values(column.name, piece), column.type)
    errors: dict[int, CrateError] = {}
    arrays = evaluate(engine, items, columns, len(piece.ids), context, errors)
    if errors:
        error = errors[min(errors)]
        if context.transaction_id:
            raise error
        raise error.with_message(f"{error.message} (RETURNING failed after the rows were written)")
    return pa.RecordBatch.from_arrays(arrays, names=[f"c{item.id}" for item in items])


def _system_values(name: str, piece: WrittenRows) -> list[Any]:
    """Return a system column's value for each written row, or None where it is not known."""
    match name:
        case "_id" | "_uid":
            return list(piece.ids)
        case "_seq_no":
            return [None if version is None else version[0] for version in piece.versions]
        case "_primary_term":
            return [None if version is None else version[1] for version in piece.versions]
        case "_version":
            return [None if version is None else version[2] for version in piece.versions]
        case "_doc":
            return _documents(piece)
        case "_raw":
            return [msgspec.json.encode(document).decode() for document in _documents(piece)]
        case _:
            return [None] * len(piece.ids)


def _documents(piece: WrittenRows) -> list[dict[str, Any]]:
    """Return each written row as a dict of its non-null columns, for ``_doc`` and ``_raw``."""
    documents: list[dict[str, Any]] = [{} for _ in piece.ids]
    for column in piece.layout.columns:
        array = piece.columns.get(column.oid)
        if array is None:
            continue
        for document, value in zip(documents, from_arrow(array, column.type), strict=True):
            if value is not None:
                document[column.name] = to_document_value(value, column.type)
    return documents
