"""Chooses the rows that a selector reads from a table, by asking the scan's indexes about its matchers.

The reader of series (:mod:`cratepy.execution.promql.series_reader`) first takes the heads and the segments that it can
read. The rest is scanned.

The scan's filter has the times and the values that the selector lists. Its other matchers, such as ``pod=~"api-.*"``,
become conditions of the :class:`ScanRequest` here. One that no index decides for some rows is left to the test of the
label sets, which follows in any case.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.promql import otlp_selection
from cratepy.execution.promql.label_lists import LabelLister
from cratepy.execution.promql.list_keys import describe_field_list, describe_otlp_list
from cratepy.execution.promql.sample_rows import KnownRuns, as_column
from cratepy.execution.promql.series_reader import SeriesReader
from cratepy.execution.scan.block_scan import BlockScan
from cratepy.execution.scan.indexes.interface import Matcher, Reducer, ScanRequest
from cratepy.execution.scan.programs import ScanProgram
from cratepy.execution.scan.pruning import FilterBounds
from cratepy.execution.scan.reduction import choose_blocks
from cratepy.execution.scan.series_groups import GroupReducer, RowPerGroup
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.promql.labels import EMPTY
from cratepy.functions.promql.matchers import list_accepted, match_values
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher, list_selectors
from cratepy.model.plan.relations import LABEL_SETS, METRIC_FIELDS, OTLP_POINTS, Scan, SeriesEvaluation, SeriesInput
from cratepy.model.settings.access_paths import AccessPath, is_closed, note_path
from cratepy.resources.work_budget import spend_work
from cratepy.storage.read.series_selection import ValueTest
from cratepy.types.data_types import TEXT, TypeKind
from cratepy.types.memory_checks import reserve

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: The plain characters at the start of a pattern, without one that may be optional or repeated.
_PREFIX: Final = re.compile(r"(?:[^\\.+*?()|\[\]{}^$](?![*?{(\\]))*")
_LAST_CHARACTER: Final = "\U0010ffff"
#: The rough time in nanoseconds for testing a value.
_VALUE_NS: Final = 150


class _Selector(msgspec.Struct, frozen=True, kw_only=True):
    """A selector in terms of the stored columns of one table."""

    #: The sources of the metric's name and of the labels, or None for one that is computed.
    name: str | None
    labels: str | None
    matchers: Sequence[Matcher]
    #: Which series a list of names or values needs, if it is known that it does not need all.
    listed_series: RowPerGroup | None


def read_selected_rows(
    operator: SeriesEvaluation,
    number: int,
    program: ScanProgram,
    shards: Sequence[Shard],
    context: StatementContext,
    check: Callable[[], None],
) -> FragmentInput | None:
    """Return the unread rows of the operator's input with this number, whose child is the program's scan.

    Return None if the engine has to test some of its conditions. ``check`` is called between blocks.
    """
    selector = _describe_selector(operator, number, program.analyze(_list_sources), context)
    lister = _make_lister(operator, number, selector, context, check)
    reducer: Reducer | None = None
    if lister is not None:
        reducer = lister.list_directories
    elif selector.listed_series is not None:
        reducer = GroupReducer(selector.listed_series, check).reduce

    def account_for_block(position_bytes: int) -> None:
        check()
        reserve("a PromQL query", 0, work_bytes=position_bytes)

    unfiltered = program.analyze(_remove_filter)
    known_runs: Sequence[KnownRuns] = ()
    bounds = FilterBounds(program, context)
    reader = None
    if operator.output != LABEL_SETS:
        reader = _make_reader(operator.inputs[number], selector, program, bounds, context, account_for_block)
    if reader is not None:
        shards = [rest for shard in shards if (rest := reader.read_shard(shard)) is not None]
        known_runs = reader.parts
        _note_reader(known_runs, context)
        if not shards:
            return FragmentInput(program.whole.columns, [], remaining_scan=unfiltered, known_runs=known_runs)
    request = ScanRequest(
        program,
        context,
        bounds=bounds,
        matchers=selector.matchers,
        series_sources=frozenset(filter(None, (selector.name, selector.labels))),
        reducer=reducer,
        account_for_block=account_for_block,
    )
    scan = BlockScan(request, shards)
    blocks = choose_blocks(scan)
    if blocks and not scan.is_filtered:
        return None
    position_bytes = sum([rows.positions.nbytes for rows in blocks if rows.positions is not None])
    reserve("a PromQL query", 0, work_bytes=position_bytes)
    if lister is None:
        return FragmentInput(program.whole.columns, [], blocks, remaining_scan=unfiltered, known_runs=known_runs)
    # The labels of a block in which all matchers are decided can be listed without finding its series.
    unlisted = [rows for rows in blocks if request.matcher_conditions & ~rows.decided or not lister.list_block(rows)]
    return FragmentInput(program.whole.columns, [], unlisted, remaining_scan=unfiltered, label_sets=(lister.finish(),))


def _make_reader(
    given: SeriesInput,
    selector: _Selector,
    program: ScanProgram,
    bounds: FilterBounds,
    context: StatementContext,
    account: Callable[[int], None],
) -> SeriesReader | None:
    """Return the reader of an input's series, or None unless their stored labels and times decide the filter."""
    if not given.layout and not (len(given.fields) == 1 and selector.name and selector.labels):
        return None  # For example, the table has native histograms.
    if given.layout == METRIC_FIELDS and not selector.labels:
        return None
    if is_closed(AccessPath.SERIES_DIRECTORIES, context):
        return None
    tests = [test for test in selector.matchers if isinstance(test, ValueTest)]
    sources = program.analyze(_list_sources)
    exact = bounds.exact
    period = exact.get(sources[as_column(given.time).id])
    if period is None or period.range.values:
        return None
    first_time = period.range.minimum
    last_time = period.range.maximum
    if not isinstance(first_time, int) or not isinstance(last_time, int):
        return None
    decided = period.conditions
    for test in tests:
        listed = exact.get(test.source if test.label is None else subcolumn_path(test.source, test.label))
        if listed is not None and test.values is not None and test.values <= listed.range.values:
            # The planner has made labels['job'] = 'api' of job="api".
            decided |= listed.conditions
    if decided != program.all_conditions:
        return None  # For example, the table is a view with a condition of its own.
    times = range(first_time, last_time + 1)
    return SeriesReader(given, sources, selector.matchers, times=times, account_for_part=account)


