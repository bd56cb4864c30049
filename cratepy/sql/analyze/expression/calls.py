"""Analyzes calls of scalar, aggregate, window and set-returning functions.

``analyze_call`` rewrites special forms and dispatches by the kind of function. Each kind then chooses an overload and
casts the arguments to it. ``lower(x)`` becomes a ``Call``, ``sum(x)`` an ``Aggregate``, and ``sum(x) OVER ()`` a
``Window``. ``unnest(x)`` becomes a ``Column``, and its call is noted in ``a.sets``, where ``a`` analyzes the clause.

An *undeclared key* is a subscript such as ``o['k']`` whose type the schema does not know.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from cratepy import limits
from cratepy.errors import (
    FunctionLeftOut,
    FunctionUnknown,
    GroupingError,
    InvalidWindow,
    NestedAggregate,
    SQLParseError,
    UnsupportedFeature,
)
from cratepy.functions import left_out, registry
from cratepy.functions.aggregate.aggregates import NATIVE_ORDER, ORDERED_SETS, REGRESSIONS
from cratepy.functions.analysis.search_terms import SEARCH, SEARCH_RECORD
from cratepy.functions.analysis.snippets import HIGHLIGHT
from cratepy.functions.scalar.comparison_keys import SORTED_BY
from cratepy.functions.scalar.json.json_records import TO_RECORD
from cratepy.functions.scalar.text.code_points import NORMAL_FORMS
from cratepy.functions.scalar.text.java_format import keep_earlier_exponents
from cratepy.model.plan.advisory_calls import ADVISORY_CALLS
from cratepy.model.plan.expressions import Aggregate, Call, Column, Expression, Literal, SortKey, Window, strip_casts
from cratepy.model.plan.relations import Item
from cratepy.model.settings.session_settings import DATABASE, DUMP
from cratepy.plan_analysis.row_order import ORDERED_AGGREGATES
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.analyze.context import Stored
from cratepy.sql.analyze.expression.bucket_calls import BUCKET_CALLS, analyze_bucket_call
from cratepy.sql.analyze.expression.casts import boolean_to_integer
from cratepy.sql.analyze.expression.coercion import cast_to, default_to_any_json, read_key_as_array, resolve_overload
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.hypothetical_sets import HYPOTHETICAL_SETS, rewrite_hypothetical_set
from cratepy.sql.analyze.expression.inexact_values import warn_of_range_bounds
from cratepy.sql.analyze.expression.json_calls import JSON_CALLS, order_json_options, rewrite_json_call
from cratepy.sql.analyze.expression.key_numbers import (
    as_key_value,
    is_extreme_of_key,
    keep_key_fractions,
    note_key_number,
)
from cratepy.sql.analyze.expression.matching import analyze_highlight
from cratepy.sql.analyze.expression.naming import format_syntax_node, output_name
from cratepy.sql.analyze.expression.object_comparisons import COMPARING_FUNCTIONS, align_object_keys
from cratepy.sql.analyze.expression.operand_types import cast_shared_arguments
from cratepy.sql.analyze.expression.ordered_types import can_order
from cratepy.sql.analyze.expression.outer_values import move_to_outer_query
from cratepy.sql.analyze.expression.outputs import numeric_as_text
from cratepy.sql.analyze.expression.postgres_calls import (
    adapt_aggregate,
    adapt_own_pattern,
    adapt_table_arguments,
    numerics_to_doubles,
)
from cratepy.sql.analyze.expression.postgres_casts import decimal_literal
from cratepy.sql.analyze.expression.real_comparisons import narrow_beside_reals
from cratepy.sql.analyze.expression.searching import analyze_search
from cratepy.sql.analyze.expression.series_calls import adapt_series_arguments
from cratepy.sql.analyze.expression.session_calls import is_session_call
from cratepy.sql.analyze.expression.shared_operands import share_operands
from cratepy.sql.analyze.expression.statistics import STATISTICS_OF_PAIRS, expand_statistic
from cratepy.sql.analyze.expression.summary_calls import SUMMARY_CALLS, analyze_summary_call, order_named_arguments
from cratepy.sql.analyze.expression.text_search import TEXT_SEARCH_CALLS, TRIGRAM_ALIASES, analyze_text_search_call
from cratepy.sql.analyze.expression.time_calls import adapt_table_call, order_interval_fields, times_as_intervals
from cratepy.sql.analyze.expression.time_fields import analyze_date_part, analyze_extract
from cratepy.sql.analyze.expression.token_calls import add_custom_analyzers
from cratepy.sql.analyze.expression.user_calls import analyze_user_call
from cratepy.sql.analyze.expression.whole_rows import rewrite_row_count
from cratepy.sql.analyze.expression.window_frames import analyze_frame
from cratepy.sql.analyze.query import view_texts
from cratepy.sql.analyze.query.table_sizes import SIZE_FUNCTIONS, rewrite_size_call
from cratepy.sql.parse import tree
from cratepy.sql.parse.excluded_features import NOTIFICATION_FUNCTIONS, Alternative, refuse_feature
from cratepy.sql.parse.other_systems import FUNCTION_HINTS
from cratepy.sql.parse.tree import is_same_syntax
from cratepy.types.data_types import (
    ANY_JSON,
    BIGINT,
    BOOLEAN,
    GEO_SHAPE,
    INTEGER,
    INTERVAL,
    NUMERIC_KINDS,
    REAL,
    TEXT,
    UNDEFINED,
    DataType,
    Field,
    TypeKind,
    array_of,
    innermost,
)

_UNKNOWN_ARRAYS: Final = (UNDEFINED, array_of(UNDEFINED))
_NEED_ELEMENT_TYPE: Final = frozenset({"array_length", "array_lower", "array_slice", "array_to_string", "array_upper"})
#: The types whose names PostgreSQL also has as functions that cast to them.
_CAST_FUNCTIONS: Final = frozenset({"bool", "int2", "int4", "int8", "float4", "float8", "numeric", "text"})
#: The names under which PostgreSQL's extensions uuid-ossp and pgcrypto offer ``gen_random_uuid``, in the schemas where
#: they are usually installed.
_RANDOM_UUID_ALIASES: Final = frozenset(
    {"uuid_generate_v4", "uuidv4", "pg_catalog.uuidv4"}
    | {f"{schema}.{name}" for schema in ("public", "extensions") for name in ("uuid_generate_v4", "gen_random_uuid")}
)
_SHAPE_TEXT: Final = re.compile(
    r"\s*(?:\{|LINE|POLY|MULTI|GEOM|POINT\s*+(?:Z|\(\s*+\S++\s++\S++\s++[-+.\d]))", re.IGNORECASE
)
_ACCEPT_IGNORE_NULLS: Final = frozenset({"lag", "lead", "first_value", "last_value", "nth_value"})


def analyze_call(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    """Resolve a function call of any kind and return it as a typed expression."""
    if node.within_group and node.name[-1] in HYPOTHETICAL_SETS:
        a.context.require("{} WITHIN GROUP", node.name[-1])
        return a.analyze(rewrite_hypothetical_set(node))
    if node.within_group and node.name[-1] not in ORDERED_SETS:
        supported = ", ".join([*sorted(ORDERED_SETS), *sorted(HYPOTHETICAL_SETS)])
        raise UnsupportedFeature(f"WITHIN GROUP is supported only for {supported}")
    if node.name[-1] in JSON_CALLS:
        node = rewrite_json_call(node, a.scope)
    elif node.name[-1] == "count":
        node = rewrite_row_count(a.context, node, a.scope)
    name = ".".join(node.name)
    is_built_in = bool(node.within_group) or registry.hides_user_function(name)
    if not is_built_in and (overloads := a.context.catalog.functions(node.name)):
        return analyze_user_call(a, node, overloads)
    if name in _RANDOM_UUID_ALIASES:
        a.context.require_in_definition("The name {} for gen_random_uuid", name)
        return a.analyze(msgspec.structs.replace(node, name=("gen_random_uuid",)))
    if name in TRIGRAM_ALIASES:
        return a.analyze(msgspec.structs.replace(node, name=("pg_catalog", node.name[-1])))
    if reason := left_out.REASONS.get(name.removeprefix("pg_catalog.")):
        shown = a.format_node(node)
        raise FunctionLeftOut(f"Unknown function: {shown}. PostgreSQL's {node.name[-1]} is not supported. {reason}")
    # Earlier nodes never see a search, which becomes other calls, unless a definition stores it.
    if name.removeprefix("pg_catalog.") != SEARCH or a.context.is_ddl:
        a.context.require(node)
    node = order_json_options(order_named_arguments(node))
    match name.removeprefix("pg_catalog."), node.arguments:
        case "current_database" | "current_catalog", () if DATABASE in a.context.session.settings:
            return Literal(a.context.session.settings[DATABASE], TEXT)
        case "date_part", (_, _):
            return analyze_date_part(a, node)
        case "pg_get_viewdef", (tree.CastNode(tree.StringLiteral(oid)),) if a.context.dump_mode == DUMP:
            return view_texts.format_dumped_view(a.context, oid)
        case "_rounded", (argument,):  # Emitted for other SQL dialects, whose casts to integers round.
            value = a.analyze(argument)
            if value.type == BOOLEAN:
                return share_operands([value], lambda shared: boolean_to_integer(shared[0]), uses=2)
            has_fraction = value.type.kind in NUMERIC_KINDS and not value.type.is_integer
            return a.call("round", [value, Literal(0, INTEGER)], node) if has_fraction else value
    if registry.is_aggregate(name) and (node.over is None or node.name[-1] in ORDERED_SETS):
        return _analyze_aggregate_call(a, name, node)
    if node.over is not None:
        window = _analyze_window(a, name, node, node.over)
        if window.function in REGRESSIONS:
            return expand_statistic(window)
        return _restore_key(a, window, _adapt_to_postgres(a, node, window) if a.context.is_postgres else window)
    if node.filter is not None:
        raise UnsupportedFeature("Only aggregate functions allow a FILTER clause")
    if node.is_star:
        raise FunctionUnknown(f"Unknown function: {format_syntax_node(node)}")
    if registry.is_window(name):
        raise UnsupportedFeature(f"{name} is a window function: it needs an OVER clause")
    if registry.is_table_function(name):
        return _analyze_set_returning(a, name, node)
    return _analyze_scalar(a, name, node)


def _analyze_scalar(a: ExpressionAnalyzer, name: str, node: tree.Function) -> Expression:
    """Analyze a call of a scalar function, including special forms such as EXTRACT and TRIM."""
    bare_name = node.name[-1]
    if name.removeprefix("pg_catalog.") in BUCKET_CALLS:
        return analyze_bucket_call(a, bare_name, node)
    if name.removeprefix("pg_catalog.") == HIGHLIGHT:
        return analyze_highlight(a, node)
    if name.removeprefix("pg_catalog.") in (SEARCH, SEARCH_RECORD):
        return analyze_search(a, node)
    if name.removeprefix("pg_catalog.") in SUMMARY_CALLS:
        return analyze_summary_call(a, bare_name, node)
    if name.removeprefix("pg_catalog.") in _CAST_FUNCTIONS and len(node.arguments) == 1:
        a.context.require_in_definition("The function {}", bare_name)
        return a.analyze(tree.CastNode(node.arguments[0], tree.TypeName(bare_name)))
    if name.removeprefix("pg_catalog.") in NOTIFICATION_FUNCTIONS:
        raise refuse_feature(bare_name, Alternative.NOTIFICATIONS)
    if bare_name in FUNCTION_HINTS:
        raise FunctionUnknown(f"Unknown function: {format_syntax_node(node)}. {FUNCTION_HINTS[bare_name]}")
    if bare_name in SIZE_FUNCTIONS:
        return a.analyze(rewrite_size_call(node))
    for target in a.context.unreadable_targets if bare_name == "set_config" else ():
        a.context.catalog.access.require("DQL", target.schema, target.name)  # SHOW would return a value of a row.
    if is_session_call(a.context, bare_name) and bare_name != "set_config":
        others = ", as a value of an INSERT or UPDATE, and as a DEFAULT" if bare_name == "nextval" else ""
        raise UnsupportedFeature(f"{bare_name} is supported only as a whole item of the outermost select list{others}")
    if bare_name in ADVISORY_CALLS and bare_name != "pg_advisory_unlock_all":
        a.context.report_unenforced(f"{bare_name} is not enforced: there are no locks without SET transactions = on")
        for argument in node.arguments:
            cast_to(a.context, a.analyze(argument), BIGINT)
        return Literal(True, BOOLEAN)
    if bare_name == "extract" and len(node.arguments) == 2:
        field, operand = node.arguments
        if isinstance(field, tree.StringLiteral):
            return analyze_extract(a, field.value, operand, node)
    written = order_interval_fields(node.arguments) if bare_name == "make_interval" else node.arguments
    match bare_name, written:
        case "normalize", (subject, tree.Name((form,))) if form.upper() in NORMAL_FORMS:
            written = (subject, tree.StringLiteral(form))
    arguments = adapt_own_pattern(a.context, name, [a.analyze(argument) for argument in written])
    if bare_name in TEXT_SEARCH_CALLS and (search := analyze_text_search_call(a, node, arguments)) is not None:
        return search
    if bare_name in ("trim", "ltrim", "rtrim") and len(arguments) == 2:
        name = "btrim" if bare_name == "trim" else bare_name
    match bare_name, arguments:
        case "within", [Literal(str() as text) as inner, _] if _SHAPE_TEXT.match(text):
            arguments[0] = cast_to(a.context, inner, GEO_SHAPE)  # A string would otherwise be taken for a point.
        case "substr" | "substring", [_, start] if start.type.kind == TypeKind.NUMERIC:
            arguments[1] = cast_to(a.context, start, INTEGER)  # It would otherwise be taken for a pattern.
        case _, [first, second, *_] if bare_name in COMPARING_FUNCTIONS:
            arguments[:2] = align_object_keys(a.context, first, second)
            # The other functions return their first argument, so a constant there has to keep its value.
            if innermost(first.type) == REAL or bare_name in ("array_overlap", "array_position"):
                arguments[:2] = narrow_beside_reals(a.context, *arguments[:2])
        case "scale", [number] if name.removeprefix("pg_catalog.") == bare_name:
            if isinstance(written[0], tree.NumberLiteral):
                number = decimal_literal(written[0].text)
            if number.type.kind == TypeKind.NUMERIC:
                parts = [numeric_as_text(a.context, number), Literal(".", TEXT), Literal(2, INTEGER)]
                return a.call("length", [a.call("split_part", parts, node)], node)
        case "parse_url", [_] if name.removeprefix("pg_catalog.") == bare_name and a.context.target.revision >= 3:
            _, key = a.context.selected_keys.get(id(node), (node, "parameters"))
            if key == "parameters" and a.context.follows_revised_rule(kept_from=Stored.VIEW, revision=3):
                name = "_parse_url_with_nulls"
        case "tsrange" | "tstzrange", _:
            warn_of_range_bounds(a.context, arguments[:2])
        case "format", _ if a.context.is_postgres:
            name = "_postgres_format"
    if bare_name == "format" and arguments:
        arguments[0] = _keep_stored_template(a, arguments[0])
    _refuse_unknown_elements(bare_name, arguments)
    return _refine_result_type(a.call(name, arguments, node))


def _keep_stored_template(a: ExpressionAnalyzer, template: Expression) -> Expression:
    """Return the template of ``format`` with which an earlier table's expression computes what it has stored.

    That of a rollup is left alone, because its stored columns are named after its expressions.
    """
    match strip_casts(template):
        case Literal(str() as text) if a.context.semantics.stored == Stored.TABLE_EXPRESSION:
            earlier = keep_earlier_exponents(text)
            if earlier != text and not a.context.follows_revised_rule(kept_from=Stored.TABLE_EXPRESSION, revision=2):
                return Literal(earlier, TEXT)
    return template


def _refine_result_type(call: Expression) -> Expression:
    """Give a call the result type that follows from its arguments, if a signature cannot express that."""
    match call:
        case Call("_bit_set_bit", (bits, *_)):
            return msgspec.structs.replace(call, type=bits.type)
        case Call("array_fill", (_, lengths, *_)):
            match strip_casts(lengths):
                case Literal(list() as items) | Call("_array", items):
                    if len(items) > limits.ARRAY_DEPTH_MAX:
                        raise SQLParseError(f"array_fill makes at most {limits.ARRAY_DEPTH_MAX} dimensions")
                    for _ in items[1:]:
                        call = msgspec.structs.replace(call, type=array_of(call.type))
    return call


def _refuse_unknown_elements(name: str, arguments: list[Expression]) -> None:
    """Raise SQLParseError if an array function that needs the element type gets a bare ``NULL`` or ``[]``.

    A parameter, a column or a cast does have an element type.
    """
    if not arguments or not isinstance(arguments[0], Literal) or arguments[0].type not in _UNKNOWN_ARRAYS:
        return
    if name in _NEED_ELEMENT_TYPE:
        raise SQLParseError(f"The inner type of the array argument `{name}` function cannot be undefined")
    if name == "array_unique" and len(arguments) == 1:
        raise SQLParseError(
            "When used with only one argument, the inner type of the array argument cannot be undefined"
        )


# --- aggregates ------------------------------------------------------------------------------------------------------


def _analyze_aggregate_call(a: ExpressionAnalyzer, name: str, node: tree.Function) -> Expression:
    """Analyze an aggregate, and set ``has_aggregate`` in the analyzer of the query that it belongs to."""
    if "aggregate" not in a.allows and a.scope.parent is None:
        raise _misplaced_aggregate_error(a, name, node)
    value: Expression
    if node.name[-1] in ORDERED_SETS:
        value = _analyze_ordered_set(a, name, node)
    else:
        value = aggregate = _analyze_aggregate(a, name, node)
        if aggregate.function in STATISTICS_OF_PAIRS and a.context.target.has_partial_covariances:
            value = expand_statistic(aggregate)
        elif a.context.is_postgres:
            value = _adapt_to_postgres(a, node, _sort_distinct(a, aggregate))
        value = _restore_key(a, aggregate, value)
    if (outer := move_to_outer_query(a.scope, node.name[-1], value)) is not None:
        a.context.require_in_definition("An aggregate of an outer query")
        return outer
    if "aggregate" not in a.allows:
        raise _misplaced_aggregate_error(a, name, node)
    a.has_aggregate = True
    return value


def _adapt_to_postgres[CallT: (Aggregate, Window)](
    a: ExpressionAnalyzer, node: tree.Function, call: CallT
) -> Expression:
    """Return the value that an aggregate has in PostgreSQL, where a sum of intervals keeps its hours."""
    if call.function not in ("sum", "avg") or call.type != INTERVAL or not _may_change_aggregates(a):
        return adapt_aggregate(a.context, node.name[-1], call)
    total = msgspec.structs.replace(call, function="_postgres_sum")
    if call.function == "sum":
        return total
    return a.call("op_/", [total, msgspec.structs.replace(call, function="count", type=BIGINT)], node)


def _sort_distinct(a: ExpressionAnalyzer, call: Aggregate) -> Aggregate:
    """Return ``array_agg`` or ``string_agg`` with DISTINCT in ascending order, which PostgreSQL gives it too."""
    if not call.is_distinct or call.order_by or call.function not in ("array_agg", "string_agg"):
        return call
    value = call.arguments[0]
    is_ordered = value.type.kind in NATIVE_ORDER or value.type.kind in SORTED_BY
    if not is_ordered or not _may_change_aggregates(a) or not can_order(a.context, value.type) or is_volatile(value):
        return call
    return msgspec.structs.replace(call, order_by=(SortKey(value, False, False),))


def _may_change_aggregates(a: ExpressionAnalyzer) -> bool:
    """Return False if aggregates must work as in 0.2.0: while such a node is present, or in a rollup of that time."""
    return not a.context.semantics.is_earlier_rollup and a.context.target.has_jsonb_order


def _analyze_aggregate(a: ExpressionAnalyzer, name: str, node: tree.Function) -> Aggregate:
    """Analyze an aggregate call with its DISTINCT, FILTER and ORDER BY."""
    inner = ExpressionAnalyzer(a.context, a.scope, clause="an aggregate function", allows=frozenset())
    arguments = [inner.analyze(argument) for argument in node.arguments]
    if node.is_distinct and len(arguments) > 1 and not node.name[-1].startswith("string_agg"):
        raise UnsupportedFeature(f"{name}(DISTINCT x) does not accept more than one argument")
    if node.is_star and node.name[-1] != "count":
        arguments = []
    untyped = _order_key_as_jsonb(a, arguments, node)
    chosen, arguments = _resolve_aggregate(a, name, untyped, node)
    a.context.require(chosen)
    _check_extreme(a, chosen)
    condition = None if node.filter is None else inner.analyze_as_boolean(node.filter)
    # An ORDER BY key that repeats an argument reuses its expression, so that a subquery in it is analyzed once.
    known = list(zip(node.arguments, arguments, strict=False))
    order_by = tuple(_analyze_sort_key(inner, item, known) for item in node.order_by)
    a.applies.extend(inner.applies)
    given = tuple(cast_to(a.context, e, t) for e, t in zip(arguments, chosen.argument_types, strict=True))
    if node.is_distinct and any(key.expression not in (*arguments, *given) for key in order_by):
        raise SQLParseError(f"ORDER BY in {name}(DISTINCT x) can only use the DISTINCT arguments")
    aggregate = Aggregate(
        chosen.function,
        given,
        chosen.result_type,
        is_distinct=node.is_distinct,
        filter=condition,
        order_by=order_by,
    )
    return note_key_number(a.context, chosen.function, untyped, aggregate)


def _order_key_as_jsonb(a: ExpressionAnalyzer, arguments: list[Expression], node: tree.Function) -> list[Expression]:
    """Convert the argument of ``min`` or ``max`` to ``jsonb`` if it is an undeclared key, so that it has an order."""
    if not is_extreme_of_key(a.context, node.name[-1], arguments):
        return arguments
    document = a.call("to_jsonb", [default_to_any_json(arguments[0])], node)
    a.context.ordered_keys[id(document)] = document
    return [document]


def _restore_key(a: ExpressionAnalyzer, call: Aggregate | Window, value: Expression) -> Expression:
    """Convert an aggregate's result back from ``jsonb`` if ``_order_key_as_jsonb`` has converted its argument."""
    return as_key_value(value) if call.arguments and id(call.arguments[0]) in a.context.ordered_keys else value


