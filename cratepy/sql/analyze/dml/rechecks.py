"""Works out how an UPDATE or DELETE decides again on a row that has changed since its search.

Each conjunct of WHERE is one of three kinds::

    WHERE id IN (SELECT …) AND credit >= (SELECT fee …) AND owner IN (SELECT …)

The first depends only on the key, so it stays true. The second can be tested on the new version of the row, if the
search returns the fee with it. The third needs a query, but only if ``owner`` is among the values that have changed.
The subqueries of SET are treated like the third kind. ``model.plan.plans.Recheck`` holds the result.

The *search* is the query that finds the rows to write. A value is *carried* if the search returns it with each row,
as the fee above. It is *queried* if only a query can compute it, and its *inputs* are the columns of the row that it
depends on. All of these are handled as sets of column ids.

The *writer* is the code that changes the found rows. An *apply* is a subquery that is computed for each row. A row's
*partner* is the row that it was joined with in ``UPDATE … FROM`` or ``DELETE … USING``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence, Set
from typing import Final

from cratepy.model.catalog.schema import SYSTEM_COLUMN_IDS, TableDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.plan.expressions import Call, Column, Expression, Parameter, conjuncts
from cratepy.model.plan.plans import Recheck
from cratepy.model.plan.relations import (
    ALL_ROWS,
    NEAREST,
    Apply,
    Filter,
    Item,
    Limit,
    Project,
    Relation,
    TextMatch,
    output_columns,
)
from cratepy.model.plan.walk import (
    balance_chains,
    column_ids,
    conjunction,
    map_relations,
    operators,
    outer_columns,
    output_ids,
    reference,
    referenced_column_ids,
    referenced_columns,
)
from cratepy.plan_analysis.time_bounds import round_time_bounds
from cratepy.sql.analyze.expression.expressions import PendingApply
from cratepy.sql.analyze.query.applies import read_ids, with_applies
from cratepy.sql.analyze.query.scope import TableSource
from cratepy.sql.analyzed_statements import AnalyzedQuery
from cratepy.types.data_types import BOOLEAN, TEXT, TypeKind, array_of

#: The system columns that the writer knows for any version of a row. Only a query computes the others.
_KNOWN_SYSTEM_COLUMNS: Final = ("_id", "_uid", "_seq_no", "_primary_term", "_version")
#: The search does not return such a value with every row for the sake of WHERE, because it may be very large.
_UNCARRIED_KINDS: Final = frozenset(
    {
        TypeKind.TEXT,
        TypeKind.BYTEA,
        TypeKind.ARRAY,
        TypeKind.RECORD,
        TypeKind.OBJECT,
        TypeKind.JSON,
        TypeKind.GEO_SHAPE,
        TypeKind.UNDEFINED,
    }
)


def list_matched_columns(table: TableDefinition, matches: Iterable[TextMatch]) -> list[str]:
    """Return the names of the columns whose values decide these MATCH predicates."""
    # The storage name of a column or index starts with "c" and its oid, as in c5['title'].
    oids = {int(oid) for match in matches for part in match.columns for oid in re.findall(r"^c(\d+)", part.source)}
    indexed = {split_path(path)[0] for index in table.indexes if index.oid in oids for path in index.columns}
    return [column.name for column in table.columns if column.oid in oids or column.name in indexed]


def build_recheck(
    table: TableDefinition,
    source: TableSource,
    rows: Relation,
    where: Expression | None,
    values: Sequence[Expression],
    applies: Sequence[PendingApply],
) -> Recheck:
    """Return the recheck of a write, as yet without its query.

    ``rows`` is the scan of its table, or the join with FROM. ``applies`` are the subqueries of ``where`` and of the
    assigned ``values``.
    """
    terms = conjuncts(where)
    scanned = {column.id: column for column in source.used.values()}
    constant = {*table.primary_key, *table.partitioned_by, "_id", "_uid"}
    changeable = {column.id for column in scanned.values() if column.name not in constant}
    queried = _find_queried_values(table, source, rows, changeable, applies, [*terms, *values])

    def list_inputs(ids: Iterable[int]) -> set[int]:
        """Return the changeable columns among these values, and those on which the queried values depend."""
        # A queried value stands for its inputs, a changeable column for itself, and any other value for nothing.
        return {found for key in ids for found in queried.get(key, changeable & {key})}

    used = referenced_columns(Item(0, "", expression) for expression in terms)
    large = {key for key, column in used.items() if key not in scanned and column.type.kind in _UNCARRIED_KINDS}
    # The join itself refers to the table only if an item of FROM is lateral.
    lateral = list_inputs(referenced_column_ids(rows) | outer_columns(rows).keys())
    inputs = lateral | list_inputs(column_ids(*values) & queried.keys())
    tests = []
    for term in terms:
        ids = column_ids(term)
        if ids & large or ids & queried.keys():
            inputs |= list_inputs(ids)  # The third kind, which needs a query.
        elif ids & changeable:
            tests.append(term)  # The second kind, which the writer tests.
    carried = column_ids(*tests) - scanned.keys()
    condition = round_time_bounds(balance_chains(conjunction(tests)))
    # The carried values that no subquery computes come from a partner.
    joined = carried - {apply.id for apply in applies}
    keys = [term for term in tests if _is_join_key(term, scanned.keys(), joined)]
    return Recheck(
        condition=Item(0, "condition", condition) if tests else None,
        carried=tuple(used[key] for key in sorted(carried)),
        has_join=bool(joined),
        join_keys=Item(0, "join_keys", balance_chains(conjunction(keys))) if keys else None,
        is_lateral=bool(lateral),
        query_inputs=tuple(reference(scanned[key]) for key in sorted(inputs)),
    )


def _is_join_key(term: Expression, of_target: Set[int], joined: Set[int]) -> bool:
    """Return True for an equality between a value of the row and a value of its partner."""
    if not isinstance(term, Call) or term.function != "op_=":
        return False
    left, right = map(column_ids, term.arguments)
    if not left or not right:
        return False
    return (left <= of_target and right <= joined) or (left <= joined and right <= of_target)


def _find_queried_values(
    table: TableDefinition,
    source: TableSource,
    rows: Relation,
    changeable: Set[int],
    applies: Sequence[PendingApply],
    users: Sequence[Expression],
) -> dict[int, set[int]]:
    """Return the ids of the values that only a query computes, each with the changeable columns that it depends on."""
    found = {key: {key} for name, key in SYSTEM_COLUMN_IDS.items() if name not in _KNOWN_SYSTEM_COLUMNS}
    # The score depends on the columns of all MATCH predicates.
    score = found[SYSTEM_COLUMN_IDS["_score"]] = set()
    for match, column in source.matches:
        found[column.id] = {source.used[name].id for name in list_matched_columns(table, [match])}
        score |= found[column.id]
    # A subquery under a CASE runs only for the rows that satisfy its guard, so it depends on the guard's columns too.
    guarded = operators(with_applies(rows, applies, users)) if applies else ()
    guards = {step.id: column_ids(step.guard) for step in guarded if isinstance(step, Apply) and step.guard is not None}
    for apply in applies:
        read = read_ids(apply).union(guards.get(apply.id, ()))
        if inputs := {found_id for key in read for found_id in found.get(key, changeable & {key})}:
            found[apply.id] = inputs
    return found


def list_comparable_inputs(recheck: Recheck) -> list[Column]:
    """Return the inputs of the recheck's query for which the writer can tell whether they have changed."""
    return [column for column in recheck.query_inputs if column.id not in SYSTEM_COLUMN_IDS.values()]


