"""Derives from a locking query the search for its candidates, and the recheck of one whose rows have changed.

An *input* is a leaf of the query's joins. For ``SELECT n FROM a JOIN b USING (k) WHERE n > 0 FOR UPDATE OF a``::

    candidates   SELECT n, a._id, a._seq_no, a._primary_term, b._id, b.k FROM a JOIN b USING (k) WHERE n > 0
    recheck      SELECT n FROM <the newest row of a> JOIN <the candidate's row of b> USING (k) WHERE n > 0

As in PostgreSQL's EvalPlanQual, a changed row is thus tested with its former partners, and finds no new ones.

A *candidate* is a row of the search, whose source rows are then locked. The columns that the search returns for an
input are *carried*. The recheck reads each input from a *slot*, a numbered relation that the executor fills. In the
example, the inputs are ``a``, which is locked, and ``b``, which is *copied* into the candidate.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from cratepy.errors import UnsupportedFeature
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.plan import relations
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.relations import Item, OutputColumn, Project, Relation, Scan, ScanColumn, output_columns
from cratepy.model.plan.row_locks import FIRST_INPUT_SLOT, VERSION_SOURCES, LockedTable, LockInput
from cratepy.model.plan.walk import operators, pass_through, reference, with_items
from cratepy.plan_analysis.row_order import is_sorted
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.padded_strings import ignore_padding
from cratepy.sql.analyze.query.scope import DerivedSource, FromItem, TableSource
from cratepy.sql.analyzed_statements import AnalyzedLocking
from cratepy.sql.parse import tree
from cratepy.types.data_types import BIGINT, BOOLEAN

_REFUSALS: Final[dict[type, str]] = {
    relations.Aggregation: "is not allowed with aggregate functions, GROUP BY or DISTINCT",
    relations.WindowCalculation: "is not allowed with window functions",
    relations.ProjectSet: "is not allowed with set-returning functions",
    relations.SetOperation: "is not allowed with UNION/INTERSECT/EXCEPT",
    relations.Limit: "is not supported for a view or nested subquery with LIMIT or OFFSET",
    relations.MaterializedScan: "is not supported for a view or join whose rows are computed in advance",
    relations.SystemScan: "cannot be applied to a system table",
    relations.ExternalScan: "cannot be applied to a foreign table",
}


class _Forms(NamedTuple):
    """A part of the query, as the search and as the recheck have it, and the columns that the search has to pass on."""

    search: Relation
    recheck: Relation
    carried: tuple[OutputColumn, ...]


def build_locking(
    context: Context,
    query: Relation,
    items: Sequence[FromItem],
    wanted: Mapping[int, tree.LockClause | None],
    name: str,
) -> AnalyzedLocking | None:
    """Return how a query locks its rows, or None if it has no table to lock. Raises CrateError.

    ``items`` are those of all FROM clauses in the query. ``wanted`` has the lock for each item of its outermost one, by
    the identity of the syntax. ``name`` is for errors.
    """
    columns = output_columns(query)
    splitter = _Splitter(context, items, wanted, name, len(columns))
    forms = splitter.visit(query, None, is_nullable=False)
    if sorted(splitter.visited) != sorted(wanted):
        raise UnsupportedFeature(f"{name} is not supported with this kind of join")
    if not any(given.table for given in splitter.inputs):
        return None

    def project(rows: Relation, kept: Sequence[OutputColumn]) -> Relation:
        renamed = tuple(Item(context.next_id(), column.name, reference(column)) for column in kept)
        return Project(ignore_padding(context, rows), renamed)

    return AnalyzedLocking(
        name=name,
        candidates=project(forms.search, columns + forms.carried),
        recheck=project(forms.recheck, columns),
        inputs=tuple(splitter.inputs),
        is_ordered=any(map(is_sorted, operators(query))),
    )


class _Splitter:
    """Walks the joins of one query, and collects its inputs from left to right."""

    def __init__(
        self,
        context: Context,
        items: Sequence[FromItem],
        wanted: Mapping[int, tree.LockClause | None],
        name: str,
        width: int,
    ) -> None:
        self._context = context
        self._wanted = wanted
        self._name = name
        #: The number of columns that a candidate has so far: those of the query, and those carried for each input.
        self._width = width
        #: The items of FROM, by the relations that the analyzer has built for them.
        self._derived = {id(item.source.built): item for item in items if isinstance(item.source, DerivedSource)}
        self._tables = [(item.source.relation(), item) for item in items if isinstance(item.source, TableSource)]
        self.inputs: list[LockInput] = []
        #: The keys of ``wanted`` that the walk has reached. If one is missing in the end, its lock would be lost.
        self.visited: list[int] = []

    def visit(self, relation: Relation, lock: tree.LockClause | None, *, is_nullable: bool) -> _Forms:
        """Return both forms of a part of the query. ``is_nullable`` says that an outer join may pad it with NULLs."""
        item = self._derived.get(id(relation)) or next((item for scan, item in self._tables if scan == relation), None)
        if item is None:
            return self._visit_operator(relation, lock, is_nullable=is_nullable)
        node, is_outermost = item.node, id(item.node) in self._wanted
        if is_outermost:
            self.visited.append(id(node))
            lock = self._wanted[id(node)]
        # As in PostgreSQL, a locking clause does not reach into WITH queries and functions.
        if lock is None or item.is_with_query or isinstance(node, tree.FunctionTable):
            return self._copy(relation)
        if isinstance(node, tree.DerivedTable):
            # VALUES has nothing to lock, and a subquery with its own locking clause locks its rows itself.
            if isinstance(node.query.body, tree.ValuesNode) or (is_outermost and node.query.has_locks):
                return self._copy(relation)
        elif isinstance(node, tree.TableName) and not isinstance(relation, relations.SystemScan):
            parts = self._context.name_after_only(node.parts, node.alias) or node.parts
            if isinstance(relation, Scan):
                # Locking needs the privilege to write. This call checks it for a table, and the one below for a view.
                item.catalog.table(parts, "UPDATE")
                if is_nullable:
                    raise UnsupportedFeature(f"{lock.name} cannot be applied to the nullable side of an outer join")
                return self._lock(relation, lock)
            item.catalog.relation(parts, permission="DML")
        return self._visit_operator(relation, lock, is_nullable=is_nullable)

    def _visit_operator(self, step: Relation, lock: tree.LockClause | None, *, is_nullable: bool) -> _Forms:
        match step:
            case relations.Values():
                return self._copy(step)
            case Project():
                below = self.visit(step.child, lock, is_nullable=is_nullable)
                kept = {item.id for item in step.items}
                added = tuple(pass_through(column) for column in below.carried if column.id not in kept)
                search = Project(below.search, step.items + added)
                return _Forms(search, replace(step, child=below.recheck), below.carried)
            case relations.Filter() | relations.Barrier() | relations.Sort():
                below = self.visit(step.child, lock, is_nullable=is_nullable)
                # The recheck keeps the order of the candidates, so it needs no sort.
                recheck = below.recheck if isinstance(step, relations.Sort) else replace(step, child=below.recheck)
                return _Forms(replace(step, child=below.search), recheck, below.carried)
            case relations.Apply():
                below = self.visit(step.left, lock, is_nullable=is_nullable)
                return _Forms(replace(step, left=below.search), replace(step, left=below.recheck), below.carried)
            case relations.Join(kind="inner" | "cross" | "left" | "right" | "full"):
                left = self.visit(step.left, lock, is_nullable=is_nullable or step.kind in ("right", "full"))
                right = self.visit(step.right, lock, is_nullable=is_nullable or step.kind in ("left", "full"))
                return _Forms(
                    replace(step, left=left.search, right=right.search),
                    replace(step, left=left.recheck, right=right.recheck),
                    left.carried + right.carried,
                )
        reason = _REFUSALS.get(type(step), "is not supported with this kind of join")
        raise UnsupportedFeature(f"{self._name} {reason}")

    def _copy(self, relation: Relation) -> _Forms:
        """Add an input that is not locked. A candidate carries all its values.

        The first of them is ``_id`` or a constant TRUE. It is NULL only if an outer join has found no row.
        """
        if isinstance(relation, Scan):
            columns = output_columns(relation)  # The first is ``_id``.
        else:
            relation = with_items(relation, [Item(self._context.next_id(), "row", Literal(True, BOOLEAN))])
            columns = output_columns(relation)[::-1]
        return self._add_input(relation, columns, columns, None)

    def _lock(self, scan: Scan, lock: tree.LockClause) -> _Forms:
        """Add an input that is locked. A candidate has the id and the version of its row, and what tells its shard."""
        if scan.matches or any(column.source in ("_score", "_docid") for column in scan.columns):
            raise UnsupportedFeature(
                f"{lock.name} is not supported with MATCH, knn_match, _score or _docid. Search in a subquery of WHERE"
            )
        table, next_id = self._context.catalog.state.tables[scan.table_uuid].definition, self._context.next_id
        # With a primary key, the id tells the shard. Otherwise the partition and routing columns are needed too.
        paths = () if table.primary_key else (*table.partitioned_by, table.clustered_by or "")
        placing = [column for column in table.columns if column.name in {split_path(path)[0] for path in paths}]
        needed = [scan.columns[0], *(ScanColumn(next_id(), name, BIGINT, name) for name in VERSION_SOURCES)]
        needed += [ScanColumn(next_id(), column.name, column.type, f"c{column.oid}") for column in placing]
        # The needed columns come first. One that the query reads anyway keeps the id that it has there.
        scanned = {column.source: column for column in (*needed, *scan.columns)}
        search = replace(scan, columns=tuple(scanned.values()))
        locked = LockedTable(
            uuid=table.uuid,
            name=table.name,
            mode=lock.mode,
            policy=lock.policy,
            sources=tuple(column.source for column in scan.columns),
            placing=tuple(OutputColumn(column.oid, column.name, column.type) for column in placing),
        )
        return self._add_input(search, output_columns(search)[: len(needed)], output_columns(scan), locked)

    def _add_input(
        self,
        search: Relation,
        carried: tuple[OutputColumn, ...],
        columns: tuple[OutputColumn, ...],
        table: LockedTable | None,
    ) -> _Forms:
        """Register an input whose ``carried`` columns the search returns. The recheck reads its row from a slot."""
        # The slots count down from a negative number, far from those that the planner gives out.
        slot, start = FIRST_INPUT_SLOT - len(self.inputs), self._width
        self._width += len(carried)
        self.inputs.append(LockInput(slot=slot, start=start, end=self._width, columns=columns, table=table))
        scanned = tuple(ScanColumn(c.id, c.name, c.type, str(index)) for index, c in enumerate(columns))
        given = relations.MaterializedScan(table=RelationName("", "row"), columns=scanned, number=slot)
        return _Forms(search, given, carried)
