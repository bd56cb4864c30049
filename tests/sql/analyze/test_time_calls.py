"""The session's time zone becomes part of the plan, where partitions are still pruned and older nodes are respected."""

import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.model.cluster.commands import CreatePartitions, NewPartition
from cratepy.model.plan.relations import Scan, children
from cratepy.plan_analysis.partition_pruning import remaining_partitions
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.plan.cost.estimates import UNKNOWN
from cratepy.sql.plan.optimizer import optimize
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import make_target
from tests.plan_analysis.partitions import CONTEXT, DAY
from tests.sql.analyze.helpers import analysis, error_of, with_tables

IN_TOKYO = {"timezone": "Asia/Tokyo"}
OLD_LEVEL = Capability.ADDED_FUNCTIONS - 1
STATE = apply(
    with_tables(
        "CREATE TABLE t (z timestamptz, n bigint, d double, day AS date_trunc('day', z), "
        "later AS z + d * interval '1 second') PARTITIONED BY (day)"
    ),
    CreatePartitions(
        table_uuid="table-0", partitions=tuple(NewPartition(f"{day}", (f"{day * DAY}",)) for day in range(30))
    ),
)


@pytest.mark.parametrize(
    "condition",
    [
        "z >= '1970-01-15' AND z < '1970-01-16'",
        "z::date = '1970-01-15'",
        "date_trunc('day', z) = '1970-01-15'",
        "z AT TIME ZONE 'Asia/Tokyo' BETWEEN '1970-01-15' AND '1970-01-15 23:00'",
    ],
)
def test_a_local_day_reads_only_the_partitions_around_it(condition):
    query = analysis(f"SELECT 1 FROM t WHERE {condition}", STATE, session=SessionView(settings=IN_TOKYO)).statement
    relation = optimize(query.relation, list, None, UNKNOWN).relation
    while not isinstance(relation, Scan):
        (relation,) = children(relation)
    days = set(map(int, remaining_partitions(STATE, relation, CONTEXT)))
    assert {13, 14} <= days <= set(range(12, 17))


@pytest.mark.parametrize(
    ("expression", "settings"),
    [
        ("z::date", IN_TOKYO),
        ("z + interval '1 day'", IN_TOKYO),
        ("date_trunc('day', z, 'Asia/Tokyo')", {}),
        ("d * interval '1 hour'", {}),
        ("to_char(d, '990.9')", {}),
        ("to_timestamp(n)", {}),
    ],
)
def test_what_older_nodes_cannot_compute_is_refused(expression, settings):
    session = SessionView(settings=settings, target=make_target(OLD_LEVEL))
    assert "until all nodes" in error_of(f"SELECT {expression} FROM t", STATE, session=session)


@pytest.mark.parametrize(
    ("text", "settings"),
    [
        ("SELECT n * interval '1 hour', to_char(n, 'YYYY'), date_trunc('day', 'Asia/Tokyo', z) FROM t", {}),
        ("SELECT z FROM t WHERE z > '1970-01-15'", IN_TOKYO),
        ("INSERT INTO t (z, d) VALUES ('1970-01-15', 2)", IN_TOKYO),
    ],
)
def test_what_older_nodes_could_compute_still_works_beside_them(text, settings):
    statement = repr(
        analysis(text, STATE, session=SessionView(settings=settings, target=make_target(OLD_LEVEL))).statement
    )
    assert not any(name in statement for name in ("_in_zone", "_interval_times", "_number_to_char"))