def _note_reader(parts: Sequence[KnownRuns], context: StatementContext) -> None:
    if parts:
        rows = sum([part.row_count for part in parts]) if context.is_profiled else None
        for path in (AccessPath.SERIES_DIRECTORIES, AccessPath.ROW_SELECTION):
            note_path(path, context, rows=rows, blocks=len(parts))


def _list_sources(program: ScanProgram) -> dict[int, str]:
    return {column.id: column.source for column in program.plan.columns}


def _remove_filter(program: ScanProgram) -> Scan:
    return replace(program.plan, filter=None)


def _describe_selector(
    operator: SeriesEvaluation, number: int, stored: Mapping[int, str], context: StatementContext
) -> _Selector:
    """Translate the selector of the operator's input with this number for its table, whose sources are ``stored``."""
    given = operator.inputs[number]
    name = _find_source(stored, given.name, TypeKind.TEXT)
    labels = _find_source(stored, given.labels, TypeKind.OBJECT)
    matchers = _bind_matchers(operator, given.selector, context)
    is_listing = operator.output == LABEL_SETS and (operator.lists_names or operator.listed_label is not None)
    listed_series = None
    if given.layout == OTLP_POINTS:
        # Names and labels are computed from the metric and the attributes, so the tests only rule some series out.
        sources = {item.name: _find_source(stored, item.expression) for item in given.fields}
        name = sources["metric"]
        tests: list[Matcher] = [
            *otlp_selection.check_metrics(name, matchers),
            *otlp_selection.check_labels(sources, matchers, _make_value_test),
        ]
        if is_listing:
            listed_series = describe_otlp_list(operator, sources, matchers)
    else:
        tests = [test for matcher in matchers if (test := _make_test(matcher, name, labels))]
        if given.layout == METRIC_FIELDS and is_listing and labels:
            fields = [_find_source(stored, item.expression) for item in given.fields]
            listed_series = describe_field_list(operator, labels, fields)
    return _Selector(name=name, labels=labels, matchers=tests, listed_series=listed_series)


def _make_lister(
    operator: SeriesEvaluation, number: int, selector: _Selector, context: StatementContext, check: Callable[[], None]
) -> LabelLister | None:
    """Return what lists label sets straight from the directories, if the statement wants those as they are stored."""
    if operator.output != LABEL_SETS or operator.inputs[number].layout or not (selector.name and selector.labels):
        return None
    if any(precedence.input == number for precedence in operator.precedences):
        return None  # Which metrics are left to other schemas is known only later.
    if is_closed(AccessPath.SERIES_DIRECTORIES, context):
        return None
    return LabelLister(operator, name=selector.name, labels=selector.labels, check=check)


def _find_source(stored: Mapping[int, str], expression: Expression, kind: TypeKind | None = None) -> str | None:
    """Return the name in storage of an expression that is a table's own column, of this kind if one is given."""
    if not isinstance(expression, Column) or kind not in (None, expression.type.kind):
        return None
    if expression.type.kind is TypeKind.TEXT and expression.type != TEXT:
        return None  # A string with a length may be padded.
    source = stored[expression.id]
    return None if source.startswith("_") else source


def _bind_matchers(operator: SeriesEvaluation, number: int, context: StatementContext) -> list[LabelMatcher]:
    """Return the matchers of the selector with this number, with the values of this execution."""
    selector = next(selector for selector, _ in list_selectors(operator.expression) if selector.number == number)
    bound = []
    for matcher in selector.matchers:
        if matcher.parameter is None:
            bound.append(matcher)
        else:
            value = evaluate_expression(operator.label_values[matcher.parameter], NO_COLUMNS, context)
            bound.append(LabelMatcher(matcher.name, matcher.operator, value or ""))
    return bound


def _make_test(matcher: LabelMatcher, name: str | None, labels: str | None) -> ValueTest | None:
    """Return the test of a matcher, or None if what it reads is not stored."""
    if matcher.name == NAME_LABEL:
        return None if name is None else _make_value_test(matcher, name, None)
    return None if labels is None else _make_value_test(matcher, labels, matcher.name)


def _make_value_test(matcher: LabelMatcher, source: str, label: str | None) -> ValueTest:
    """Return the test of a matcher for a column, or for a label of an object column."""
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
    try:
        return match_values(values.cast(pa.string()).fill_null(EMPTY), matcher)
    except pa.ArrowInvalid:
        return None  # The evaluation refuses a pattern that came as a parameter.
