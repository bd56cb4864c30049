"""Turns MATCH conjuncts into text index queries, and ``ORDER BY _score DESC LIMIT k`` into a top-k search.

Follows CrateDB's ``LuceneQueryBuilder`` (a conjunct is a query) and Lucene's top-k collectors. A MATCH below OR or NOT
remains a boolean column of its scan, as the analyzer made it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from cratepy.model.plan.expressions import Column, Expression, SortKey, conjuncts, disjuncts
from cratepy.model.plan.relations import NEAREST, Limit, Relation, Scan, Sort, TopKLimit
from cratepy.model.plan.walk import map_relations
from cratepy.sql.plan.predicates import merge_predicates
from cratepy.sql.plan.rules.limits import max_input_rows

SCORE = "_score"


def require_matches(relation: Relation) -> Relation:
    """Move each MATCH that every row must satisfy from its scan's filter to the scan's index query."""
    return map_relations(relation, _mark_required_matches)


def _mark_required_matches(relation: Relation) -> Relation:
    """If the operator is a scan, mark the MATCH conjuncts of its filter as required and remove them from the filter."""
    if not isinstance(relation, Scan) or relation.filter is None or not relation.matches:
        return relation
    sources = {match.source for match in relation.matches}
    by_id = {column.id: column.source for column in relation.columns if column.source in sources}
    required: set[str] = set()
    rest = []
    for predicate in conjuncts(relation.filter):
        if isinstance(predicate, Column) and predicate.id in by_id:
            required.add(by_id[predicate.id])
        else:
            rest.append(predicate)
    if not required:
        return _with_alternatives(relation, rest, by_id)
    matches = tuple(
        msgspec.structs.replace(match, is_required=True) if match.source in required else match
        for match in relation.matches
    )
    return msgspec.structs.replace(relation, filter=merge_predicates(rest), matches=matches)


def _with_alternatives(scan: Scan, predicates: Sequence[Expression], by_id: Mapping[int, str]) -> Scan:
    """Set a scan's ``any_of`` if a predicate is ``MATCH … OR MATCH …``, so that the index finds the rows
    of each match.
    """
    if any(match.is_required for match in scan.matches):
        return scan
    for predicate in predicates:
        terms = disjuncts(predicate)
        sources = tuple(by_id[term.id] for term in terms if isinstance(term, Column) and term.id in by_id)
        if len(sources) == len(terms) > 1:
            return scan if scan.any_of == sources else msgspec.structs.replace(scan, any_of=sources)
    return scan


def take_best_matches(relation: Relation) -> Relation:
    """Make each shard return only its top k rows for ``ORDER BY _score DESC [, …] LIMIT k`` over a MATCH."""
    return map_relations(relation, _push_top_k)


def _push_top_k(relation: Relation) -> Relation:
    """If the operator is a limit over a sort by score over a full-text scan, add a top-k limit to the scan.

    It is left unchanged if the scan has a ``knn_match``. If the text index alone does not determine the scan's rows,
    the score must be the only sort key and a MATCH must be required.
    """
    match relation:
        case Limit(child=Sort(child=Scan(best=None, limit=None) as scan, keys=(first, *others)) as sort):
            wanted = max_input_rows(relation)
            if wanted is None or not _is_by_score(scan, first) or any(m.kind == NEAREST for m in scan.matches):
                return relation
            if _is_answered_by_index(scan):
                best = TopKLimit(count=wanted, with_ties=bool(others))
            elif not others and any(match.is_required for match in scan.matches):
                best = TopKLimit(count=wanted, tests_filter=True)
            else:
                return relation
            scan = msgspec.structs.replace(scan, best=best)
            return msgspec.structs.replace(relation, child=msgspec.structs.replace(sort, child=scan))
        case _:
            return relation


def _is_answered_by_index(scan: Scan) -> bool:
    """Return True if the text index alone determines the scan's rows, without any other filter."""
    if scan.filter is None:
        return any(match.is_required for match in scan.matches)
    return bool(scan.any_of) and len(conjuncts(scan.filter)) == 1


def _is_by_score(scan: Scan, key: SortKey) -> bool:
    """Return True if the sort key is the scan's ``_score`` in descending order."""
    if not key.is_descending or not isinstance(key.expression, Column):
        return False
    return any(column.id == key.expression.id and column.source == SCORE for column in scan.columns)
