"""Declares the aggregate functions: their signatures and the engine SQL that computes them.

``sql`` is a template over the rendered arguments. ``{args}`` stands for all of them, and ``{order}`` and ``{filter}``
mark where the engine's ``ORDER BY`` and ``FILTER`` go. An aggregate without a template is computed from the list of
each group's values (``execution.engine.rendering.aggregates``, :mod:`cratepy.functions.aggregate.array_collectors`).

The functions follow CrateDB's. ``stddev`` is the sample standard deviation, integer sums are exact and overflow as
bigint, and every aggregate accepts DISTINCT. Additions to CrateDB: bool_and, bool_or, every, corr, covar, bit_and,
bit_or, bit_xor, median, and PostgreSQL's ordered-set and regression aggregates.
"""

from __future__ import annotations

from typing import Final

from cratepy.functions.signatures import Declaration, TemplateChooser, signatures
from cratepy.types.arrow import DECIMAL128_DIGITS_MAX, DECIMAL256_DIGITS_MAX, JSON_KINDS, decimal_name
from cratepy.types.data_types import CONSTRUCTED_KINDS, TIMESTAMP_KINDS, DataType, TypeKind, decimal_digits
from cratepy.types.registry import NAMES_ORDERED_AS_TEXT, ORDERED_AS_TEXT

_INTEGERS: Final = ("byte", "smallint", "integer", "bigint")
_PRIMITIVES: Final = (
    "byte", "boolean", "char", "text", "ip", "double", "real", "smallint", "integer", "interval", "bigint",
    "timestamptz", "timestamp", "date", "numeric", *(name for name in NAMES_ORDERED_AS_TEXT if name != "bytea"), "C",
)  # fmt: skip
_MEASURED: Final = ("double", "real", "byte", "smallint", "integer", "bigint", "timestamptz")
#: The type kinds that the engine's built-in min and max order as SQL does.
NATIVE_ORDER: Final = frozenset(
    {
        TypeKind.BYTE,
        TypeKind.SMALLINT,
        TypeKind.INTEGER,
        TypeKind.BIGINT,
        TypeKind.TEXT,
        TypeKind.CHARACTER,
        *ORDERED_AS_TEXT,
        TypeKind.NUMERIC,
        TypeKind.DATE,
        TypeKind.BOOLEAN,
    }
    | {TypeKind.TIMESTAMPTZ, TypeKind.TIMESTAMP, TypeKind.DOUBLE, TypeKind.REAL}
)
#: The type kinds whose equality in the engine matches SQL's. IP addresses are strings there, so only their order
#: differs.
NATIVE_EQUALITY: Final = NATIVE_ORDER | {TypeKind.IP} | CONSTRUCTED_KINDS


def _sum_sql(arguments: tuple[DataType, ...], result: DataType) -> str | None:
    """Return the engine SQL template for ``sum`` of this argument type, or None if the engine cannot compute it."""
    kind = arguments[0].kind
    if kind in (TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER):
        # 2^31 rows of 32-bit numbers fit 64 bits; no node holds more rows of one group.
        return "sum({distinct}CAST({0} AS BIGINT){order}){filter}"
    if kind == TypeKind.BIGINT:
        return SUM_OF_HALVES
    if kind == TypeKind.DOUBLE:
        return "sum({distinct}{0}{order}){filter}"
    if kind == TypeKind.REAL:
        return "arrow_cast(sum({distinct}CAST({0} AS DOUBLE){order}){filter}, 'Float32')"
    if kind == TypeKind.NUMERIC:
        return _decimal_sum_sql(arguments[0], result)
    return None


#: Sums bigints exactly by summing their high and low 32 bits separately (safe up to 2^31 rows) and combining the two
#: sums as decimals. This is four times faster than summing decimals.
SUM_OF_HALVES: Final = (
    "(CAST(sum({0} >> 32){filter} AS DECIMAL(20,0)) * CAST(4294967296 AS DECIMAL(10,0))"
    " + CAST(sum({0} & 4294967295){filter} AS DECIMAL(20,0)))"
)


#: Sums bigints as decimals. Needed for DISTINCT, where different values may share a half, and for constants, where the
#: engine confuses equal halves.
SUM_AS_DECIMAL: Final = "sum({distinct}CAST({0} AS DECIMAL(38,0)){order}){filter}"


