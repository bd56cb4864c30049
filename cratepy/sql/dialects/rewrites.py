"""Rewrites the expressions that sqlglot cannot write for PostgreSQL, or that would mean something else in cratepy."""

from __future__ import annotations

from typing import Any, Final

from sqlglot import exp, parse_one
from sqlglot.errors import ErrorLevel

from cratepy.errors import StatementTooComplex
from cratepy.functions.registry import is_aggregate
from cratepy.resources.work_budget import spend_steps

#: The length to which a piece of a statement may grow when it is translated from another dialect: a base plus an
#: allowance for each character of the statement.
TRANSLATED_CHARS_BASE: Final = 8_192
TRANSLATED_CHARS_FACTOR: Final = 16
#: SQL templates in which ``:name`` is sqlglot's argument of that name. A call with more arguments is not rewritten.
_TEMPLATES: Final[dict[type, str]] = {
    exp.ApproxDistinct: "hyperloglog_distinct(:this)",
    exp.ApproxQuantile: "percentile(:this, :quantile)",
    exp.TimeToUnix: "extract(epoch FROM :this)",
    exp.UnixToTime: "CAST(CAST((:this) AS double) AS timestamptz)",
    exp.CountIf: "count(CASE WHEN :this THEN 1 END)",
    exp.Year: "extract(year FROM :this)",
    exp.Quarter: "extract(quarter FROM :this)",
    exp.Month: "extract(month FROM :this)",
    exp.Day: "extract(day FROM :this)",
    exp.DayOfMonth: "extract(day FROM :this)",
    exp.DayOfYear: "extract(doy FROM :this)",
    exp.Hour: "extract(hour FROM :this)",
    exp.Minute: "extract(minute FROM :this)",
    exp.Second: "extract(second FROM :this)",
    exp.Date: "CAST(:this AS date)",
    exp.TsOrDsToTimestamp: "CAST(:this AS timestamp)",
    exp.Contains: "(strpos(:this, :expression) > 0)",
    exp.EndsWith: "(right(:this, length(:expression)) = :expression)",
    exp.Split: "string_to_array(:this, :expression)",
    exp.IntDiv: "CAST((:this) / (:expression) AS bigint)",
    exp.ArraySize: "cardinality(:this)",
}
_LOGARITHM: Final = "(ln(CAST(:expression AS double)) / ln(CAST(:this AS double)))"
#: Functions that have another name here than sqlglot gives them.
_NAMES: Final[dict[type, str]] = {
    exp.Median: "median",
    exp.ArgMax: "max_by",
    exp.ArgMin: "min_by",
    exp.Variance: "var_samp",
    exp.Stddev: "stddev_samp",
}
#: sqlglot would mistake the origin argument of these calls for a unit. It leaves a call with this prefix alone.
_KEPT: Final = "_kept_"
KEPT_CALLS: Final = {"date_bin": f"{_KEPT}date_bin", "time_bucket": f"{_KEPT}time_bucket"}
#: An estimate of the characters that a node adds to the SQL of its arguments.
_NODE_CHARS: Final = 8
#: Dialects in which LIKE is case-insensitive.
_CASE_INSENSITIVE_LIKE: Final = ("mysql", "sqlite", "tsql")
#: Dialects in which a cast to an integer truncates, as in cratepy. The others round.
_TRUNCATING_CASTS: Final = (
    "sqlite",
    "clickhouse",
    "tsql",
    "spark",
    "hive",
    "databricks",
    "teradata",
    "doris",
    "starrocks",
)
#: Dialects in which a regular expression must match the whole string, as in cratepy.
_WHOLE_MATCHES: Final = ("snowflake",)


