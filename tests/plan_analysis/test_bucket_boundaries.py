"""The boundaries of converted buckets split times and buckets alike, also around the changes of a zone's clocks."""

from __future__ import annotations

import pytest

from cratepy.execution.engine.constants import fold
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.plan_analysis.bucket_boundaries import as_bucketing, find_time_bucket
from cratepy.plan_analysis.span_conditions import build_span_condition
from cratepy.sql.plan.rules.constants import fold_constants
from cratepy.types.data_types import BYTE, DATE
from cratepy.types.temporal import MILLIS, days_from_civil
from cratepy.types.time_spans import EARLIEST, END, NULL_TIME
from tests import effort
from tests.sql.analyze.helpers import analysis, with_tables

STATE = with_tables("CREATE TABLE t (ts TIMESTAMPTZ, fine TIMESTAMPTZ(6), local TIMESTAMP)")
#: Zones with a day on which their clocks changed: forward, back, at midnight, and by half an hour.
CHANGES = (
    ("Europe/Berlin", (2024, 3, 31)),
    ("America/Los_Angeles", (2024, 11, 3)),
    ("America/Havana", (2024, 11, 3)),
    ("America/Sao_Paulo", (2018, 11, 4)),
    ("Australia/Lord_Howe", (2024, 4, 7)),
)


@pytest.mark.parametrize(
    "text",
    [
        "time_bucket('90 minutes', ts AT TIME ZONE '{}')",
        "(fine AT TIME ZONE '{}')::date",
        "date_trunc('hour', ts) AT TIME ZONE '{}'",
        "time_bucket('1 day', local AT TIME ZONE '{}')",
        "date_trunc('day', local AT TIME ZONE 'Pacific/Auckland' AT TIME ZONE '{}')",
        "date_trunc('day', ts AT TIME ZONE '{0}') AT TIME ZONE '{0}'",
    ],
)
def test_a_time_is_before_a_boundary_exactly_if_its_bucket_is(text):
    for zone, date in CHANGES:
        (item,) = fold_constants(analysis(f"SELECT {text.format(zone)} FROM t", STATE).statement.relation, fold).items
        bucketing, _ = find_time_bucket(item.expression)
        assert as_bucketing(bucketing.expression) == bucketing
        unit = bucketing.column.type.unit
        middle, step = days_from_civil(*date) * unit.per_day, effort.choose(short=90, long=10) * unit.per_minute
        probes = range(middle - 3 * unit.per_day, middle + 3 * unit.per_day, 17 * unit.per_hour)
        boundaries = set()
        for probe in probes:
            before, after = bucketing.boundary_before(probe), bucketing.boundary_after(probe)
            assert probe - 5 * unit.per_day < before <= probe <= after < probe + 5 * unit.per_day
            boundaries |= {before, after}
        for time in (*range(probes[0], probes[-1], step), *boundaries, *(one - 1 for one in boundaries)):
            start = bucketing.round_down(time)
            assert all((time < boundary) == (start < boundary) for boundary in boundaries), (zone, time)


@pytest.mark.parametrize(
    ("kind", "values"), [(BYTE, [-128, -1, 0, 127]), (DATE, [day * MILLIS.per_day for day in (-1, 0, 1, 2)])]
)
def test_a_span_selects_dates_and_small_integers_wherever_it_ends(kind, values):
    edges = (NULL_TIME, EARLIEST, -129, -128, 0, 1, 127, 128, MILLIS.per_day + 1, END)
    for start, end in ((start, end) for start in edges for end in edges if start < end):
        condition = build_span_condition(Column(1, "time", kind), ((start, end),))
        for value in (None, *values):
            is_selected = bool(evaluate_expression(condition, {1: value}, NO_STATEMENT))
            assert is_selected == (start <= (NULL_TIME if value is None else value) < end)
