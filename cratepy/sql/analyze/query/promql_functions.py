"""Analyzes ``promql``, ``promql_arrays`` and ``promql_series`` in FROM into an evaluation of PromQL over scans.

Each selector reads the sources that can have its series. A source is analyzed like a query of the user, so the user's
privileges apply. Its filter has the selector's equalities, and the times that the selector needs as expressions of the
function's arguments. One plan therefore serves every range of time, and all label values that are arguments.

For ``promql('rate(requests{job="api"}[5m])', $1, $2, 60)``, a table of samples is scanned for that metric and job, from
five minutes before ``$1`` up to ``$2``. Start at ``analyze_promql``. If several schemas have a metric, one table may
*yield* to another, as ``sql.promql.precedence`` explains.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from cratepy import limits
from cratepy.errors import SQLParseError, StatementTooComplex, UnsupportedFeature
from cratepy.functions.promql.durations import DURATION_FUNCTION
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.plan import promql
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, InList, Literal
from cratepy.model.plan.relations import (
    ARRAYS,
    LABEL_SETS,
    OTLP_POINTS,
    POINTS,
    Aggregation,
    Filter,
    Item,
    Limit,
    OutputColumn,
    Project,
    Relation,
    SeriesEvaluation,
    SeriesInput,
    SeriesPrecedence,
    output_columns,
)
from cratepy.model.plan.walk import conjunction
from cratepy.model.settings.cluster_settings import REPLICA_LABEL
from cratepy.plan_analysis.volatility import is_constant
from cratepy.resources.caches import Cache, CacheName
from cratepy.resources.work_budget import count_text, expect_work
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer, compare
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import tree
from cratepy.sql.parse.parser import parse
from cratepy.support.records import dataclass
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    INTERVAL,
    TEXT,
    TIMESTAMPTZ,
    DataType,
    Field,
    array_of,
    object_of,
)

if TYPE_CHECKING:
    from cratepy.sql.promql.precedence import MetricQuery
    from cratepy.sql.promql.sample_source import SampleSource
    from cratepy.sql.promql.sources import Precedence

#: The scans of one query: one for each selector and each table that may have its series.
PROMQL_SCANS_MAX: Final = 512
#: The declared keys tell this type from that of other objects. A table that is made from it can take any label.
_LABELS: Final = ("labels", object_of((Field("instance", TEXT), Field("job", TEXT))))
#: For each function: what it returns, its columns, and the numbers of arguments that it takes before its options.
PROMQL_FUNCTIONS: Final = {
    "promql": (POINTS, (("metric", TEXT), _LABELS, ("time", TIMESTAMPTZ), ("value", DOUBLE)), (1, 2, 4)),
    "promql_arrays": (
        ARRAYS,
        (
            _LABELS,
            ("times", array_of(BIGINT)),
            ("values", array_of(DOUBLE)),
            ("histogram_times", array_of(BIGINT)),
            ("histograms", array_of(TEXT)),
        ),
        (1, 2, 4),
    ),
    "promql_series": (LABEL_SETS, (_LABELS,), (3,)),
}
LOOKBACK_MS: Final = 300_000
#: About the nanoseconds that analyzing and planning the scan of a selector announce.
_SCAN_NS: Final = 2_500_000
#: The syntax trees of the SQL that reads each source. All panels of a dashboard have the same few texts.
_PARSED_SOURCES: Final = Cache[str, tree.Query](CacheName.PROMQL_QUERIES, limits.PROMQL_PARSED_CHARS_MAX)
#: The internal option with the `RuleScope` of a rule.
RULE_OPTION: Final = "_rule"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Arguments:
    """The arguments of a call. The times and durations are milliseconds."""

    text: str
    start: Expression
    end: Expression
    step: Expression | None
    lookback: Expression
    schemas: tuple[str, ...]
    rule_scope: str
    label_values: tuple[Expression, ...]
    listed_label: str | None
    lists_names: bool


class _WantedScan(NamedTuple):
    """A table that one selector has to read, between two times."""

    source: SampleSource
    precedence: Precedence | None
    selector: promql.Selector
    bounds: tuple[Expression, Expression]
    is_exclusive: bool
    is_yielding: bool


def analyze_promql(context: Context, call: tree.Function) -> SeriesEvaluation:
    """Return the operator for a call of one of the PROMQL_FUNCTIONS."""
    from cratepy.sql.promql.parser import parse_query, parse_selector
    from cratepy.sql.promql.precedence import list_names
    from cratepy.sql.promql.rule_scopes import choose_schemas, match_without_external_labels, read_scope
    from cratepy.sql.promql.sources import find_sources

    context.require("PromQL")
    context.text_objects.add(_LABELS[1])
    output, columns, _ = PROMQL_FUNCTIONS[call.name[-1]]
    arguments = _analyze_arguments(context, call)
    expression = (parse_selector if output == LABEL_SETS else parse_query)(arguments.text, len(arguments.label_values))
    context.require(expression)
    kind = promql.type_of(expression)
    if kind == promql.STRING or (kind == promql.MATRIX and arguments.step is not None):
        shown, query = "range vector" if kind == promql.MATRIX else kind, "range query" if arguments.step else "rows"
        raise SQLParseError(f'invalid expression type "{shown}" for {query}, must be Scalar or instant Vector')
    is_listing = output == LABEL_SETS
    if not is_listing and (replica_labels := context.catalog.state.setting(REPLICA_LABEL)):
        expression = promql.with_replica_labels(expression, [name.strip() for name in str(replica_labels).split(",")])
    if not is_listing and context.target.has_otlp_streams:
        expression = promql.with_stream_uses(expression)
    scope = read_scope(arguments.rule_scope)
    if scope.external_labels:
        expression = match_without_external_labels(expression, scope)
    scans: list[tuple[Relation, SeriesInput]] = []
    precedences: list[SeriesPrecedence] = []
    with _as_generated_sql(context):
        a = ExpressionAnalyzer(context, Scope(), clause="a function in FROM")
        lists = _MetricLists(a, call)
        wanted: list[_WantedScan] = []
        for selector, around in promql.list_selectors(expression):
            _check_parameters(selector, arguments)
            bounds = _bound_times(a, call, arguments, selector, around, is_listing=is_listing)
            # A further metric would change what is computed from a selector that does not list its metrics.
            is_exclusive = selector is not expression and list_names(selector.matchers) is None
            found = find_sources(
                context.catalog,
                choose_schemas(selector, arguments.schemas, scope),
                selector.matchers,
                partial(_describe, context),
                is_exclusive=is_exclusive,
                rule_schema=scope.schema,
            )
            context.notices += map(WarningText, found.warnings)
            wanted += [
                _WantedScan(source, precedence, selector, bounds, is_exclusive, source.table in found.yielding)
                for source, precedence in found.sources
            ]
        if not context.target.has_otlp_streams:
            context.notices += _warn_of_otlp_rates(expression, wanted)
        if any(scan.precedence for scan in wanted) and not context.target.has_schema_precedence:
            # Older nodes know no precedence, so the tables are merged and any series may be in several.
            wanted = [
                scan._replace(source=replace(scan.source, has_unique_keys=False), precedence=None) for scan in wanted
            ]
        # A compilation that will outgrow the event loop leaves it now, and not when most of it has to be repeated.
        expect_work(_SCAN_NS * len(wanted))
        # The tables that yield to others come last, so they are the ones to be left out if there are too many.
        wanted.sort(key=lambda scan: scan.is_yielding)
        for source, precedence, selector, bounds, is_exclusive, is_yielding in wanted:
            # A list has one selector, so the number of tables bounds its scans.
            if not is_listing and len(scans) >= PROMQL_SCANS_MAX:
                too_many = f"A PromQL query may scan {PROMQL_SCANS_MAX} tables"
                if not is_yielding:
                    raise StatementTooComplex(too_many)
                context.notices.append(WarningText(f"{too_many}, so some of '{source.table.schema}' were left out"))
                continue
            if precedence is not None:
                precedences.append(
                    SeriesPrecedence(
                        input=len(scans),
                        selector=selector.number,
                        schema=source.table.schema,
                        offered=lists.add(precedence.offered, bounds, looks_back=False),
                        preferred=tuple(
                            lists.add(metrics, bounds, looks_back=True) for metrics in precedence.preferred
                        ),
                        is_exclusive=is_exclusive,
                    )
                )
            scans.append(_analyze_source(a, call, source, selector, bounds, arguments, is_listing=is_listing))
    return SeriesEvaluation(
        children=(*(child for child, _ in scans), *lists.queries),
        inputs=tuple(given for _, given in scans),
        precedences=tuple(precedences),
        metric_lists=tuple(lists.expressions),
        expression=expression,
        text=" ".join(arguments.text.split()),
        start=arguments.start,
        end=arguments.end,
        step=arguments.step,
        lookback=arguments.lookback,
        label_values=arguments.label_values,
        listed_label=arguments.listed_label,
        lists_names=arguments.lists_names,
        output=output,
        columns=tuple(OutputColumn(context.next_id(), name, kind) for name, kind in columns),
    )


# --- arguments -------------------------------------------------------------------------------------------------------


def _analyze_arguments(context: Context, call: tree.Function) -> _Arguments:
    name = call.name[-1]
    known = ("schema", "lookback", "label_values", *(("values_of", "names_only") if name == "promql_series" else ()))
    options: dict[str, tree.Node] = {}
    written: list[tree.Node] = []
    for argument in call.arguments:
        match argument:
            case tree.Binary("=>", tree.Name((option,)), value):
                if option not in (*known, RULE_OPTION) or option in options:
                    listed = f"{', '.join(known[:-1])} and {known[-1]}"
                    raise SQLParseError(f"The options of {name} are {listed}, each at most once: {option}")
                options[option] = value
            case _:
                written.append(argument)
    if len(written) not in PROMQL_FUNCTIONS[name][2]:
        forms = "(selector, start, end)" if name == "promql_series" else "(query, start, end, step) or (query [, time])"
        raise SQLParseError(f"The arguments of {name} are {forms}")
    a = ExpressionAnalyzer(context, Scope(), clause=f"the arguments of {name}")
    times = [Cast(cast_to(context, _analyze_constant(a, node), TIMESTAMPTZ), BIGINT) for node in written[1:3]]
    times = times or [Cast(cast_to(context, a.call("now", [], call), TIMESTAMPTZ), BIGINT)]
    lookback, rule_scope = options.get("lookback"), options.get(RULE_OPTION)
    listed_label, lists_names = _evaluate_listed(context, options)
    return _Arguments(
        listed_label=listed_label,
        lists_names=lists_names,
        text=_evaluate_query(context, name, written[0]),
        start=times[0],
        end=times[-1],
        step=_analyze_duration(a, written[3]) if len(written) > 3 else None,
        lookback=Literal(LOOKBACK_MS, BIGINT) if lookback is None else _analyze_duration(a, lookback),
        schemas=_evaluate_schemas(context, options["schema"]) if "schema" in options else (),
        rule_scope="" if rule_scope is None else str(evaluate_constant(context, rule_scope)),
        label_values=_analyze_label_values(a, options["label_values"]) if "label_values" in options else (),
    )


def _evaluate_listed(context: Context, options: dict[str, tree.Node]) -> tuple[str | None, bool]:
    """Return the label whose values are listed, and whether only the names of labels are."""
    if "values_of" not in options and "names_only" not in options:
        return None, False
    context.require("The option values_of or names_only")
    label = evaluate_constant(context, options["values_of"]) if "values_of" in options else None
    lists_names = evaluate_constant(context, options["names_only"]) if "names_only" in options else False
    if not isinstance(lists_names, bool) or ("values_of" in options and (lists_names or not isinstance(label, str))):
        raise SQLParseError("promql_series takes either values_of with the name of a label, or names_only => true")
    return label, lists_names


def _analyze_label_values(a: ExpressionAnalyzer, node: tree.Node) -> tuple[Expression, ...]:
    a.context.require("The option label_values")
    if not isinstance(node, tree.ArrayNode):
        raise SQLParseError("The option label_values is a list of strings or parameters, such as [?, 'node']")
    return tuple(cast_to(a.context, _analyze_constant(a, item), TEXT) for item in node.items)


def _check_parameters(selector: promql.Selector, arguments: _Arguments) -> None:
    for matcher in selector.matchers:
        if matcher.parameter is not None and matcher.name == promql.NAME_LABEL and not arguments.schemas:
            # Which schema has precedence depends on the name.
            raise SQLParseError("A PromQL query with a metric's name in label_values needs the option schema")


def _evaluate_query(context: Context, name: str, node: tree.Node) -> str:
    """Return the text of the query, which decides what is scanned."""
    text = None if isinstance(node, tree.ParameterNode) else evaluate_constant(context, node)
    if not isinstance(text, str):
        raise SQLParseError(f"The first argument of {name} is a PromQL query as a string, and no parameter")
    return text


def _evaluate_schemas(context: Context, node: tree.Node) -> tuple[str, ...]:
    given = evaluate_constant(context, node)
    schemas = given if isinstance(given, list) else [given]
    if not all(isinstance(schema, str) for schema in schemas):
        raise SQLParseError("The option schema is the name of a schema, or an array of names")
    return tuple(dict.fromkeys(schemas))


def _analyze_constant(a: ExpressionAnalyzer, node: tree.Node) -> Expression:
    """Analyze an argument that has one value in the statement."""
    expression = a.analyze(node)
    if a.applies or not is_constant(expression):
        raise UnsupportedFeature("The arguments of a PromQL query cannot have a subquery or a volatile function")
    return expression


def _analyze_duration(a: ExpressionAnalyzer, node: tree.Node) -> Expression:
    """Return the milliseconds of an interval, or of a number of seconds."""
    given = _analyze_constant(a, node)
    if not given.type.is_numeric:
        length = Cast(given, INTERVAL) if given.type == TEXT else cast_to(a.context, given, INTERVAL)
        given = a.call("extract_epoch", [length], node)
    return Cast(a.call("round", [a.call("op_*", [Cast(given, DOUBLE), Literal(1000.0, DOUBLE)], node)], node), BIGINT)


# --- sources ---------------------------------------------------------------------------------------------------------


@contextmanager
def _as_generated_sql(context: Context) -> Iterator[None]:
    """Analyze SQL that is not in the statement's text, so that it is neither bound by a view nor noted as written."""
    catalog = context.catalog
    before = catalog.binding, context.name_trace, context.named_relations
    catalog.binding, context.name_trace, context.named_relations = None, None, []
    try:
        with context.in_utc(), context.with_compatibility(is_postgres=False):
            yield
    finally:
        catalog.binding, context.name_trace, context.named_relations = before