def _check_extreme(a: ExpressionAnalyzer, chosen: registry.Resolution) -> None:
    """Raise FunctionUnknown for ``min`` or ``max`` of an array whose elements have no order."""
    if chosen.function in ("min", "max") and not can_order(a.context, chosen.result_type):
        raise FunctionUnknown(f"Invalid arguments in: {chosen.function}: {chosen.result_type.name} has no order")


def _analyze_ordered_set(a: ExpressionAnalyzer, name: str, node: tree.Function) -> Aggregate:
    """Analyze ``f(fraction) WITHIN GROUP (ORDER BY value [DESC])`` as the aggregate ``f(value, fraction, is DESC)``.

    ``mode`` has no fraction, and may also be written ``mode(value)``.
    """
    plain, direct, order = node.name[-1], node.arguments, node.within_group
    if plain == "mode" and not order:
        direct, order = (), tuple(map(tree.SortItem, direct))
    if len(order) != 1 or len(direct) != (plain != "mode") or node.is_distinct or node.order_by:
        usage = "mode()" if plain == "mode" else f"{plain}(fraction)"
        raise SQLParseError(f"{plain} must be written as {usage} WITHIN GROUP (ORDER BY value)")
    if node.over is not None:
        raise UnsupportedFeature(f"OVER is not supported for ordered-set aggregate {plain}")
    arguments = (order[0].expression, *direct, tree.BooleanLiteral(order[0].is_descending))
    aggregate = _analyze_aggregate(a, name, msgspec.structs.replace(node, arguments=arguments))
    if not can_order(a.context, sorted_type := aggregate.arguments[0].type):
        shown = format_syntax_node(order[0].expression)
        raise UnsupportedFeature(f"Cannot ORDER BY '{shown}': invalid data type '{sorted_type.name}'.")
    return aggregate


