"""Binds each selector of a plan to its table once, so that an execution only fills in its parameters.

The planner gives a selector a scan, whose filter repeats the times and the listed values. Binding sorts it::

    time >= $1 - 5 minutes AND time < $2      the period
    metric = $4 AND labels['job'] = 'api'     dropped, because the matchers say the same
    labels['team'] LIKE 'a%'                  the filter of a view, which storage tests too
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from cratepy import limits
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.promql import otlp_selection
from cratepy.execution.promql.input_rows import InputRows, as_column, list_row_expressions
from cratepy.execution.promql.list_keys import describe_field_list, describe_otlp_list
from cratepy.execution.scan.block_rows import check_columns
from cratepy.execution.scan.indexes.interface import ScanRequest
from cratepy.execution.scan.indexes.series_conditions import list_row_filters
from cratepy.execution.scan.listed_copies import choose_listed_copies
from cratepy.execution.scan.programs import ScanProgram, leaves
from cratepy.functions.evaluate import NO_COLUMNS, prepare_expression
from cratepy.functions.promql.labels import EMPTY, FEW_SERIES
from cratepy.functions.promql.matchers import list_accepted, match_values
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.plan.expressions import Column, Expression, Literal
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher, list_selectors
from cratepy.model.plan.relations import (
    LABEL_SETS,
    METRIC_FIELDS,
    OTLP_POINTS,
    Relation,
    Scan,
    SeriesEvaluation,
    SeriesInput,
)
from cratepy.model.plan.walk import column_ids, operators
from cratepy.model.settings.access_paths import AccessPath, may_try, note_path
from cratepy.plan_analysis.bounds import evaluate_values
from cratepy.plan_analysis.restrictions import Term, restrictions_of
from cratepy.resources.caches import Cache, CacheName
from cratepy.resources.work_budget import spend_work
from cratepy.storage.series.reader import SeriesReader
from cratepy.storage.series.selectors import (
    FindOptions,
    Options,
    SeriesColumns,
    SeriesSelector,
    UndecidedCondition,
    ValueTest,
)
from cratepy.types.data_types import TEXT, TypeKind

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: The plain characters at the start of a pattern, without one that may be optional or repeated.
_PREFIX: Final = re.compile(r"(?:[^\\.+*?()|\[\]{}^$](?![*?{(\\]))*")
_LAST_CHARACTER: Final = "\U0010ffff"
#: The rough time in nanoseconds for testing a value.
_VALUE_NS: Final = 150
#: The tests of recent matchers, each of which counts as so many characters beyond those of its value.
_TESTS: Final = Cache[Hashable, ValueTest](CacheName.PROMQL_QUERIES, limits.PROMQL_PARSED_CHARS_MAX)
_TEST_CHARS: Final = 300


def bind_selectors(fragment: Relation) -> dict[int, BoundSelector | None]:
    """Return the selector of each scan of samples by the scan's identity, or None where SQL has to compute its rows."""
    bound: dict[int, BoundSelector | None] = {}
    for operator in operators(fragment):
        if isinstance(operator, SeriesEvaluation):
            for number, (child, given) in enumerate(zip(operator.children, operator.inputs, strict=False)):
                reads_columns = all(isinstance(expression, Column) for expression in list_row_expressions(given))
                if isinstance(child, Scan) and reads_columns and not child.matches and child.limit is None:
                    bound[id(child)] = BoundSelector(operator, number, child)
                else:
                    for leaf in leaves(child):
                        bound.setdefault(id(leaf), None)
    return bound