def _describe(context: Context, relation: str) -> dict[str, DataType]:
    """Return the types of the columns of an item of FROM."""
    return {item.name: item.expression.type for item in _analyze_select(context, f"SELECT * FROM {relation}").items}


def _analyze_select(context: Context, text: str) -> Project:
    from cratepy.sql.analyze.query.queries import analyze_query  # avoids an import cycle

    query = _PARSED_SOURCES.get(text)
    if query is None:
        (parsed,) = parse(text)
        assert isinstance(parsed.tree, tree.Query)
        query = _PARSED_SOURCES.put(text, parsed.tree, size=len(text))
    else:
        count_text(len(text))  # A statement's allowance of steps must not depend on what is cached.
    project = analyze_query(context, query, parent=None, with_names={}).relation
    assert isinstance(project, Project)
    return project


def _bound_times(
    a: ExpressionAnalyzer,
    call: tree.Function,
    arguments: _Arguments,
    selector: promql.Selector,
    around: Sequence[promql.Subquery],
    *,
    is_listing: bool,
) -> tuple[Expression, Expression]:
    """Return the first time that a selector needs, and the first one after that range."""
    first, last, before, after = arguments.start, arguments.end, 0, 0
    nodes: tuple[promql.Selector | promql.Subquery, ...] = (*around, selector)

    def compute(formula: str, *, is_length: bool) -> Expression:
        step = Literal(0, BIGINT) if arguments.step is None else arguments.step
        length = a.call("op_-", [arguments.end, arguments.start], call)
        return Call(DURATION_FUNCTION, (Literal(formula, TEXT), step, length, Literal(is_length, BOOLEAN)), BIGINT)

    for node in nodes:
        if node.at is not None:
            named = {promql.AT_START: arguments.start, promql.AT_END: arguments.end}
            first = last = named[node.at] if isinstance(node.at, str) else Literal(node.at, BIGINT)
            before = after = 0
        if node.offset_formula:
            offset = compute(node.offset_formula, is_length=False)
            first, last = a.call("op_-", [first, offset], call), a.call("op_-", [last, offset], call)
        else:
            before, after = before + node.offset_ms, after + node.offset_ms
        if node.range_formula:
            first = a.call("op_-", [first, compute(node.range_formula, is_length=True)], call)
        else:
            before += node.range_ms or 0
    if selector.looks_back and not is_listing:
        first = a.call("op_-", [first, arguments.lookback], call)
    if selector.modifier == promql.SMOOTHED:
        last = a.call("op_+", [last, arguments.lookback], call)
    return _shift_time(a, call, first, before), _shift_time(a, call, last, after - 1)