def _misplaced_aggregate_error(a: ExpressionAnalyzer, name: str, node: tree.Function) -> Exception:
    """Return the error for an aggregate in a clause that does not allow one."""
    if a.clause == "an aggregate function":
        return NestedAggregate(f"Aggregate functions cannot be nested: {format_syntax_node(node)}")
    if a.clause in ("RETURNING", "VALUES", "SET", "DEFAULT", "CHECK", "a generated column"):
        return UnsupportedFeature(f"Function {name} is not a scalar function: it cannot be used in {a.clause}")
    return GroupingError(f"Aggregate functions are not allowed in {a.clause}")


def _resolve_aggregate(
    a: ExpressionAnalyzer, name: str, arguments: list[Expression], node: tree.Function
) -> tuple[registry.Resolution, list[Expression]]:
    """Return the aggregate's overload for the arguments, and the arguments, which are not yet cast to it.

    Only float literals and untyped subscripts may be retyped, as in :func:`resolve_overload`. Raise FunctionUnknown if
    no overload fits.
    """
    arguments = times_as_intervals(name, arguments)
    types = [argument.type for argument in arguments]
    try:
        chosen, arguments = resolve_overload(partial(registry.resolve_aggregate, name), arguments)
    except FunctionUnknown as error:
        shown = msgspec.structs.replace(node, is_distinct=False, is_star=False, order_by=(), filter=None)
        raise a.unknown_function(error, types, shown) from None
    if with_fractions := keep_key_fractions(a.context, chosen, arguments, is_aggregate=True):
        return _resolve_aggregate(a, name, with_fractions, node)
    return chosen, arguments


