"""Chooses the rows that a selector reads from a table, by giving its matchers to the directories of series.

The scan's filter has the times and the values that the selector lists. Its other matchers become conditions of
:mod:`cratepy.execution.scan.series_filters` here. One that cannot be decided for some rows is left to the test of the
label sets, which follows in any case.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.promql import otlp_selection
from cratepy.execution.promql.label_lists import LabelLister
from cratepy.execution.promql.list_keys import describe_field_list, describe_otlp_list
from cratepy.execution.scan.block_rows import BlockRows, find_decided
from cratepy.execution.scan.block_scan import BlockScan
from cratepy.execution.scan.programs import bind_fragment
from cratepy.execution.scan.reduction import choose_blocks
from cratepy.execution.scan.row_selection import plan_row_selection
from cratepy.execution.scan.series_groups import GroupReducer
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.promql.labels import EMPTY
from cratepy.functions.promql.matchers import list_accepted, match_values
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher, list_selectors
from cratepy.model.plan.relations import LABEL_SETS, METRIC_FIELDS, OTLP_POINTS, Scan, SeriesEvaluation, output_columns
from cratepy.storage.read.series_selection import SeriesCondition, ValueTest
from cratepy.types.data_types import TEXT, TypeKind
from cratepy.types.memory_checks import reserve
from cratepy.work_budget import spend_work

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: The plain characters at the start of a pattern, without one that may be optional or repeated.
_PREFIX: Final = re.compile(r"(?:[^\\.+*?()|\[\]{}^$](?![*?{(\\]))*")
_LAST_CHARACTER: Final = "\U0010ffff"
#: The rough time in nanoseconds for testing a value.
_VALUE_NS: Final = 150


def read_selected_rows(
    operator: SeriesEvaluation,
    number: int,
    shards: Sequence[Shard],
    context: StatementContext,
    check: Callable[[], None],
) -> FragmentInput | None:
    """Return the unread rows of the operator's input with this number, whose child is a scan.

    Return None if the engine has to test some of its conditions. ``check`` is called between blocks.
    """
    scan, given = operator.children[number], operator.inputs[number]
    assert isinstance(scan, Scan)
    state, lister = BlockScan(bind_fragment(scan).scans[id(scan)], shards, context), None
    if (series := state.series) is not None:
        name = _find_source(scan, given.name, TypeKind.TEXT)
        labels = _find_source(scan, given.labels, TypeKind.OBJECT)
        matchers = _bind_matchers(operator, given.selector, context)
        listed_rows, first = None, len(state.program.conditions)
        is_listing = operator.output == LABEL_SETS and (operator.lists_names or operator.listed_label is not None)
        if given.layout == OTLP_POINTS:
            sources = {one.name: _find_source(scan, one.expression) for one in given.fields}
            name = sources["metric"]
            tests = list(otlp_selection.check_metrics(name, matchers))
            finders = list(otlp_selection.check_labels(sources, matchers, _make_value_test))
            listed_rows = describe_otlp_list(operator, sources, matchers) if is_listing else None
        else:
            listed = {source: wanted.values for source, (wanted, _) in series.exact.items()}
            tests = [test for one in matchers if (test := _make_test(one, name, labels))]
            tests, finders = [test for test in tests if not _is_implied(test, listed)], []
            if given.layout == METRIC_FIELDS and is_listing and labels:
                listed_rows = describe_field_list(
                    operator, labels, [_find_source(scan, f.expression) for f in given.fields]
                )
        series.matchers = [
            *(SeriesCondition(1 << bit, ((test,),)) for bit, test in enumerate(tests, first)),
            *(SeriesCondition(1 << bit, (), find) for bit, find in enumerate(finders, first + len(tests))),
        ]
        series.constant_sources = frozenset(filter(None, (name, labels)))
        # Which metrics are left to other schemas is known only later.
        is_whole = not given.layout and all(precedence.input != number for precedence in operator.precedences)
        if operator.output == LABEL_SETS and is_whole and name and labels:
            lister = LabelLister(operator, name=name, labels=labels, check=check)
            series.reducer = lister.list_directories
        elif listed_rows is not None:
            series.reducer = GroupReducer(listed_rows, check).reduce
    if (blocks := _apply_filter(state, check)) is None:
        return None
    reserve("a PromQL query", 0, work_bytes=sum([one.positions.nbytes for one in blocks if one.positions is not None]))
    if lister is not None and series is not None:
        bits = series.all_bits & ~state.program.all_conditions
        blocks = [one for one in blocks if one.decided & bits != bits or not lister.list_block(one)]
    found = () if lister is None else (lister.finish(),)
    return FragmentInput(output_columns(scan), [], blocks, remaining_scan=replace(scan, filter=None), label_sets=found)


def _apply_filter(state: BlockScan, check: Callable[[], None]) -> Sequence[BlockRows] | None:
    """Return the rows that pass a scan's filter, or None if the engine has to test some of its conditions."""
    blocks, wanted = choose_blocks(state), state.program.all_conditions
    if state.is_filtered or not blocks:
        return blocks
    # The step has left many rows to the engine's threads, but series are read here anyway.
    selection = None if state.series is None else plan_row_selection(state, blocks)
    if selection is None or (selection.conditions | find_decided(blocks)) & wanted != wanted:
        return None
    selected = []
    for block in blocks:
        check()
        rows = selection.select(block)
        if rows.positions is None or rows.row_count == block.row_count:
            selected.append(block)
        elif rows.row_count:
            reserve("a PromQL query", 0, work_bytes=2 * rows.row_count)
            selected.append(block.with_positions(rows.positions.astype(np.uint16)))
    return selected


