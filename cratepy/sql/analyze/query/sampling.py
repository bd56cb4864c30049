"""Analyzes TABLESAMPLE as a filter that keeps each row with the given probability.

SYSTEM chooses single rows as BERNOULLI does: a block holds the rows of one period, so a sample of blocks would leave
gaps in time. With REPEATABLE, a hash of the row's ``_id`` and the seed decides, whatever the layout of the shards.
"""

from __future__ import annotations

from cratepy.errors import UnsupportedFeature
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.expressions import Call, Cast, Expression, Literal
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.query.scope import Scope, Source, TableSource
from cratepy.sql.parse import tree
from cratepy.types.data_types import BOOLEAN, DOUBLE, TEXT


def analyze_sample(context: Context, sample: tree.TableSample, source: Source) -> Expression:
    """Return the condition that chooses the rows of a table's sample."""
    if not isinstance(source, TableSource) or not isinstance(source.definition, TableDefinition):
        raise UnsupportedFeature("TABLESAMPLE clause can only be applied to tables")
    if sample.method not in ("bernoulli", "system"):
        raise UnsupportedFeature(f"tablesample method {sample.method} does not exist; use BERNOULLI or SYSTEM")
    percentage = _analyze_argument(context, sample.percentage)
    if sample.seed is None:
        return Call("op_<", (Call("random", (), DOUBLE), Call("_sample_fraction", (percentage,), DOUBLE)), BOOLEAN)
    seed = _analyze_argument(context, sample.seed)
    salted = Call("concat", (*source.find_system("_id"), Literal(" ", TEXT), Cast(seed, TEXT)), TEXT)
    return Call("op_<", (Call("md5", (salted,), TEXT), Call("_sample_hash_bound", (percentage, seed), TEXT)), BOOLEAN)


def _analyze_argument(context: Context, node: tree.Node) -> Expression:
    """Analyze the percentage or the seed, which cannot refer to columns."""
    a = ExpressionAnalyzer(context, Scope(), clause="TABLESAMPLE")
    value = cast_to(context, a.analyze(node), DOUBLE)
    if a.applies:
        raise UnsupportedFeature("Subqueries are not supported in TABLESAMPLE")
    return value