def _analyze_sort_key(
    a: ExpressionAnalyzer, item: tree.SortItem, known: Sequence[tuple[tree.Node, Expression]] = ()
) -> SortKey:
    """Analyze an ORDER BY item of an aggregate or a window.

    ``known`` pairs syntax nodes with expressions that are already analyzed; a matching one is reused.
    """
    nulls_first = item.is_descending if item.nulls_first is None else item.nulls_first
    found = next((expression for node, expression in known if is_same_syntax(node, item.expression)), None)
    key = a.analyze(item.expression) if found is None else found
    if key.type.kind == TypeKind.JSONB:
        a.context.require("The order of {}", "jsonb")
    return SortKey(key, item.is_descending, nulls_first)


# --- window functions ------------------------------------------------------------------------------------------------


def _analyze_window(a: ExpressionAnalyzer, name: str, node: tree.Function, over: tree.WindowDef) -> Window:
    """Analyze a call of a window or aggregate function with an OVER clause."""
    if "window" not in a.allows:
        raise InvalidWindow(f"Window functions are not allowed in {a.clause}")
    is_window, is_aggregate = registry.is_window(name), registry.is_aggregate(name)
    if node.name[-1] == "grouping":
        raise SQLParseError("GROUPING is not a window function")
    if not is_window and not is_aggregate:
        if not registry.is_scalar(name) and not registry.is_table_function(name):
            raise FunctionUnknown(f"Unknown function: {format_syntax_node(node)}")
        raise SQLParseError(f"OVER clause was specified, but {name} is neither a window nor an aggregate function.")
    if node.is_distinct:
        raise UnsupportedFeature(f"DISTINCT is not supported in window functions: {format_syntax_node(node)}")
    if node.ignores_nulls and node.name[-1] not in _ACCEPT_IGNORE_NULLS:
        raise SQLParseError(f"{name} cannot accept RESPECT or IGNORE NULLS flag.")
    if node.filter is not None and not is_aggregate:
        raise UnsupportedFeature("Only aggregate functions allow a FILTER clause")
    # The arguments may contain aggregates, because window functions are computed after grouping.
    inner = ExpressionAnalyzer(a.context, a.scope, clause="a window function", allows=a.allows - {"window", "set"})
    arguments = [inner.analyze(argument) for argument in node.arguments]
    untyped = _order_key_as_jsonb(a, arguments, node)
    chosen, arguments = _resolve_window(a, name, untyped, node)
    a.context.require(chosen)
    _check_extreme(a, chosen)
    full = _merge_base_window(a.windows, over)
    if node.order_by and chosen.function in ORDERED_AGGREGATES:
        full = _order_window_by_call(a, node, full)
    order_by = tuple(_analyze_sort_key(inner, item) for item in full.order_by)
    for key, item in zip(order_by, full.order_by, strict=True):
        _check_window_key(a, key.expression, item.expression, "ORDER BY")
    partition_by = tuple(default_to_any_json(inner.analyze(expression)) for expression in full.partition_by)
    for expression, written in zip(partition_by, full.partition_by, strict=True):
        _check_window_key(a, expression, written, "PARTITION BY")
    condition = None if node.filter is None else inner.analyze_as_boolean(node.filter)
    reads_frame = is_aggregate or chosen.function.endswith("_value")
    frame, order_by = analyze_frame(inner, full.frame, order_by, is_read=reads_frame)
    if frame is not None and full.exclusion and reads_frame:
        frame = msgspec.structs.replace(frame, exclusion=full.exclusion)
    a.applies.extend(inner.applies)
    a.has_aggregate = a.has_aggregate or inner.has_aggregate
    a.has_window = True
    window = Window(
        chosen.function,
        tuple(cast_to(a.context, e, t) for e, t in zip(arguments, chosen.argument_types, strict=True)),
        chosen.result_type,
        partition_by=partition_by,
        order_by=order_by,
        frame=frame,
        filter=condition,
        ignores_nulls=node.ignores_nulls,
    )
    return note_key_number(a.context, chosen.function, untyped, window)