def build_recheck_query(
    table: TableDefinition, source: TableSource, find: AnalyzedQuery, recheck: Recheck
) -> AnalyzedQuery:
    """Return the search again, for the rows with the given ids.

    The planner reads those rows by key. If a MATCH needs their index, it refreshes the table instead.
    """
    # This is "_id = ANY(ids)". The writer passes the ids of the changed rows as the parameter -1.
    is_wanted = Call("op_any_=", (source.find_system("_id")[0], Parameter(-1, array_of(TEXT))), BOOLEAN)
    scan = source.relation()
    # The ids cannot filter the scan itself if knn_match has to choose the nearest among all rows, or if a lateral join
    # has copied the scan or moved it into a WITH query. They then filter the result.
    needs_all_rows = (
        recheck.is_lateral
        or any(match.kind == NEAREST for match, _ in source.matches)
        or scan not in operators(find.relation)
    )

    def change(step: Relation) -> Relation:
        return Filter(step, is_wanted) if step == scan and not needs_all_rows else step

    assert isinstance(find.relation, Project)
    returned = output_ids(find.relation)
    inputs = [Item(column.id, column.name, column) for column in list_comparable_inputs(recheck)]
    items = (*find.relation.items, *(item for item in inputs if item.id not in returned))
    relation: Relation = Project(map_relations(find.relation.child, change), items)
    if needs_all_rows:  # This limit is never reached, but keeps the planner from pushing the filter down.
        relation = Filter(Limit(relation, ALL_ROWS), is_wanted)
    fresh = (table.uuid,) if needs_all_rows else ()
    return AnalyzedQuery(relation=relation, columns=output_columns(relation), tables=find.tables, fresh_tables=fresh)
