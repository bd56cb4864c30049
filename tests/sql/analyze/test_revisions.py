"""Tests that stored SQL keeps the rules with which it was created."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from cratepy.cluster.state.features import find_unknown_feature
from cratepy.errors import CrateError
from cratepy.functions.scalar.text.java_format import java_format
from cratepy.model.settings.session_settings import COMPATIBILITY, DUMP_MODE, POSTGRES, RESTORE
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import make_target
from cratepy.types.data_types import DOUBLE
from tests.sql.analyze.helpers import analysis, plan_of, with_tables

TABLE = with_tables("create table fares (fare real, tags text[])")
NARROWED = "19.989999771118164"
MARK = "/* revised rules 2 */"


@pytest.mark.parametrize("earlier_mark", ["", "/* revised rules */"])
def test_only_a_marked_view_follows_the_second_revision(earlier_mark: str) -> None:
    state = with_tables("create view v as select 1 from fares where fare = 19.99 or '%' like any (tags)", state=TABLE)
    plan = plan_of("select * from v", state)
    assert NARROWED in plan
    assert "either" not in plan
    views = {name: replace(view, sql=view.sql.replace(MARK, earlier_mark)) for name, view in state.views.items()}
    plan = plan_of("select * from v", replace(state, views=views))
    assert NARROWED not in plan
    assert "either" in plan


@pytest.mark.parametrize(
    "session",
    [
        SessionView(settings={DUMP_MODE: RESTORE}),
        SessionView(settings={COMPATIBILITY: POSTGRES}),
        SessionView(target=make_target(Capability.SECOND_REVISION - 1)),
    ],
)
def test_dumps_postgres_and_mixed_clusters_store_no_narrowing(session: SessionView) -> None:
    text = "create table checked (fare real check (fare >= 19.99))"
    assert MARK in repr(analysis(text).statement)
    assert MARK not in repr(analysis(text, session=session).statement)


def test_a_marked_definition_keeps_older_nodes_out() -> None:
    earlier = Capability.SECOND_REVISION - 1
    assert find_unknown_feature(with_tables("create table t (r real check (r > 0.5))"), earlier) is None
    assert find_unknown_feature(with_tables("create table t (r real check (r > 0.1))"), earlier) is not None


@pytest.mark.parametrize(
    "query",
    [
        "select n as total from stops order by -total",
        "select distinct place from stops",
        "select unnest(body['lines']) as line from stops",
        "select e['city'] as city from unnest(['{}']::array(object)) as given (e)",
    ],
)
def test_a_mixed_cluster_stores_no_view_that_its_older_nodes_cannot_read(query: str) -> None:
    state = with_tables("create table stops (n int, place geo_point, body object(ignored))")
    mixed = SessionView(target=make_target(Capability.CRATEDB_QUERIES - 1))
    analysis(f"create view v as {query}", state)
    analysis(query, state, session=mixed)
    analysis("create view v as select sum(n) as n from stops order by -sum(n)", state, session=mixed)
    with pytest.raises(CrateError):
        analysis(f"create view v as {query}", state, session=mixed)


@pytest.mark.parametrize(
    "query",
    [
        "select array_agg(1 order by fare) over () as ones from fares",
        "select fare from (fares a join fares b using (fare)) join (fares c join fares d using (fare)) using (fare)",
    ],
)
def test_an_earlier_view_keeps_its_windows_and_joins(query: str) -> None:
    new = with_tables(f"create view v as {query}", state=TABLE)
    views = {name: replace(view, sql=view.sql.replace(MARK, "")) for name, view in new.views.items()}
    earlier = replace(new, views=views)
    assert analysis("table v", earlier).statement.relation != analysis("table v", new).statement.relation


def test_an_earlier_generated_key_keeps_its_exponents() -> None:
    new = with_tables("create table t (x double, k text generated always as format('%g %<.0E', x) primary key)")
    earlier = msgspec.json.decode(msgspec.json.encode(new).replace(MARK.encode(), b""), type=type(new))
    insert = "insert into t (x) select random()"
    assert "%,e %<,.0E" not in repr(analysis(insert, new).statement)
    assert "%,e %<,.0E" in repr(analysis(insert, earlier).statement)
    assert java_format("%,e %,.0E", [0.0, 2.5], [DOUBLE, DOUBLE]) == "0.000000e+05 2E+00"


def test_an_order_that_a_moving_frame_ignores_gives_a_warning() -> None:
    query = "select array_agg(fare order by fare {}) over (order by fare) from fares"
    assert "is ignored" in analysis(query.format("desc"), TABLE).notices[0]
    assert not analysis(query.format("asc"), TABLE).notices


def test_the_third_revision_waits_for_all_nodes_and_then_keeps_older_ones_out() -> None:
    earlier, text = Capability.THIRD_REVISION - 1, "create table t (s text check (regexp_substr(s, 'a|ab') = s))"
    assert "revised rules" not in repr(analysis(text, session=SessionView(target=make_target(earlier))).statement)
    assert find_unknown_feature(with_tables(text), earlier) is not None
