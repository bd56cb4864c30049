"""Extracts the WHERE condition from the search plan of an UPDATE or DELETE, to recheck rows that changed since the
search.

There is no such condition if the search is more than a filter over one table (a subquery, a join). A changed row is
then written regardless, as CrateDB does for every search.
"""

from __future__ import annotations

from cratepy.execution.writes.updater import Recheck
from cratepy.model.catalog.subcolumns import is_subcolumn_source
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import QueryPlan, key_read
from cratepy.model.plan.relations import Filter, Item, KeyRead, Project, Relation, Scan
from cratepy.model.plan.walk import conjunction, referenced_columns


def extract_recheck(find: QueryPlan) -> Recheck | None:
    """Return the condition for rechecking a changed row against the WHERE clause of an UPDATE or DELETE.

    ``find`` is the query that searches for the statement's rows. Return None if it has no condition, or none that can
    be evaluated on one row's stored columns.
    """
    if find.subplans:
        return None
    scanning = [phase for phase in find.phases if phase.shards or key_read(find) is not None]
    return _recheck_from_relation(scanning[0].relation) if len(scanning) == 1 else None


def _recheck_from_relation(relation: Relation) -> Recheck | None:
    """Return the recheck condition of a scan below filters and projections, or None for any other relation."""
    conditions: list[Expression] = []
    while not isinstance(relation, Scan | KeyRead):
        match relation:
            case Filter(child, predicate):
                conditions.append(predicate)
                relation = child
            case Project(child, _):
                relation = child
            case _:
                return None
    if relation.filter is not None:
        conditions.append(relation.filter)
    return _make_recheck(conditions, {column.id: column.source for column in relation.columns})


def _make_recheck(conditions: list[Expression], sources: dict[int, str]) -> Recheck | None:
    """Combine conditions with AND into a `Recheck`.

    ``sources`` maps column ids to their names in storage. Return None if there are no conditions, or if one reads
    anything but stored columns.
    """
    if not conditions:
        return None
    item = Item(max(sources, default=0) + 1, "condition", conjunction(conditions))
    oids: dict[int, int] = {}
    leaves: dict[int, str] = {}
    for key in referenced_columns((item,)):
        source = sources.get(key, "")
        if is_subcolumn_source(source):
            leaves[key] = source
        elif source.startswith("c") and source[1:].isdigit():
            oids[key] = int(source[1:])
        else:
            return None
    return Recheck(item, oids, leaves)
