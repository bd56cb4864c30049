"""Tells a primary what a statement wants done about unique keys, and turns the primary's refusals into errors.

A :class:`ConflictRule` goes with each write. Its *arbiters* are the unique indexes whose conflicts ON CONFLICT handles,
such as that of ``email`` in ``ON CONFLICT (email) DO NOTHING``. Its *scope* says which other rows of the write stay
unwritten if one violates a key.

An index is identified by its ``number``, and the primary key by ``PRIMARY_KEY``. A key's ``sources`` are the stored
columns that it reads: ``c7`` is the column with the oid 7, and a sub-column adds brackets to that. ``program.conflict``
has the changes of DO UPDATE, in which the column id -7 means that column of ``excluded``. A *layout* describes the
columns and unique keys of a table.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import pyarrow as pa

from cratepy.errors import CrateError, DuplicateKey, error_from_wire
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.program import Changes, WriteProgram
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import PRIMARY_KEY
from cratepy.resources.work_budget import spend_work
from cratepy.storage.index.unique_keys import SHOWN_VALUE_CHARS_MAX, UniqueKey
from cratepy.storage.operations import ConflictRule, FailureScope, KeyRefusal
from cratepy.storage.segment.blocks import Block, Layout
from cratepy.storage.unique.row_values import open_row
from cratepy.types.arrow import from_arrow
from cratepy.types.postgres_output import output_text

DUPLICATE_KEY_MESSAGE: Final = "A document with the same primary key exists already"
#: Roughly how long it takes to compare the keys of two rows.
_COMPARED_ROW_NS: Final = 10_000


def make_insert_rule(program: WriteProgram, layout: TableLayout) -> ConflictRule:
    """Return the rule for the rows of an insert."""
    # If the statement brings its own ids (``program.ids``) and has no DO UPDATE, an existing id is no violation.
    arbiters = (PRIMARY_KEY,) if program.ids is not None and program.conflict is None else program.arbiters
    keys = () if program.conflict is None else list_changed_keys(program.conflict, layout)
    return ConflictRule(arbiters=arbiters, scope=program.failure_scope, updated=tuple(key.index.number for key in keys))


def make_update_rule(changes: Changes, layout: TableLayout, scope: FailureScope) -> ConflictRule | None:
    """Return the rule for the rows that an update writes, or None if the table has no unique index."""
    if not layout.unique_keys:
        return None
    changed = list_changed_keys(changes, layout)
    # The primary need not check the keys that the update leaves alone.
    kept = tuple(key.signature for key in layout.unique_keys if key not in changed)
    return ConflictRule(scope=scope if changed else "row", unchanged=kept)


def list_changed_keys(changes: Changes, layout: TableLayout) -> list[UniqueKey]:
    """Return the unique keys that read a column which an update assigns or generates."""
    items = (*changes.assignments, *changes.generated) if layout.unique_keys and changes.assignments else ()
    columns = [layout.find(item.name) or layout.find(split_path(item.name)[0]) for item in items]
    written = {f"c{column.oid}" for column in columns if column is not None}
    return [key for key in layout.unique_keys if any(source.partition("[")[0] in written for source in key.sources)]


def may_upsert_change_keys(program: WriteProgram, layout: TableLayout) -> bool:
    """Return True if DO UPDATE may free or take a key. ``ON CONFLICT (a) DO UPDATE SET a = excluded.a`` does not."""
    changes = program.conflict
    if changes is None or not (changed := list_changed_keys(changes, layout)):
        return False
    # The only harmless case is that the one changed key is the arbiter, and gets all its columns from ``excluded``.
    (key, *others) = changed
    if others or changes.generated or program.arbiters != (key.index.number,):
        return True
    copied = {
        f"c{column.oid}"
        for item in changes.assignments
        if (column := layout.find(item.name)) and type(item.expression) is Column and item.expression.id == -column.oid
    }
    return not key.sources <= copied


def make_key_error(refusal: KeyRefusal, layout: TableLayout, state: ClusterState, user: str) -> CrateError:
    """Return the error for a refused row. It has values only if the user may read the table, as in PostgreSQL."""
    may_read = _may_read(layout, state, user)
    if refusal.error is not None:
        kind, message = refusal.error
        return error_from_wire(kind, message if may_read else f'The key of the index "{refusal.name}" is invalid')
    error = DuplicateKey(
        f'duplicate key value violates unique constraint "{refusal.name}"',
        subject=refusal.name,
        detail=f"Key {refusal.key} already exists." if may_read else None,
    )
    error.table = layout.definition.name.schema, layout.definition.name.name
    return error


def make_duplicate_error(block: RowBlock, row: int, state: ClusterState, user: str) -> DuplicateKey:
    """Return the error for a row whose primary key exists."""
    return DuplicateKey(DUPLICATE_KEY_MESSAGE, detail=describe_primary_key(block, row, state, user))


def describe_primary_key(block: RowBlock, row: int, state: ClusterState, user: str) -> str | None:
    """Return the detail of the error for a row whose primary key exists, if that consists of whole columns."""
    layout = block.layout
    # ``key_leaves`` marks the parts of the primary key that are inside an object.
    if not layout.key or any(layout.key_leaves) or not _may_read(layout, state, user):
        return None
    arrays = zip((block.columns[oid].slice(row, 1) for oid in layout.key), layout.key_types, strict=True)
    values = (output_text(from_arrow(array, kind)[0], kind, None)[:SHOWN_VALUE_CHARS_MAX] for array, kind in arrays)
    names = map(format_identifier, layout.definition.primary_key)
    return f"Key ({', '.join(names)})=({', '.join(values)}) already exists."


def _may_read(layout: TableLayout, state: ClusterState, user: str) -> bool:
    table = layout.definition.name
    return Access(state.roles, user).may("DQL", table.schema, table.name)


def list_still_conflicting(
    arbiters: Sequence[int], proposed: Mapping[int, pa.Array], stored: Mapping[int, pa.Array], table: TableLayout
) -> list[int]:
    """Return the indexes of the stored rows that still have the key of their proposed row, each in its arbiter.

    ``proposed`` and ``stored`` have columns by oid. Their rows correspond, and ``arbiters`` has for each pair the
    number of the index in which it collided. The stored row may have changed since then, or the index may have been
    dropped.
    """
    spend_work(_COMPARED_ROW_NS * len(arbiters))
    layout, keys = Layout(table.definition), {key.index.number: key for key in table.unique_keys}
    blocks = [Block(pa.record_batch({f"c{oid}": array for oid, array in rows.items()})) for rows in (proposed, stored)]

    def is_conflict(row: int, key: UniqueKey | None) -> bool:
        if key is None:
            return False
        distinct_keys = {key.read(open_row(block, row, layout)) for block in blocks}
        return len(distinct_keys) == 1

    return [row for row, number in enumerate(arbiters) if number == PRIMARY_KEY or is_conflict(row, keys.get(number))]
