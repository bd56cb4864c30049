"""Turns the queries of ``tsvector @@ tsquery`` into a lookup in an index of lexemes.

The index knows neither positions nor weights, so it finds the rows that have the lexemes which a query needs. The scan
then tests those rows. A query such as ``!old`` needs no lexeme, and gets no lookup.

A *lexeme* is a normalized word. ``find_required`` reduces a query to the lexemes that a match must have: ``cat & !dog``
needs ``cat``. A ``Lookup`` finds the rows in any of its ranges of keys, and those that all lookups of one of its
``groups`` find. So ``groups=[[a, b]]`` is a AND b, ``groups=[[a], [b]]`` is a OR b, and ``Lookup(())`` finds nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.errors import CrateError
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.text_search.matching import find_required
from cratepy.model.plan.plans import StatementContext
from cratepy.plan_analysis.index_conditions import PartCondition
from cratepy.resources.work_budget import spend_work
from cratepy.storage.index.keys import Lookup
from cratepy.storage.index.specs import IndexSpec
from cratepy.types.text_queries import AND, Chain, Lexeme, Query, read_query

#: The rough time in nanoseconds for encoding the key of a lexeme.
_KEY_NS: Final = 3_000


def look_up_lexemes(spec: IndexSpec, conditions: Sequence[PartCondition], context: StatementContext) -> Lookup | None:
    """Return a lookup that finds at least the rows which match all queries, or None if any row may."""
    lookups = []
    for condition in conditions:
        assert condition.query is not None
        try:
            query = read_query(evaluate_expression(condition.query, NO_COLUMNS, context) or "")
        except CrateError:
            # Leave the error to the scan, which raises it only if a row reaches the condition.
            continue
        # A query that is NULL or empty matches no row.
        if query is None:
            return Lookup(())
        if (required := find_required(query)) is not None:
            lookups.append(_to_lookup(spec, required))
    return Lookup((), groups=[lookups]) if lookups else None


def _to_lookup(spec: IndexSpec, query: Query) -> Lookup:
    """Return the lookup for a query of only AND and OR."""
    if isinstance(query, Lexeme):
        spend_work(_KEY_NS)
        return Lookup([spec.key_range(prefix=query.text) if query.is_prefix else spec.key_range((query.text,))])
    assert isinstance(query, Chain)
    lookups = [_to_lookup(spec, operand) for operand in query.operands]
    return Lookup((), groups=[lookups] if query.operator == AND else [[lookup] for lookup in lookups])
