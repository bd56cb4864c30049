"""Tests that a view cannot have what older nodes of the cluster could not analyze."""

from __future__ import annotations

import pytest

from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import make_target
from tests.sql.analyze.helpers import analysis, error_of, with_tables

STATE = with_tables("CREATE TABLE m (k INT, v INT)")
BESIDE_OLDER_NODES = SessionView(target=make_target(Capability.EVERYDAY_SYNTAX - 1))


@pytest.mark.parametrize(
    "query",
    [
        "SELECT k FROM m WHERE (k, v) = (SELECT 1, 2)",
        "SELECT k FROM m WHERE (k, v) < ANY (SELECT k, v FROM m)",
        "SELECT k FROM m LIMIT (SELECT 1)",
        "SELECT (SELECT count(*) FROM m WHERE v < max(o.v)) AS n FROM m o",
        "SELECT a.k FROM m a LEFT JOIN m b ON b.v IN (SELECT v FROM m WHERE k = a.k)",
        "SELECT * FROM generate_series(1, (SELECT max(k) FROM m))",
        "SELECT m::text AS whole FROM m",
        "SELECT k desc FROM m",
        "SELECT x.k FROM ONLY m x",
    ],
)
def test_a_view_waits_for_the_upgrade(query: str) -> None:
    text = f"CREATE VIEW w AS {query}"
    analysis(text, STATE)
    assert "until all nodes of the cluster are upgraded" in error_of(text, STATE, session=BESIDE_OLDER_NODES)