def _order_window_by_call(a: ExpressionAnalyzer, node: tree.Function, window: tree.WindowDef) -> tree.WindowDef:
    """Move the ORDER BY of a call such as ``array_agg(x ORDER BY y)`` into a window whose frame is its partition.

    Another order would change the rows of any other frame, so the user gets a warning instead.
    """
    whole = (tree.FrameBoundNode("unbounded_preceding"), tree.FrameBoundNode("unbounded_following"))
    is_whole = not window.order_by if window.frame is None else window.frame[1:] == whole and not window.exclusion
    # An earlier view is not bound to the columns of this ORDER BY, so it could not resolve them.
    if is_whole and a.context.follows_revised_rule(kept_from=Stored.VIEW, revision=2):
        return msgspec.structs.replace(window, order_by=(*node.order_by, *window.order_by), frame=("rows", *whole))
    if not is_same_syntax(node.order_by, window.order_by[: len(node.order_by)]):
        a.context.notices.append(f"The ORDER BY within {node.name[-1]} is ignored: values have the order of the window")
    return window


def _resolve_window(
    a: ExpressionAnalyzer, name: str, arguments: list[Expression], node: tree.Function
) -> tuple[registry.Resolution, list[Expression]]:
    """Return the window function's overload for the arguments, and the arguments, which are not yet cast to it.

    Only float literals and untyped subscripts may be retyped, as in :func:`resolve_overload`. Raise FunctionUnknown if
    no overload fits.
    """
    arguments = times_as_intervals(name, arguments)
    types = [argument.type for argument in arguments]
    try:
        chosen, arguments = resolve_overload(partial(registry.resolve_window, name), arguments)
    except FunctionUnknown as error:
        raise a.unknown_function(error, types, node) from None
    doubles = numerics_to_doubles(a.context, arguments, chosen.argument_types) if a.context.is_postgres else None
    if retyped := doubles or a.read_all_digits(arguments, chosen.argument_types):
        return _resolve_window(a, name, retyped, node)
    if with_fractions := keep_key_fractions(a.context, chosen, arguments, is_aggregate=True):
        return _resolve_window(a, name, with_fractions, node)
    if fitted := cast_shared_arguments(a.context, chosen, arguments):
        return registry.resolve_window(name, [argument.type for argument in fitted]), fitted
    return chosen, arguments


