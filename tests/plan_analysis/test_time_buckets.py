"""The bounds that a comparison of a time bucket implies hold for every row that satisfies it."""

from __future__ import annotations

import operator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cratepy.execution.engine.constants import fold
from cratepy.execution.rows.arrays.groups import compile_buckets
from cratepy.execution.rows.arrays.vectors import from_array
from cratepy.execution.scan.pruning import column_ranges
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.plan.expressions import Call
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.plan_analysis.time_buckets import TimeBucket, as_time_bucket
from cratepy.types.arrow import to_arrow
from cratepy.types.temporal import MILLIS, TICKS_PER_DAY
from tests.plan_analysis.partitions import CONTEXT, partitioned_scan
from tests.sql.analyze.helpers import with_tables

STATE = with_tables("CREATE TABLE t (ts timestamptz)")
OPERATORS = {"op_=": operator.eq, "op_<": operator.lt, "op_<=": operator.le, "op_>": operator.gt, "op_>=": operator.ge}


def _bucket(text: str) -> TimeBucket | None:
    condition = partitioned_scan(STATE, f"{text} IS NULL").filter
    assert isinstance(condition, Call)
    return as_time_bucket(fold(condition.arguments)[0])


BUCKETS = [
    _bucket(text)
    for text in (
        *(
            f"date_trunc('{unit}', ts)"
            for unit in ("second", "MINUTE", "hour", "day", "week", "month", "quarter", "year")
        ),
        *(f"date_trunc('{unit}', 'Pacific/Apia', ts)" for unit in ("hour", "day", "month")),
        "date_bin('7 hours'::interval, ts, 12345)",
        "ts::date",
        "ts::bigint",
        "extract(epoch FROM ts)",
        "(ts + interval '1 day 2 hours')",
        "(ts - interval '5 minutes')",
        "ts::timestamp::date::timestamptz",
    )
]
#: Times around the end of 2011, when Samoa skipped a day, and times before 1970.
TIMES = st.builds(
    lambda day, hours, ticks: day * TICKS_PER_DAY + hours * MILLIS.per_hour + ticks,
    st.integers(15_335, 15_342) | st.integers(-400, 400),
    st.integers(0, 23),
    st.integers(-1, 1),
)


@given(bucket=st.sampled_from(BUCKETS), time=TIMES, other=TIMES, step=st.integers(-1, 1))
@settings(max_examples=500, deadline=None)
def test_a_matching_row_is_within_the_bounds(bucket: TimeBucket, time: int, other: int, step: int) -> None:
    start = evaluate_expression(bucket.expression, {bucket.column.id: time}, NO_STATEMENT)
    for name, compare in OPERATORS.items():
        for value in (other, start + step):
            low, high = bucket.column_bounds(name, value)
            assert not compare(start, value) or ((low is None or low <= time) and (high is None or time <= high))


@pytest.mark.parametrize(
    "text", ["date_trunc(ts::text, ts)", "date_bin('1 month'::interval, ts, 0)", "date_bin('1 day'::interval, ts, ts)"]
)
def test_other_expressions_are_no_buckets(text: str) -> None:
    assert _bucket(text) is None


@given(bucket=st.sampled_from(BUCKETS), times=st.lists(TIMES, min_size=1, max_size=4))
@settings(max_examples=200, deadline=None)
def test_the_codes_of_a_bucket_stand_for_its_values(bucket: TimeBucket, times: list[int]) -> None:
    encode = compile_buckets(bucket)
    codes = None if encode is None else encode(from_array(to_arrow(times, bucket.column.type)))
    if len(times) == 1:
        assert (codes is not None) == any(bucket is BUCKETS[index] for index in (0, 1, 2, 3, 4, 11))
    if codes is not None:
        wanted = [evaluate_expression(bucket.expression, {bucket.column.id: time}, NO_STATEMENT) for time in times]
        assert codes.values.take(codes.numbers).values.tolist() == wanted


def test_a_bucket_bounds_the_blocks_of_its_column() -> None:
    (found,) = column_ranges(partitioned_scan(STATE, "'1970-01-02' = date_trunc('day', ts)"), CONTEXT)
    assert (found.minimum, found.maximum) == (TICKS_PER_DAY, 2 * TICKS_PER_DAY - 1)