def _warn_of_otlp_rates(expression: promql.Node, scans: list[_WantedScan]) -> list[WarningText]:
    """Return a warning for each table of OTLP whose senders and deltas the query needs, which older nodes ignore."""
    selectors = promql.list_selectors(promql.with_stream_uses(expression))
    affected = {selector.number for selector, _ in selectors if selector.stream_use not in ("", promql.AS_VALUES)}
    tables = {
        scan.source.table for scan in scans if scan.source.layout == OTLP_POINTS and scan.selector.number in affected
    }
    return [
        WarningText(
            f"Until all nodes are upgraded, rates and sums of the metrics in {table} may be wrong for deltas, "
            "and for several senders with the same labels"
        )
        for table in sorted(tables)
    ]


def _shift_time(a: ExpressionAnalyzer, call: tree.Function, time_ms: Expression, back_ms: int) -> Expression:
    """Return the timestamp so long before a time, within the times that a table can hold."""
    moved = a.call("op_-", [time_ms, Literal(back_ms, BIGINT)], call) if back_ms else time_ms
    late_enough = Call("greatest", (moved, Literal(promql.TIME_MS_MIN, BIGINT)), BIGINT)
    return Cast(Call("least", (late_enough, Literal(promql.TIME_MS_MAX, BIGINT)), BIGINT), TIMESTAMPTZ)