def _check_window_key(a: ExpressionAnalyzer, expression: Expression, written: tree.Node, clause: str) -> None:
    """Raise UnsupportedFeature if a window cannot be ordered or partitioned by the expression's type."""
    if (
        expression.type.kind in (TypeKind.ARRAY, TypeKind.OBJECT, TypeKind.GEO_SHAPE, TypeKind.GEO_POINT)
        and expression.type != ANY_JSON
        and not can_order(a.context, expression.type)
    ):
        raise UnsupportedFeature(
            f"Cannot {clause} '{format_syntax_node(written)}': invalid return type '{expression.type.name}'."
        )


def _merge_base_window(windows: dict[str, tree.WindowDef], over: tree.WindowDef) -> tree.WindowDef:
    """Return the window definition merged with the named window that it is based on."""
    if over.base is None:
        return over
    base = windows.get(over.base)
    if base is None:
        raise SQLParseError(f"Window {over.base} does not exist")
    full = _merge_base_window({name: w for name, w in windows.items() if name != over.base}, base)
    if over.partition_by:
        raise SQLParseError(f"Cannot override PARTITION BY clause of window {over.base}")
    if over.order_by and full.order_by:
        raise SQLParseError(f"Cannot override ORDER BY clause of window {over.base}")
    return tree.WindowDef(
        partition_by=full.partition_by,
        order_by=over.order_by or full.order_by,
        frame=over.frame if over.frame is not None else full.frame,
        exclusion=over.exclusion if over.frame is not None else full.exclusion,
    )


