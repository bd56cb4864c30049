"""Analytical SQL is refused beside older nodes only if they could not run it, and its rewrites stay bounded."""

from __future__ import annotations

import pytest

from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import make_target
from tests.sql.analyze.helpers import analysis, error_of, with_tables

STATE = with_tables("CREATE TABLE m (k INT, v DOUBLE PRECISION, ts TIMESTAMP)")
BESIDE_OLDER_NODES = SessionView(target=make_target(Capability.ANALYTICAL_SQL - 1))


@pytest.mark.parametrize(
    "text",
    [
        "SELECT * FROM m a ASOF JOIN m b USING (k)",
        "SELECT * FROM m TABLESAMPLE SYSTEM (1)",
        "SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY v) FROM m",
        "SELECT regr_slope(v, k) FROM m",
        "SELECT time_bucket('1 month', ts) FROM m",
        "SELECT time_bucket_gapfill(1, k, 0, 9) FROM m GROUP BY 1",
        "SELECT counter_agg(ts, v) FROM m",
    ],
)
def test_what_older_nodes_cannot_run_is_refused(text: str) -> None:
    assert "until all nodes of the cluster are upgraded" in error_of(text, STATE, session=BESIDE_OLDER_NODES)


@pytest.mark.parametrize(
    "call",
    [
        "histogram(v, 0, 1, 2)",
        "time_weight('locf', ts, v)",
        "interpolated_rate(counter_agg(ts, v), min(ts), '1 hour')",
        "rollup([v])",
        "rollup([k]) OVER ()",
    ],
)
def test_summaries_are_merged_only_if_all_nodes_can(call: str) -> None:
    session = SessionView(target=make_target(Capability.LEVEL_8_FUNCTIONS - 1))
    analysis("SELECT delta(counter_agg(ts, v)), rollup([k::bigint]) FROM m", STATE, session=session)
    analysis(f"SELECT {call} FROM m", STATE)
    assert "until all nodes of the cluster are upgraded" in error_of(f"SELECT {call} FROM m", STATE, session=session)


@pytest.mark.parametrize(
    ("rest", "is_new"),
    [
        ("time_bucket(10, k) AS b FROM m GROUP BY 1", True),
        ("date_trunc('day', ts) AS b FROM m JOIN other USING (k) GROUP BY 1", True),
        ("time_bucket(10, k) AS a, date_trunc('day', ts) AS b FROM m GROUP BY 1, 2", False),
    ],
)
def test_a_view_is_not_incremental_if_older_nodes_could_not_maintain_it(rest: str, is_new: bool) -> None:
    state = with_tables("CREATE TABLE m (k INT, ts TIMESTAMP)", "CREATE TABLE other (k INT)")
    text, older = (
        f"CREATE MATERIALIZED VIEW v AS SELECT {rest}",
        SessionView(target=make_target(Capability.MORE_ROLLUPS - 1)),
    )
    assert analysis(text, state).notices[-1].endswith("is incremental")
    assert ("is_plain_rollup=False" in repr(analysis(text, state).statement)) == is_new
    assert ("is not incremental" in analysis(text, state, session=older).notices[-1]) == is_new


def test_a_covariance_is_split_only_if_all_nodes_can_merge_it() -> None:
    text = "SELECT k, covar_pop(v, k) FROM m GROUP BY ROLLUP (k)"
    assert "_merge_covariance" in repr(analysis(text, STATE).statement)
    assert "_covariance" not in repr(analysis(text, STATE, session=BESIDE_OLDER_NODES).statement)


def test_lateral_subqueries_cannot_double_the_plan_without_end() -> None:
    def chain(source: str) -> str:
        steps = (f"LATERAL (SELECT count(*) AS k FROM m WHERE v > {source.format(n)}.k) x{n + 1}" for n in range(20))
        return f"SELECT 1 FROM m x0, {', '.join(steps)}"

    analysis(chain("x0"), STATE)
    assert "too many LATERAL subqueries" in error_of(chain("x{}"), STATE)


@pytest.mark.parametrize(
    ("term", "is_tolerance"),
    [
        ("a.ts - b.ts <= INTERVAL '1 second'", True),
        ("b.ts + INTERVAL '1 second' > a.ts", True),
        ("extract(epoch FROM a.ts - b.ts) < a.v", True),
        ("a.ts::bigint - b.ts::bigint < 1000", True),
        ("a.ts - b.ts >= INTERVAL '1 second'", False),
        ("extract(epoch FROM a.ts - b.ts) < b.v", False),
    ],
)
def test_an_asof_join_forms_all_pairs_only_for_a_term_that_is_no_tolerance(term: str, is_tolerance: bool) -> None:
    text = f"SELECT 1 FROM m a ASOF JOIN m b ON a.ts >= b.ts AND {term}"
    assert ("kind='asof'" in repr(analysis(text, STATE).statement)) == is_tolerance