def _find_source(scan: Scan, expression: Expression, kind: TypeKind | None = None) -> str | None:
    """Return the name in storage of an expression that is a table's own column, of this kind if one is given."""
    if (
        isinstance(expression, Column)
        and kind in (None, expression.type.kind)
        and (expression.type.kind is not TypeKind.TEXT or expression.type == TEXT)
    ):
        source = next(column.source for column in scan.columns if column.id == expression.id)
        return None if source.startswith("_") else source
    return None


def _bind_matchers(operator: SeriesEvaluation, selector: int, context: StatementContext) -> list[LabelMatcher]:
    """Return the matchers of a selector with the values of this execution. An empty one is refused later."""
    found = []
    for one in next(own.matchers for own, _ in list_selectors(operator.expression) if own.number == selector):
        if one.parameter is not None:
            one = LabelMatcher(
                one.name,
                one.operator,
                evaluate_expression(operator.label_values[one.parameter], NO_COLUMNS, context) or "",
            )
        found.append(one)
    return found


def _make_test(matcher: LabelMatcher, name: str | None, labels: str | None) -> ValueTest | None:
    """Return the test of a matcher, or None if what it reads is not stored."""
    source, label = (name, None) if matcher.name == NAME_LABEL else (labels, matcher.name)
    return None if source is None else _make_value_test(matcher, source, label)


def _make_value_test(matcher: LabelMatcher, source: str, label: str | None) -> ValueTest:
    values, prefix = list_accepted(matcher), ""
    if matcher.operator == "=~" and values is None and "|" not in matcher.value:
        prefix = found[0] if (found := _PREFIX.match(matcher.value)) else ""
    return ValueTest(
        source=source,
        label=label,
        evaluate=partial(_match, matcher),
        values=None if values is None or "" in values else frozenset(values),
        minimum=prefix or None,
        # This is above all strings with the prefix.
        maximum=stem[:-1] + chr(ord(stem[-1]) + 1) if (stem := prefix.rstrip(_LAST_CHARACTER)) else None,
        name=(matcher.operator, matcher.value),
    )


def _is_implied(test: ValueTest, listed: Mapping[str, frozenset[object]]) -> bool:
    """Return True if the scan's filter lists values for a test's label, and all of them pass."""
    source = test.source if test.label is None else subcolumn_path(test.source, test.label)
    own = listed.get(source, frozenset())
    return test.values is not None and bool(own) and own.issubset(test.values)


def _match(matcher: LabelMatcher, values: pa.Array) -> np.ndarray | None:
    spend_work(_VALUE_NS * len(values))
    try:
        return match_values(values.cast(pa.string()).fill_null(EMPTY), matcher)
    except pa.ArrowInvalid:
        return None  # The evaluation refuses a pattern that came as a parameter.
