"""Tests that stored SQL keeps the rules with which it was created."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cratepy.cluster.state.features import find_unknown_feature
from cratepy.model.settings.session_settings import COMPATIBILITY, DUMP_MODE, POSTGRES, RESTORE
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.session_view import SessionView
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
        SessionView(protocol_level=Capability.SECOND_REVISION - 1),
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