def _exact_sum_sql(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
    """Return the engine SQL template for a sum that yields a decimal and so cannot overflow bigint.

    The result is never None.
    """
    return SUM_OF_HALVES if arguments[0].is_integer else "sum(CAST({0} AS DECIMAL(38,0))){filter}"


def _decimal_sum_sql(argument: DataType, result: DataType) -> str | None:
    """Return the engine SQL template for summing a numeric, or None if no decimal type is known to hold the sum.

    The values are cast to the maximum precision of their decimal width. Otherwise the engine would add ten digits for
    the sum, and ten more when it combines sums itself (next to a DISTINCT sum), after the plan's types are fixed.
    """
    digits, total = decimal_digits(argument), decimal_digits(result)
    if digits is None or total is None:
        return None
    digits_max = DECIMAL128_DIGITS_MAX if total[0] <= DECIMAL128_DIGITS_MAX else DECIMAL256_DIGITS_MAX
    value = f"arrow_cast({{0}}, '{decimal_name(digits_max, digits[1])}')"
    return f"arrow_cast(sum({{distinct}}{value}{{order}}){{filter}}, '{decimal_name(*total)}')"


def _average_sql(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
    """Return the engine SQL template for ``avg`` of this argument type, or None if the engine cannot compute it."""
    kind = arguments[0].kind
    if kind in (TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER, TypeKind.BIGINT, TypeKind.REAL, TypeKind.DOUBLE):
        return "avg({distinct}CAST({0} AS DOUBLE){order}){filter}"
    if kind == TypeKind.TIMESTAMPTZ:
        return "avg({distinct}CAST(CAST({0} AS BIGINT) AS DOUBLE){order}){filter}"
    return None


def _min_max_sql(name: str) -> TemplateChooser:
    """Return a template chooser for the aggregate ``name``, which is ``min`` or ``max``."""

    def choose(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
        # SQL has no least object. The engine's groups use the least JSON text to pick one of several equal objects.
        is_native = arguments[0].kind in NATIVE_ORDER or arguments[0].kind in JSON_KINDS
        return f"{name}({{0}}{{order}}){{filter}}" if is_native else None

    return choose


def _dispersion_sql(name: str) -> TemplateChooser:
    """Return a template chooser for the engine's variance or standard deviation function ``name``."""

    def choose(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
        kind = arguments[0].kind
        if kind == TypeKind.NUMERIC or kind in TIMESTAMP_KINDS:
            return None
        return f"{name}({{distinct}}CAST({{0}} AS DOUBLE){{order}}){{filter}}"

    return choose


def _declare_aggregate(
    name: str, *texts: str, sql: str | TemplateChooser | None = None, aliases: tuple[str, ...] = ()
) -> Declaration:
    """Build the declaration of an aggregate from its signature strings."""
    return Declaration(name=name, aliases=aliases, signatures=signatures(*texts), sql=sql, takes_null=True)


def _geometric_mean_sql(arguments: tuple[DataType, ...], _result: DataType) -> str:
    """Return the engine SQL template for ``geometric_mean``."""
    return f"exp(avg({{distinct}}{_logarithm_sql(arguments[0])}){{filter}})"


def _sum_of_logarithms_sql(arguments: tuple[DataType, ...], _result: DataType) -> str:
    """Return the engine SQL template for the sum of logarithms, the partial geometric mean."""
    return f"sum({_logarithm_sql(arguments[0])}){{filter}}"


def _logarithm_sql(argument: DataType) -> str:
    """Return the engine SQL template for the natural logarithm of the first argument.

    The logarithm of 0 is minus infinity and that of a negative number is NaN. Adding 0.0 turns -0.0 into 0.0.
    """
    number = "CAST({0} AS BIGINT)" if argument.is_timestamp else "{0}"
    return f"ln(CAST({number} AS DOUBLE) + 0.0)"


def _any_value_sql(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
    """Return the engine SQL template for ``any_value``, or None if the engine cannot compare the type."""
    return "min({0}){filter}" if arguments[0].kind in NATIVE_EQUALITY else None


def _count_sql(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
    """Return the engine SQL template for ``count``. The result is never None."""
    if not arguments:
        return "count(*){filter}"
    return "count({distinct}{0}){filter}"


#: The engine's corr is NULL where a value is not finite. PostgreSQL's is NaN then, like a covariance.
_CORRELATION_SQL: Final = (
    "CASE WHEN isnan(sum({0} * 0 + {1} * 0){filter}) AND count({0} + {1}){filter} > 1"
    " THEN CAST('NaN' AS DOUBLE) ELSE corr({0}, {1}){filter} END"
)
_PERCENTILE: Final = tuple(
    text
    for kind in ("double", "real", "byte", "smallint", "integer", "bigint", "numeric", "interval")
    for result in ("interval" if kind == "interval" else "double",)
    for text in (
        f"{kind},double -> {result}",
        f"{kind},double[] -> {result}[]",
        f"{kind},double,double -> {result}",
        f"{kind},double[],double -> {result}[]",
    )
)
#: Signatures of min_by and max_by. A ``char`` sort key is ordered as text, and so is NULL, whose order never matters.
_BY_ORDER: Final = tuple(f"A,{kind} -> A" for kind in _PRIMITIVES if kind != "char")
#: Signatures of min and max. An object has no order, so it is not cast to jsonb.
_EXTREMES: Final = (
    *signatures(*(f"{n} -> {n}" for n in (*_PRIMITIVES, "E[]"))),
    *signatures("jsonb -> jsonb", is_strict=True),
)
_SUMS: Final = (
    "interval -> interval",
    "real -> real",
    "double -> double",
    *(f"{n} -> bigint" for n in _INTEGERS),
    "numeric -> numeric",
)
_SPREAD: Final = (*(f"{n} -> double" for n in _MEASURED), "numeric -> numeric")
_SKETCHED: Final = ("text", "bigint", "double", "timestamptz", "timestamp", "ip", "uuid")
_TO_DOUBLE: Final = tuple(f"{n} -> double" for n in (*_MEASURED, "numeric"))

#: The aggregates that are written with WITHIN GROUP. Their last argument says whether the order is descending.
ORDERED_SETS: Final = frozenset({"percentile_cont", "percentile_disc", "mode"})
#: The analyzer expresses these by other aggregates, as it does ``grouping``, so they have no implementation.
REGRESSIONS: Final = tuple(
    f"regr_{name}" for name in ("count", "avgx", "avgy", "sxx", "syy", "sxy", "slope", "intercept", "r2")
)

DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare_aggregate("count", "V -> bigint", "-> bigint", sql=_count_sql),
    _declare_aggregate("sum", *_SUMS, sql=_sum_sql),
    _declare_aggregate(
        "avg",
        *(f"{n} -> double" for n in _MEASURED),
        "numeric -> numeric",
        "interval -> interval",
        sql=_average_sql,
        aliases=("mean",),
    ),
    Declaration(name="min", signatures=_EXTREMES, sql=_min_max_sql("min"), takes_null=True),
    Declaration(name="max", signatures=_EXTREMES, sql=_min_max_sql("max"), takes_null=True),
    _declare_aggregate("any_value", "T -> T", sql=_any_value_sql, aliases=("arbitrary",)),
    _declare_aggregate("array_agg", "E -> E[]"),
    _declare_aggregate("collect_set", *(f"{n} -> {n}[]" for n in _PRIMITIVES)),
    _declare_aggregate("string_agg", "text,text -> text"),
    _declare_aggregate("stddev_samp", *_SPREAD, sql=_dispersion_sql("stddev_samp"), aliases=("stddev",)),
    _declare_aggregate("stddev_pop", *_SPREAD, sql=_dispersion_sql("stddev_pop")),
    _declare_aggregate("variance", *_TO_DOUBLE, sql=_dispersion_sql("var_pop"), aliases=("var_pop",)),
    _declare_aggregate("var_samp", *_TO_DOUBLE, sql=_dispersion_sql("var_samp")),
    _declare_aggregate("geometric_mean", *_TO_DOUBLE, sql=_geometric_mean_sql),
    _declare_aggregate("min_by", *_BY_ORDER, aliases=("first",)),
    _declare_aggregate("max_by", *_BY_ORDER, aliases=("last",)),
    _declare_aggregate("counter_agg", "timestamptz,double -> double[]", "timestamp,double -> double[]"),
    _declare_aggregate("time_weight", "text,timestamptz,double -> double[]", "text,timestamp,double -> double[]"),
    _declare_aggregate("histogram", "double,double,double,integer -> integer[]"),
    _declare_aggregate("hyperloglog", *(f"integer,{n} -> bigint[]" for n in _SKETCHED)),
    _declare_aggregate("percentile_agg", "double -> bigint[]"),
    _declare_aggregate("rollup", "bigint[] -> bigint[]", "double[] -> double[]", "integer[] -> integer[]"),
    _declare_aggregate("percentile", *_PERCENTILE),
    _declare_aggregate("median", *(f"{n} -> double" for n in ("double", "real", "numeric", *_INTEGERS))),
    _declare_aggregate("hyperloglog_distinct", "V -> bigint", "V,integer -> bigint"),
    _declare_aggregate("topk", "V -> object", "V,integer -> object", "V,integer,integer -> object"),
    _declare_aggregate("lttb", "timestamp,double,integer -> object", "timestamptz,double,integer -> object"),
    _declare_aggregate("bool_and", "boolean -> boolean", sql="bool_and({0}){filter}", aliases=("every",)),
    _declare_aggregate("bool_or", "boolean -> boolean", sql="bool_or({0}){filter}"),
    _declare_aggregate("bit_and", *(f"{n} -> {n}" for n in _INTEGERS), sql="bit_and({0}){filter}"),
    _declare_aggregate("bit_or", *(f"{n} -> {n}" for n in _INTEGERS), sql="bit_or({0}){filter}"),
    _declare_aggregate("bit_xor", *(f"{n} -> {n}" for n in _INTEGERS), sql="bit_xor({distinct}{0}){filter}"),
    _declare_aggregate("corr", "double,double -> double", sql=_CORRELATION_SQL),
    _declare_aggregate("covar_pop", "double,double -> double", sql="covar_pop({0}, {1}){filter}"),
    _declare_aggregate("covar_samp", "double,double -> double", sql="covar_samp({0}, {1}){filter}"),
    *(
        _declare_aggregate(name, f"double,double -> {'bigint' if name == 'regr_count' else 'double'}")
        for name in REGRESSIONS
    ),
    _declare_aggregate(
        "percentile_cont",
        *(f"{kind},double{s},boolean -> {kind}{s}" for kind in ("double", "interval") for s in ("", "[]")),
    ),
    _declare_aggregate("percentile_disc", "E,double,boolean -> E", "E,double[],boolean -> E[]"),
    _declare_aggregate("mode", "E,boolean -> E"),
    _declare_aggregate("grouping", "V... -> integer"),
    # This is covar_pop in a cluster whose nodes can all merge its partial results.
    _declare_aggregate("_covariance", "double,double -> double", sql="covar_pop({0}, {1}){filter}"),
    _declare_aggregate("_merge_covariance", "bigint,double... -> double"),
    _declare_aggregate("_origin", "double -> double", sql="min({0}){filter}"),
    _declare_aggregate("_mean_offset", "double -> double", sql="(avg(CAST({0} AS DOUBLE)){filter} - min({0}){filter})"),
    _declare_aggregate("_merge_mean_offset", "bigint,double,double -> double"),
    _declare_aggregate("_sum_of_logarithms", *_TO_DOUBLE, sql=_sum_of_logarithms_sql),
    _declare_aggregate("_postgres_sum", "interval -> interval"),
    _declare_aggregate("_merge_percentile"),  # Only the planner can build its arguments, so no call resolves to it.
    _declare_aggregate("_merge_sets", "E[] -> E[]"),
    _declare_aggregate("_merge_summary_parts", "double[] -> double[]"),
    *(
        _declare_aggregate(f"_merge_{name}", "bigint,double... -> double")
        for name in ("variance", "var_samp", "stddev_pop", "stddev_samp")
    ),
    _declare_aggregate(
        "_sum_exact",
        *(f"{n} -> numeric" for n in (*_INTEGERS, "numeric")),
        sql=_exact_sum_sql,
    ),
)