class BoundSelector:
    """A selector in terms of the stored columns of one table. Any thread may use it."""

    def __init__(self, operator: SeriesEvaluation, number: int, scan: Scan) -> None:
        """Bind the operator's input with this number, whose child is the scan."""
        self._operator = operator
        self._given = given = operator.inputs[number]
        self._yields_metrics = any(precedence.input == number for precedence in operator.precedences)
        self._program = ScanProgram(scan, scan)
        self._unfiltered = replace(scan, filter=None)
        self._columns = _describe_columns(given, scan)
        self._field_sources = {item.name: _find_source(self._columns.sources, item.expression) for item in given.fields}
        selector = next(found for found, _ in list_selectors(operator.expression) if found.number == given.selector)
        # The name comes first, because it has a column of its own and leaves few rows.
        self._matchers = sorted(selector.matchers, key=lambda matcher: matcher.name != NAME_LABEL)
        self._label_values = {
            matcher.parameter: prepare_expression(operator.label_values[matcher.parameter])
            for matcher in self._matchers
            if matcher.parameter is not None
        }
        self._period_terms: list[Term] = []
        #: The indexes of the conditions that neither the period nor the matchers stand for.
        self._filter_indexes: list[int] = []
        for index, part in enumerate(restrictions_of(scan).parts):
            if isinstance(part, Term) and self._bounds_period(part):
                self._period_terms.append(part)
            elif not (isinstance(part, Term) and self._repeats_matcher(part)):
                self._filter_indexes.append(index)

    def _bounds_period(self, term: Term) -> bool:
        column = term.plain_column
        return column is not None and column.id == self._columns.time.id and term.operator in ("op_>=", "op_<")

    def _repeats_matcher(self, term: Term) -> bool:
        """Return True if a condition holds for all matching series, as ``labels['job'] = 'api'`` for ``job="api"``."""
        column = term.plain_column
        if column is None or column.type != TEXT or not term.is_equality or term.is_array:
            return False
        columns = self._columns
        for matcher in self._matchers:
            source = columns.name_source
            if matcher.name != NAME_LABEL:
                source = columns.labels_source and subcolumn_path(columns.labels_source, matcher.name)
            if source != columns.sources[column.id]:
                continue
            if matcher.parameter is None:
                accepted = list_accepted(matcher)
                listed = {value.value for value in term.values if isinstance(value, Literal)}
                if accepted and "" not in accepted and listed.issuperset(accepted):
                    return True
            elif matcher.operator == "=" and self._operator.label_values[matcher.parameter] in term.values:
                return True
        return False

    def read(
        self, shards: Sequence[Shard], context: StatementContext, check: Callable[[], None]
    ) -> FragmentInput | None:
        """Return the unread series of one execution, or None if SQL has to test some of the scan's conditions."""
        if not may_try(AccessPath.SERIES_DIRECTORIES, context):
            return None
        matchers = [self._fill_in(matcher, context) for matcher in self._matchers]
        selector = self._make_selector(matchers, context)
        if selector is None:
            return None
        if self._operator.output == LABEL_SETS:
            shards = choose_listed_copies(self._operator, self._given, selector, shards)
        reader = SeriesReader(selector, shards, check)
        try:
            if self._operator.output == LABEL_SETS:
                rows = self._list(reader, matchers)
            else:
                rows = InputRows(self._given, reader.select_series(), self._columns)
        except UndecidedCondition:
            return None
        row_count = rows.row_count
        context.tally.add_rows(row_count)
        for path in (AccessPath.SERIES_DIRECTORIES, AccessPath.ROW_SELECTION):
            note_path(path, context, rows=row_count, blocks=len(rows.parts))
        return FragmentInput(self._program.whole.columns, [], remaining_scan=self._unfiltered, found=rows)

    def _fill_in(self, matcher: LabelMatcher, context: StatementContext) -> LabelMatcher:
        if matcher.parameter is None:
            return matcher
        value = self._label_values[matcher.parameter](NO_COLUMNS, context)
        return LabelMatcher(matcher.name, matcher.operator, value or "")

    def _make_selector(self, matchers: Sequence[LabelMatcher], context: StatementContext) -> SeriesSelector | None:
        first_time = -(2**63)
        last_time = 2**63 - 1
        for term in self._period_terms:
            values = evaluate_values(term, context)
            if values is None or not isinstance(values[0], int):
                return None
            if term.operator == "op_<":
                last_time = min(last_time, values[0] - 1)
            else:
                first_time = max(first_time, values[0])
        filters: Sequence[Options] | None = ()
        if self._filter_indexes:
            filters = list_row_filters(ScanRequest(self._program, context), self._filter_indexes)
        if filters is None:
            return None
        tests: Sequence[ValueTest]
        option_finders: Sequence[FindOptions] = ()
        if self._given.layout == OTLP_POINTS:
            # Names and labels are computed from the metric and the attributes, so the tests only rule some series out.
            tests = otlp_selection.check_metrics(self._field_sources["metric"], matchers)
            option_finders = list(otlp_selection.check_labels(self._field_sources, matchers, _make_value_test))
        else:
            tests = [test for test in map(self._make_test, matchers) if test is not None]
        return SeriesSelector(
            columns=self._columns,
            first_time=first_time,
            last_time=last_time,
            tests=tests,
            option_finders=option_finders,
            filters=filters,
        )

    def _make_test(self, matcher: LabelMatcher) -> ValueTest | None:
        """Return the test of a matcher, or None if what it reads is not stored."""
        columns = self._columns
        if matcher.name == NAME_LABEL:
            return None if columns.name_source is None else _make_value_test(matcher, columns.name_source, None)
        return None if columns.labels_source is None else _make_value_test(matcher, columns.labels_source, matcher.name)

    def _list(self, reader: SeriesReader, matchers: Sequence[LabelMatcher]) -> InputRows:
        """Return what a list of series, of names or of values needs of the table."""
        operator = self._operator
        columns = self._columns
        # Which metrics are left to other schemas is known only later, so those cannot be listed yet.
        if columns.name_source and columns.labels_source and not self._yields_metrics:
            if operator.listed_label is not None:
                listing = reader.list_values(operator.listed_label)
            else:
                listing = reader.list_names() if operator.lists_names else reader.list_series()
            return InputRows(self._given, listing.unlisted, columns, listed=(listing.labels,))
        key = None
        if operator.lists_names or operator.listed_label is not None:
            if self._given.layout == OTLP_POINTS:
                key = describe_otlp_list(operator, self._field_sources, matchers)
            elif self._given.layout == METRIC_FIELDS and columns.labels_source:
                key = describe_field_list(operator, columns.labels_source, list(self._field_sources.values()))
        return InputRows(self._given, reader.select_series() if key is None else reader.select_examples(key), columns)