def _analyze_source(
    a: ExpressionAnalyzer,
    call: tree.Function,
    source: SampleSource,
    selector: promql.Selector,
    bounds: tuple[Expression, Expression],
    arguments: _Arguments,
    *,
    is_listing: bool,
) -> tuple[Relation, SeriesInput]:
    """Return the rows of a source that a selector may need, and how they are read as samples."""
    from cratepy.sql.promql.sample_source import HISTOGRAM_FIELDS

    context = a.context
    listed = [
        (source.label_columns[matcher.name], texts)
        # Statistics rule out the blocks of other metrics, so the name is the least useful condition within a block.
        for matcher in sorted(selector.matchers, key=lambda matcher: matcher.name == promql.NAME_LABEL)
        if matcher.name in source.label_columns
        if (texts := _list_required_values(matcher, arguments))
    ]
    fields = {name: f'"{name}"' for name in HISTOGRAM_FIELDS} if source.is_histogram else {"value": str(source.value)}
    fields = dict(source.fields) or fields
    if selector.stream_use == promql.AS_RATES:
        fields.update(source.rate_fields)
    is_stale = [] if source.is_stale is None or is_listing else [source.is_stale]
    outputs = [source.time, source.name, source.labels, *source.keys, *fields.values(), *is_stale]
    outputs += [column for column, _ in listed]
    project = _analyze_select(context, f"SELECT {', '.join(outputs)} FROM {source.relation} WHERE {source.condition}")
    # The calls of next() below take the expressions in the order of "outputs".
    analyzed = (item.expression for item in project.items)
    time, name, labels = next(analyzed), next(analyzed), next(analyzed)
    time = time if time.type.is_timestamp else cast_to(context, time, TIMESTAMPTZ)
    keys = tuple(next(analyzed) for _ in source.keys)
    values = tuple(Item(context.next_id(), field, next(analyzed)) for field in fields)
    if source.value is not None and values[0].expression.type not in (DOUBLE, BIGINT):
        values = (Item(values[0].id, "value", Cast(values[0].expression, DOUBLE)),)
    given = SeriesInput(
        selector=selector.number,
        time=time,
        fields=() if is_listing and not source.layout else values,
        is_stale=cast_to(context, next(analyzed), BOOLEAN) if is_stale else None,
        keys=keys,
        name=cast_to(context, name, TEXT),
        labels=labels,
        has_unique_keys=source.has_unique_keys,
        layout=source.layout,
        promoted=source.promoted,
    )
    conditions = [_is_among(a, call, next(analyzed), texts) for _, texts in listed]
    conditions += [compare(a, ">=", time, bounds[0], call), compare(a, "<", time, bounds[1], call)]
    return Filter(project.child, conjunction(conditions)), given


