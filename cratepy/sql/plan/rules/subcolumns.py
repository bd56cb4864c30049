"""Replaces subscripts of stored object columns with reads of the sub-columns that segments store separately.

``o['a']['b']`` above a scan of ``o`` becomes a scan column with the source ``c5['a']['b']``. Filters, groups and sorts
on object fields then never decode JSON, and block statistics apply to them. The whole object is still read where it is
needed. A subscript is pushed down as far as its object is passed through unchanged; elsewhere (above a GROUP BY of the
object, or a set operation) it stays a subscript. ``model.catalog.subcolumns`` decides which subscripts have a
sub-column. ``field_text`` of a stored object and a constant name always has one.
"""

from __future__ import annotations

import msgspec

from cratepy.functions.analysis.field_texts import FIELD_TEXT
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.subcolumns import Subcolumn, subcolumn_at, undeclared_text_at
from cratepy.model.plan.expressions import Call, Column, Expression, Literal
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    ExchangeInput,
    Filter,
    Join,
    KeyRead,
    Limit,
    OutputColumn,
    Project,
    ProjectSet,
    RecursiveQuery,
    RecursiveReference,
    Relation,
    RowCount,
    Scan,
    ScanColumn,
    SeriesEvaluation,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    Values,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    expressions_of,
    is_pass_through,
    map_expressions,
    operators,
    pass_through,
    subexpressions,
    transform,
    unused_ids,
    with_output,
)
from cratepy.types.data_types import TEXT, TypeKind

#: The object column's id, the keys below it, and whether ``field_text`` reads them.
Key = tuple[int, tuple[str, ...], bool]
_NOTHING: frozenset[Key] = frozenset()


def take_leaves(relation: Relation) -> Relation:
    """Replace subscripts of stored objects with sub-columns of their scans. The tree's output stays the same."""
    objects: dict[int, tuple[Scan, ScanColumn]] = {}
    for operator in operators(relation):
        if isinstance(operator, Scan):
            objects.update({column.id: (operator, column) for column in operator.columns if _is_object(column)})
    if not objects:
        return relation
    taken = _SubcolumnRewriter(objects, relation).rewrite(relation, _NOTHING)
    return relation if taken is relation else with_output(taken, output_columns(relation))


def _is_object(column: ScanColumn) -> bool:
    """Return True if the column is a stored user column of objects or arrays of objects."""
    data_type = column.type.element or column.type
    return data_type.kind == TypeKind.OBJECT and column.source.startswith("c")