def _describe_columns(given: SeriesInput, scan: Scan) -> SeriesColumns:
    sources = {column.id: column.source for column in scan.columns}
    read_ids = column_ids(given.name, given.labels, *list_row_expressions(given))
    identifying = (given.name, given.labels, *given.keys)
    return SeriesColumns(
        sources=sources,
        types={column.source: column.type for column in scan.columns if column.id in read_ids},
        time=as_column(given.time),
        time_source=sources[as_column(given.time).id],
        keys=list(map(as_column, given.keys)),
        name_source=_find_source(sources, given.name, TypeKind.TEXT),
        labels_source=_find_source(sources, given.labels, TypeKind.OBJECT),
        series_sources=frozenset(sources[part.id] for part in identifying if isinstance(part, Column)),
        check_types=partial(check_columns, scan),
    )


def _find_source(stored: Mapping[int, str], expression: Expression, kind: TypeKind | None = None) -> str | None:
    """Return the name in storage of an expression that is a table's own column, of this kind if one is given."""
    if not isinstance(expression, Column) or kind not in (None, expression.type.kind):
        return None
    if expression.type.kind is TypeKind.TEXT and expression.type != TEXT:
        return None  # A string with a length may be padded.
    source = stored[expression.id]
    return None if source.startswith("_") else source


def _make_value_test(matcher: LabelMatcher, source: str, label: str | None) -> ValueTest:
    """Return the test of a matcher for a column, or for a label of an object column."""
    key = (matcher, source, label)
    return _TESTS.get(key) or _TESTS.put(key, _build_value_test(*key), size=_TEST_CHARS + 3 * len(matcher.value))


def _build_value_test(matcher: LabelMatcher, source: str, label: str | None) -> ValueTest:
    accepted = list_accepted(matcher)
    values = None
    prefix = ""
    if accepted is not None:
        # pod=~"a|b" is looked up. pod=~"a|" is not, because it also accepts a series without that label.
        if "" not in accepted:
            values = frozenset(accepted)
    elif matcher.operator == "=~" and "|" not in matcher.value:
        # pod=~"api-.*" is evaluated only for the values from "api-" to "api.".
        found = _PREFIX.match(matcher.value)
        prefix = found[0] if found else ""
    return ValueTest(
        source=source,
        label=label,
        evaluate=partial(_match, matcher),
        values=values,
        minimum=prefix or None,
        maximum=_find_successor(prefix),
        name=(matcher.operator, matcher.value),
    )


def _find_successor(prefix: str) -> str | None:
    """Return a string above all that have the prefix, or None if there is none."""
    stem = prefix.rstrip(_LAST_CHARACTER)
    return stem[:-1] + chr(ord(stem[-1]) + 1) if stem else None


def _match(matcher: LabelMatcher, values: pa.Array) -> np.ndarray | None:
    spend_work(_VALUE_NS * len(values))
    if matcher.operator == "=" and len(values) <= FEW_SERIES and values.type in (pa.string(), pa.string_view()):
        return np.array([(value or "") == matcher.value for value in values.to_pylist()], np.bool_)
    try:
        return match_values(values.cast(pa.string()).fill_null(EMPTY), matcher)
    except pa.ArrowInvalid:
        return None  # The evaluation refuses a pattern that came as a parameter.