def rewrite_tree(tree: exp.Expr, dialect: str, *, source_chars: int) -> exp.Expr:
    """Rewrite the tree in place, bottom-up, and return it. Raise StatementTooComplex if its SQL would grow too much.

    Our templates and sqlglot's repeat some arguments, which is exponential if such calls are nested. An upper bound is
    computed for the size of each subtree, and one that may be too large is written out and measured.
    """
    chars_max = TRANSLATED_CHARS_BASE + TRANSLATED_CHARS_FACTOR * source_chars
    argument_chars: dict[int, list[int]] = {}
    for node in reversed(list(tree.walk())):
        spend_steps(4)
        parent, sizes = node.parent, argument_chars.pop(id(node), [])
        may_repeat = isinstance(node, exp.Func | exp.Predicate) and not isinstance(node, exp.And | exp.Or)
        chars = _NODE_CHARS + sum(sizes) + (max(sizes) * len(sizes) if may_repeat and sizes else 0)
        if (new := _rewrite_node(node, dialect)) is not None:
            node.replace(new)
        if may_repeat and chars > chars_max:
            chars = len((new or node).sql("postgres", unsupported_level=ErrorLevel.IGNORE, comments=False))
            spend_steps(chars)
            if chars > chars_max:
                raise StatementTooComplex(
                    f"Translated from {dialect}, the statement has more than {chars_max} characters"
                )
        argument_chars.setdefault(id(parent), []).append(chars)
    return tree


def _rewrite_node(node: Any, dialect: str) -> exp.Expr | None:
    """Return the cratepy equivalent of a node, or None to keep the node. GROUP BY ALL is expanded in place."""
    given = {name: value for name, value in node.args.items() if isinstance(value, exp.Expr)}
    template = _TEMPLATES.get(type(node))
    if template and all(f":{name}" in template for name in given) and not node.expressions:
        return _fill_template(template, **given)
    if type(node) in _NAMES:
        return _call(_NAMES[type(node)], *given.values())
    match node:
        case exp.Anonymous() if node.name in KEPT_CALLS.values():
            return _call(node.name.removeprefix(_KEPT), *node.expressions)
        case exp.Like() if dialect in _CASE_INSENSITIVE_LIKE:
            return exp.ILike(**node.args)
        case exp.RegexpLike() if dialect not in _WHOLE_MATCHES and "flag" not in given:
            return _fill_template("(regexp_instr(:this, :expression) > 0)", **given)
        case exp.DateDiff() if node.text("unit").lower() in ("", "day"):
            seconds = "extract(epoch FROM CAST(:this AS date)) - extract(epoch FROM CAST(:expression AS date))"
            return _fill_template(f"CAST(({seconds}) / 86400 AS bigint)", **given)
        case exp.Log() if "expression" in given:  # The order of our arguments depends on the session's compatibility.
            is_decimal = node.this == exp.Literal.number(10)
            return _call("log", node.expression) if is_decimal else _fill_template(_LOGARITHM, **given)
        case exp.TryCast():
            return exp.Var(this="TRY_" + exp.Cast(this=node.this, to=node.to).sql("postgres", comments=False))
        case exp.Cast() if node.to.is_type(*exp.DataType.INTEGER_TYPES) and dialect not in _TRUNCATING_CASTS:
            return exp.Cast(this=_call("_rounded", node.this), to=node.to)
        case exp.Count() if not given:
            return exp.Count(this=exp.Star())
        case exp.Select() if (group := node.args.get("group")) and group.args.get("all") and not group.expressions:
            positions = [
                n
                for n, item in enumerate(node.selects, 1)
                if not item.find(exp.AggFunc, exp.Window) and not _calls_native_aggregate(item)
            ]
            node.set("group", exp.Group(expressions=list(map(exp.Literal.number, positions))) if positions else None)
    return None


def _calls_native_aggregate(item: exp.Expr) -> bool:
    """Return True if the item calls a cratepy aggregate that sqlglot does not recognize as an aggregate."""
    return any(is_aggregate(call.name.lower()) for call in item.find_all(exp.Anonymous))


def _call(name: str, *arguments: exp.Expr) -> exp.Expr:
    """Return a sqlglot node for a call of the named function."""
    return exp.Anonymous(this=name, expressions=list(arguments))


def _fill_template(template: str, **arguments: exp.Expr) -> exp.Expr:
    """Parse a SQL template and replace its named placeholders with copies of the arguments."""
    return parse_one(template).transform(
        lambda part: arguments[part.name].copy() if isinstance(part, exp.Placeholder) else part
    )