class _MetricLists:
    """Collects the lists of metrics that one evaluation compares between schemas, each of them once."""

    def __init__(self, a: ExpressionAnalyzer, call: tree.Function) -> None:
        self._a, self._call = a, call
        self._keys: list[object] = []
        self.expressions: list[Expression] = []
        self.queries: list[Relation] = []

    def add(
        self, metrics: MetricQuery | tuple[str, ...], bounds: tuple[Expression, Expression], *, looks_back: bool
    ) -> int:
        """Return the index of the list for some names, or for the rows within the bounds and perhaps before them."""
        if (key := metrics if isinstance(metrics, tuple) else (metrics, bounds, looks_back)) not in self._keys:
            self._keys.append(key)
            if isinstance(metrics, tuple):
                self.expressions.append(Literal([[name] for name in metrics], array_of(array_of(TEXT))))
            else:
                self.expressions.append(self._add_query(metrics, bounds, metrics.memory_ms if looks_back else 0))
        return self._keys.index(key)

    def _add_query(self, query: MetricQuery, bounds: tuple[Expression, Expression], back_ms: int) -> Column:
        a, call, context = self._a, self._call, self._a.context
        rows = _analyze_select(
            context, f'SELECT "time", {", ".join(query.outputs)} FROM {query.relation} WHERE {query.condition}'
        )
        time, *outputs = rows.items
        at = time.expression if time.expression.type.is_timestamp else cast_to(context, time.expression, TIMESTAMPTZ)
        first = _shift_time(a, call, Cast(bounds[0], BIGINT), back_ms) if back_ms else bounds[0]
        within = conjunction([compare(a, ">=", at, first, call), compare(a, "<", at, bounds[1], call)])
        found: Relation = Project(Filter(rows.child, within), tuple(outputs))
        if query.rows_max > 1:
            keys = (Item(context.next_id(), output.name, Column(output.id, output.name, TEXT)) for output in outputs)
            found = Aggregation(found, tuple(keys), ())
        columns = tuple(Column(column.id, column.name, TEXT) for column in output_columns(found))
        item = Item(context.next_id(), "metric", Call("_array", columns, array_of(TEXT)))
        self.queries.append(Project(Limit(found, Literal(query.rows_max, BIGINT)), (item,)))
        return Column(item.id, item.name, item.expression.type)


def _list_required_values(matcher: promql.LabelMatcher, arguments: _Arguments) -> tuple[Expression, ...]:
    """Return the values of which a label must have one, or none if the matcher accepts others or a missing label."""
    from cratepy.functions.promql.matchers import list_accepted

    if matcher.parameter is not None:
        return (arguments.label_values[matcher.parameter],) if matcher.operator == "=" else ()
    texts = list_accepted(matcher)
    return () if texts is None or "" in texts else tuple(Literal(text, TEXT) for text in texts)


def _is_among(
    a: ExpressionAnalyzer, call: tree.Function, label: Expression, values: tuple[Expression, ...]
) -> Expression:
    label = cast_to(a.context, label, TEXT)
    return compare(a, "=", label, values[0], call) if len(values) == 1 else InList(label, values)
