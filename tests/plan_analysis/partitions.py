"""Builds scans of a partitioned table."""

from __future__ import annotations

from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Relation, Scan, children
from cratepy.sql.analyzed_statements import AnalyzedQuery
from cratepy.sql.plan.cost.estimates import UNKNOWN
from cratepy.sql.plan.optimizer import optimize
from tests.sql.analyze.helpers import analysis

DAY = 86_400_000

CONTEXT = StatementContext(job_id="", handler_id="", user="", text="", now_ms=400 * DAY, parameters=(380 * DAY, "b"))


def partitioned_scan(state: ClusterState, condition: str) -> Scan:
    statement = analysis(f"SELECT 1 FROM t WHERE {condition}", state, types=(None, None)).statement
    assert isinstance(statement, AnalyzedQuery)
    # Skip constant folding, which would remove the scan of a condition that is never true.
    relation: Relation = optimize(statement.relation, list, None, UNKNOWN).relation
    while not isinstance(relation, Scan):
        (relation,) = children(relation)
    return relation