class _SubcolumnRewriter:
    """Rewrites one operator tree to read sub-columns in place of subscripts, allocating their column ids."""

    def __init__(self, objects: dict[int, tuple[Scan, ScanColumn]], relation: Relation) -> None:
        self._objects = objects
        self._ids = unused_ids(relation)
        self._columns: dict[Key, ScanColumn | None] = {}
        self._available: dict[int, frozenset[int]] = {}

    def rewrite(self, relation: Relation, wanted: frozenset[Key]) -> Relation:
        """Rewrite an operator and its inputs to use sub-columns, and make it also return the sub-columns
        in ``wanted``.
        """
        match relation:
            case Scan():
                return self._rewrite_scan(relation, wanted)
            case KeyRead() | RowCount() | SystemScan() | TableFunction() | Values():
                return relation
            case RecursiveReference() | ExchangeInput():
                return relation
            case Filter() | Sort() | Limit() | ProjectSet() | WindowCalculation() | Aggregation():
                rewritten, keys = self._rewrite_expressions(relation)
                return with_children(rewritten, [self.rewrite(relation.child, wanted | keys)])
            case Project():
                return self._rewrite_project(relation, wanted)
            case Join():
                rewritten, keys = self._rewrite_expressions(relation)
                return self._rewrite_inputs(rewritten, wanted | keys)
            case Apply():
                rewritten, keys = self._rewrite_expressions(relation)
                left = self.rewrite(relation.left, wanted | keys)
                return with_children(rewritten, [left, self._rewrite_keeping_output(relation.right)])
            case SeriesEvaluation():
                rewritten, keys = self._rewrite_expressions(relation)
                return self._rewrite_inputs(rewritten, keys)
            case SetOperation() | RecursiveQuery():
                return with_children(relation, [self._rewrite_keeping_output(child) for child in children(relation)])

    def _rewrite_inputs(self, rewritten: Relation, keys: frozenset[Key]) -> Relation:
        """Rewrite the inputs of an operator, asking each for the sub-columns of the objects that it provides."""
        sides = []
        for child in children(rewritten):
            available = self._available_objects(child)
            sides.append(self.rewrite(child, frozenset(key for key in keys if key[0] in available)))
        return with_children(rewritten, sides)

    def _rewrite_keeping_output(self, relation: Relation) -> Relation:
        """Rewrite a subtree whose output columns must stay exactly the same, because they are read by position or not
        at all.
        """
        return with_output(self.rewrite(relation, _NOTHING), output_columns(relation))

    def _rewrite_project(self, project: Project, wanted: frozenset[Key]) -> Relation:
        """Rewrite a projection and its input, and pass the ``wanted`` sub-columns through it."""
        rewritten, keys = self._rewrite_expressions(project)
        assert isinstance(rewritten, Project)
        given = {item.id for item in rewritten.items}
        added = []
        for key in sorted(wanted):
            column = self._column_for_key(key)
            assert column is not None
            if column.id not in given:
                added.append(pass_through(OutputColumn(column.id, column.name, column.type)))
        if added:
            rewritten = Project(rewritten.child, (*rewritten.items, *added))
        return with_children(rewritten, [self.rewrite(project.child, wanted | keys)])

    def _rewrite_scan(self, scan: Scan, wanted: frozenset[Key]) -> Relation:
        """Rewrite a scan's own expressions, and add the sub-columns that they or the operators above it need."""
        rewritten, keys = self._rewrite_expressions(scan)
        assert isinstance(rewritten, Scan)
        known = {column.id for column in scan.columns}
        added = [
            column for key in sorted(wanted | keys) if (column := self._column_for_key(key)) and column.id not in known
        ]
        return msgspec.structs.replace(rewritten, columns=(*rewritten.columns, *added)) if added else rewritten

    # --- expressions -------------------------------------------------------------------------------------------------

    def _rewrite_expressions(self, relation: Relation) -> tuple[Relation, frozenset[Key]]:
        """Replace the subscripts in an operator's own expressions, and return the operator with the sub-columns that it
        now uses.
        """
        found: set[Key] = set()
        below = [relation] if isinstance(relation, Scan) else list(children(relation))
        if isinstance(relation, Apply):
            below = [relation.left]
        available = frozenset[int]().union(*(self._available_objects(child) for child in below))
        if not available or not any(_has_subscript(expression) for expression in expressions_of(relation)):
            return relation, _NOTHING

        def change(node: Expression) -> Expression:
            key = _subscript_key(node)
            if key is None or key[0] not in available or self._converts_undeclared_key(node, key):
                return node
            column = self._column_for_key(key)
            if column is None or column.type != node.type:
                return node
            found.add(key)
            return Column(column.id, column.name, column.type)

        return map_expressions(relation, lambda expression: transform(expression, change)), frozenset(found)

    def _converts_undeclared_key(self, node: Expression, key: Key) -> bool:
        """Return True if a subscript converts any value of an undeclared key, where a sub-column would give NULL."""
        if key[2]:
            return False
        _, base = self._objects[key[0]]
        return isinstance(node, Call) and len(node.arguments) < 3 and not subcolumn_at(base.source, base.type, key[1])

    def _column_for_key(self, key: Key) -> ScanColumn | None:
        """Return the scan column, existing or new, for an (object id, path) key.

        Return None if the path is not a sub-column.
        """
        if key not in self._columns:
            scan, base = self._objects[key[0]]
            _, path, is_field = key
            subcolumn = (
                Subcolumn(base.source, path, TEXT, is_declared=False, is_field=True)
                if is_field
                else subcolumn_at(base.source, base.type, path) or undeclared_text_at(base.source, base.type, path)
            )
            self._columns[key] = None if subcolumn is None else self._column_for_subcolumn(scan, base, subcolumn)
        return self._columns[key]

    def _column_for_subcolumn(self, scan: Scan, base: ScanColumn, subcolumn: Subcolumn) -> ScanColumn:
        """Return the scan's column for a sub-column, or create one with a new id."""
        for column in scan.columns:
            if column.source == subcolumn.source:
                return column
        name = subcolumn_path(base.name, *subcolumn.path)
        if subcolumn.is_field:
            name = f"{FIELD_TEXT}({base.name}, {quote_literal(subcolumn.path[0])})"
        return ScanColumn(next(self._ids), name, subcolumn.type, subcolumn.source)

    # --- available objects -------------------------------------------------------------------------------------------

    def _available_objects(self, relation: Relation) -> frozenset[int]:
        """Return the ids of the stored object columns that reach the operator's output unchanged.

        The result is cached.
        """
        found = self._available.get(id(relation))
        if found is None:
            found = self._available[id(relation)] = self._find_available_objects(relation)
        return found

    def _find_available_objects(self, relation: Relation) -> frozenset[int]:
        """Compute the uncached result of :meth:`_available_objects`."""
        match relation:
            case Scan():
                return frozenset(column.id for column in relation.columns if column.id in self._objects)
            case Filter() | Sort() | Limit() | ProjectSet() | WindowCalculation():
                return self._available_objects(relation.child)
            case Project():
                below = self._available_objects(relation.child)
                return frozenset(item.id for item in relation.items if is_pass_through(item) and item.id in below)
            case Join():
                left = self._available_objects(relation.left)
                return left if relation.kind in ("semi", "anti") else left | self._available_objects(relation.right)
            case Apply():
                return self._available_objects(relation.left)
            case _:
                return frozenset()


def _has_subscript(expression: Expression) -> bool:
    return any(
        isinstance(node, Call) and node.function in ("subscript", FIELD_TEXT) for node in subexpressions(expression)
    )


def _subscript_key(expression: Expression) -> Key | None:
    """Return the key that an expression reads from a column by string literals alone, or None."""
    if isinstance(expression, Call) and expression.function == FIELD_TEXT:
        match expression.arguments:
            case Column(id=column_id, type=kind), Literal(value=str(field)) if kind.element is None:
                return column_id, (field,), True
    path: list[str] = []
    while isinstance(expression, Call) and expression.function == "subscript":
        name = expression.arguments[1]
        if not isinstance(name, Literal) or not isinstance(name.value, str):
            return None
        path.append(name.value)
        expression = expression.arguments[0]
    if not path or not isinstance(expression, Column):
        return None
    return expression.id, tuple(reversed(path)), False