# --- set-returning functions -----------------------------------------------------------------------------------------


def analyze_table_arguments(a: ExpressionAnalyzer, name: str, node: tree.Function) -> list[Expression]:
    """Analyze the arguments of a table function, and adapt them to the session's time zone and compatibility."""
    written = order_json_options(node).arguments
    arguments = adapt_table_call(a.context, name, [a.analyze(argument) for argument in written])
    if name.removeprefix("pg_catalog.") == "unnest":
        arrays = [read_key_as_array(a.context, argument) for argument in arguments]
        if arrays != arguments:
            a.context.require_in_definition("unnest of a key without a type")
        arguments = arrays
    if name.removeprefix("pg_catalog.") == "generate_series":
        return adapt_series_arguments(a.context, arguments, lambda function, given: a.call(function, given, node))
    arguments = adapt_own_pattern(a.context, name, arguments)
    return adapt_table_arguments(a.context, name, arguments) if a.context.is_postgres else arguments


def _analyze_set_returning(a: ExpressionAnalyzer, name: str, node: tree.Function) -> Expression:
    """Analyze a set-returning function in the select list, and return the ProjectSet column that holds its result."""
    if "set" not in a.allows:
        raise SQLParseError(f"Table functions are not allowed in {a.clause}")
    if node.name[-1] in TO_RECORD and a.clause != "a function in FROM":
        raise SQLParseError(f"{name} can stand only in FROM, with the names and types of its columns")
    arguments = analyze_table_arguments(a, name, node)
    types = [argument.type for argument in arguments]
    try:
        chosen = registry.resolve(name, types)
    except FunctionUnknown as error:
        raise a.unknown_function(error, types, node) from None
    result = chosen.result_type
    if result.kind == TypeKind.RECORD:
        columns = registry.resolve_table_function(name, types).columns
        result = DataType(TypeKind.RECORD, fields=tuple(Field(column, kind) for column, kind in columns))
    cast = tuple(cast_to(a.context, e, t) for e, t in zip(arguments, chosen.argument_types, strict=True))
    cast = add_custom_analyzers(a.context, chosen.function, cast)
    column_id = a.context.next_id()
    label = output_name(node)
    a.sets.append(Item(column_id, label, Call(chosen.function, cast, result)))
    return Column(column_id, label, result)
