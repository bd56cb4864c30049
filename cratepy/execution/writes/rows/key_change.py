"""Computes what an UPDATE by key or an upsert makes of one stored row, on any node.

A `KeyChange` holds all that this needs of a plan. It uses the steps of the write program, and like their form for
tuples it never reports an error: a row that fails, warns or needs a new column is declined, and its statement then runs
on the general path.

For ``UPDATE t SET n = n + 1 WHERE id = 7 AND n < 10``, the change has the assignment and the condition ``n < 10``.
``find_key_change`` takes it from the plan, and :meth:`BoundChange.apply` turns the stored row (7, 3) into (7, 4). In an
upsert, a negative column id stands for that column of ``excluded``.

The *write program* (:mod:`.program`) computes assignments, generated columns and checks. It has a fast form for a row
that is a Python tuple, and a complete one for Arrow columns. The *general path* is the ordinary execution of the
statement, and returning ``Declined`` or None asks for it. A *layout* describes the columns of one version of a table,
and a *source* is a column's name in storage. The columns that *place* a row decide its id, partition and shard.
``spend_work`` announces nanoseconds of work, and raises NeedsWorkerThread if they are too many for the event loop.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec
import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.execution.column_values import column_of_values
from cratepy.execution.engine.engine import Engine
from cratepy.execution.writes.rows.assignments import apply_changes
from cratepy.execution.writes.rows.column_changes import has_widened
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.program import Changes, compile_row_change, insert_program, update_changes
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.catalog.row_placement import list_placing_paths
from cratepy.model.catalog.subcolumns import get_key_column
from cratepy.model.plan.expressions import Expression, SubqueryValue
from cratepy.model.plan.plans import DeletePlan, InsertPlan, StatementContext, UpdatePlan, key_read
from cratepy.model.plan.relations import Item, KeyRead, Project
from cratepy.model.plan.walk import column_ids, subexpressions
from cratepy.model.settings.access_paths import AccessPath, Declined, is_closed
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.protocols.node.capabilities import Capability
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget, spend_work
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.types.arrow import from_arrow
from cratepy.types.value_sizes import value_bytes

NEEDS_GENERAL_PATH: Final = Declined("an expression, a value or an error needs the general path")

#: Roughly how long a row takes as a tuple, and what Arrow adds for the row, for each column and for each byte.
_TUPLE_NS, _ARROW_NS, _COLUMN_NS, _BYTE_NS = 30_000, 200_000, 15_000, 10

#: A complete row in either form of the write program.
type NewRow = TupleRow | pa.RecordBatch


class KeyChange(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """The change of one row, for one version of a table. The items are those of `Changes`."""

    table_uuid: str
    table_version: int
    assignments: tuple[Item, ...]
    generated: tuple[Item, ...]
    checks: tuple[Item, ...]
    defaults: tuple[Item, ...]
    #: What remains of WHERE beside the key, or the WHERE of DO UPDATE.
    condition: Expression | None
    #: The names in storage of the columns that the condition reads, by id. Negative ids are those of ``excluded``.
    condition_sources: dict[int, str]
    #: The positions of the columns that place the row, if one of them may change. Only the general path moves a row.
    placing_positions: tuple[int, ...] = ()


def find_key_change(plan: UpdatePlan | InsertPlan, layout: TableLayout) -> KeyChange | None:
    """Return the change of a plan, or None unless it depends only on one row and may be computed more than once."""
    if any(may_fail(item.expression) for item in plan.returning):
        return None  # The primary would write the row before RETURNING has been tried.
    if isinstance(plan, UpdatePlan) and find_single_key(plan) is None:
        return None
    change = describe_change(plan, layout)
    if not change:
        return None
    items = (*change.assignments, *change.generated, *change.checks)
    return change if all(_is_repeatable(item.expression) for item in items) else None


def find_single_key(plan: UpdatePlan | DeletePlan) -> KeyRead | None:
    """Return the search of a statement if it only reads one row by its primary key, and perhaps tests that."""
    read = key_read(plan.find)
    # ``plan.find`` is the query for the rows. ``is_by_id`` is a read by `_id`, and 0.0 may also find the key -0.0.
    if read is None or plan.find.subplans or len(read.keys) != 1 or read.may_find_several or read.is_by_id:
        return None
    relation = plan.find.phases[0].relation
    while isinstance(relation, Project):
        relation = relation.child
    return read if relation is read and not any(map(is_volatile, read.keys[0])) else None


def describe_change(plan: UpdatePlan | InsertPlan, layout: TableLayout) -> KeyChange | None:
    """Return what a plan does to a row that it has found, or None if that depends on more than the row."""
    if isinstance(plan, UpdatePlan):
        read = find_single_key(plan)
        changes = update_changes(plan)
        condition = None if read is None else read.filter
        sources = {} if read is None else {column.id: column.source for column in read.columns}
    else:
        conflict = insert_program(plan).conflict if plan.conflict and plan.conflict.handles_primary_key else None
        # Only DO UPDATE on the primary key qualifies, without subqueries (``query``) and without new columns.
        if conflict is None or not conflict.assignments or conflict.query is not None or plan.new_columns:
            return None
        changes = conflict
        condition = None if conflict.condition is None else conflict.condition.expression
        sources = dict(zip(layout.by_oid, layout.schema.names, strict=True))
    # Since the plan was compiled, a column may have been dropped or renamed, or its type widened.
    if changes.find_conflict(layout) is not None or has_widened(changes.table_columns, layout):
        return None
    items = (*changes.assignments, *changes.generated, *changes.checks)
    # The expressions may read only columns that the table had at compile time and still has. Any other id is a system
    # column or the value of a subquery, which only the statement's query can supply.
    planned = {column.oid for column in changes.table_columns or layout.columns} & layout.by_oid.keys()
    if any(abs(key) not in planned for item in items for key in column_ids(item.expression)):
        return None
    tested = () if condition is None else sorted(column_ids(condition))
    # A costly analyzer has to try each new text on a thread, because it may refuse it.
    if any(abs(key) not in sources for key in tested) or layout.has_costly_analyzers:
        return None
    if condition is not None and not _is_repeatable(condition):
        return None
    return KeyChange(
        table_uuid=layout.definition.uuid,
        table_version=layout.definition.version,
        assignments=changes.assignments,
        generated=changes.generated,
        checks=changes.checks,
        defaults=changes.defaults,
        condition=condition,
        condition_sources={key: sources[abs(key)] for key in tested},
        placing_positions=_list_placing_positions(layout) if changes.moves_rows else (),
    )


def _list_placing_positions(layout: TableLayout) -> tuple[int, ...]:
    oids = {get_key_column(layout.definition, path).oid for path in list_placing_paths(layout.definition)}
    return tuple(position for position, column in enumerate(layout.columns) if column.oid in oids)


def _is_repeatable(expression: Expression) -> bool:
    """Return True if any node computes the same value each time, from the row and the parameters alone."""
    return not is_volatile(expression) and not any(type(part) is SubqueryValue for part in subexpressions(expression))


class BoundChange:
    """A `KeyChange` that is compiled for its table. It has no state, so any thread may use it."""

    def __init__(self, change: KeyChange, layout: TableLayout) -> None:
        self.layout = layout
        self._changes = Changes(change.assignments, change.generated, change.checks, defaults=change.defaults)
        self._on_tuples = compile_row_change(self._changes, layout)
        self.supports_tuples = self._on_tuples is not None
        self._condition = change.condition
        self._placing_positions = change.placing_positions
        needed = list(dict.fromkeys((*layout.schema.names, *change.condition_sources.values())))
        #: The id of each column that the condition reads, and its position among ``sources``.
        self._tested = [(key, needed.index(source)) for key, source in change.condition_sources.items()]
        #: What to read of a row: the table's columns, anything else that the condition needs, and last its version.
        self.sources = (*needed, "_seq_no", "_primary_term")
        #: True if `apply` can take its own result, because the condition needs no sub-column or system column.
        self.needs_only_columns = len(needed) == len(layout.columns)

    def apply(
        self, stored: Sequence[Any], proposed: Sequence[Any], engine: Engine, context: StatementContext
    ) -> NewRow | Declined | None:
        """Return the new row, or None if the stored one does not meet the condition. Raises NeedsWorkerThread.

        ``stored`` has the values of `sources`. ``proposed`` has those of ``excluded``, and is empty for an UPDATE.
        """
        spend_work(_TUPLE_NS)
        before = stored[: len(self.layout.columns)]
        try:
            if self._condition is not None:
                tested = {key: (proposed if key < 0 else stored)[position] for key, position in self._tested}
                if evaluate_expression(self._condition, tested, context) is not True:
                    return None
            row: NewRow | Declined | None = None
            # Try the form for tuples unless the session has turned it off. It returns None if it cannot do the row.
            if self._on_tuples is not None and not is_closed(AccessPath.SINGLE_WRITES, context):
                row = self._on_tuples.apply(context, before, proposed or None)
            if row is None:
                row = self._apply_to_columns(before, proposed, engine, context)
        except CrateError:
            return NEEDS_GENERAL_PATH
        if self._placing_positions and not isinstance(row, Declined):
            after = self.list_values(row)
            # Python's == would take -0.0 for 0.0, which is another key.
            if any(repr(before[position]) != repr(after[position]) for position in self._placing_positions):
                return NEEDS_GENERAL_PATH
        return row

    def apply_inline(
        self, stored: Sequence[Any] | None, proposed: NewRow | None, engine: Engine, context: StatementContext
    ) -> NewRow | Declined | None:
        """Do what `apply` does within the event loop's budget, or return ``proposed`` if no row is stored."""
        if stored is None:
            return proposed
        excluded = () if proposed is None else self.list_values(proposed)
        try:
            return WorkBudget().run(self.apply, stored, excluded, engine, context)
        except NeedsWorkerThread:
            return NEEDS_GENERAL_PATH  # Long work belongs to the statement's job, which can be killed.

    def _apply_to_columns(
        self, before: Sequence[Any], proposed: Sequence[Any], engine: Engine, context: StatementContext
    ) -> pa.RecordBatch | Declined:
        """Compute the new row as Arrow arrays of one value each."""
        values = (*before, *proposed)
        spend_work(_ARROW_NS + _COLUMN_NS * len(values) + _BYTE_NS * sum(map(value_bytes, values)))
        excluded = {-oid: array for oid, array in self._make_columns(proposed).items()} if proposed else None
        context = msgspec.structs.replace(context, warnings={})
        image = self._make_columns(before)
        # A value that needs newer nodes is declined, because only the general path knows the cluster's versions.
        block, grown = apply_changes(
            self.layout, image, 1, self._changes, engine, context, excluded, protocol_level=Capability.KEY_CHANGES
        )
        # ``grown`` has the columns whose types would have to grow, as by a new key of an object.
        return NEEDS_GENERAL_PATH if grown or block.errors or block.conflicts or context.warnings else block.batch()

    def _make_columns(self, values: Sequence[Any]) -> dict[int, pa.Array]:
        pairs = zip(self.layout.columns, values, strict=True)
        return {column.oid: column_of_values([value], column.type) for column, value in pairs}

    def list_values(self, row: NewRow) -> Sequence[Any]:
        """Return the SQL values of a row, as a read of it would."""
        if isinstance(row, TupleRow):
            return row.decode_values()
        pairs = zip(self.layout.columns, row.columns, strict=True)
        return [from_arrow(array, column.type)[0] for column, array in pairs]


def as_batch(row: NewRow) -> pa.RecordBatch:
    """Return a row as Arrow columns."""
    return row.batch() if isinstance(row, TupleRow) else row
