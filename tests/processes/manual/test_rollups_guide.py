"""The examples on the page about rollups do what the page says."""

from __future__ import annotations

import psycopg

from tests.processes.guides import sql_blocks
from tests.processes.waiting import wait_for

HOURS = 365 * 24
SAMPLES = HOURS * 3 * 2 + 1


def test_a_year_of_hours_outlives_its_readings(cluster):
    create, late, stored, explain, retain, expired, daily, objects, joined, other, status = sql_blocks(
        "guides/rollups.md"
    )[:11]
    node, notices = cluster.nodes[0], []
    with psycopg.connect(node.dsn, autocommit=True) as session:
        session.add_notice_handler(lambda notice: notices.append(notice.message_primary))

        def run(statements):
            cursors = [session.execute(statement.encode()) for statement in statements]
            return [cursor.fetchall() for cursor in cursors if cursor.description]

        run(["SET search_path = rollups_guide", "SET GLOBAL cluster.retention.interval = '1s'"])
        try:
            run(create)
            assert "incremental" in notices[-1]
            assert run(late) == [[("boiler", 22), ("pump", 99)]]
            assert run(stored) == [[(SAMPLES,)]]
            assert "Rollup[rollups_guide.hourly" in str(run(explain))
            run(retain)
            wait_for(node, "SELECT min(ts) > now() - INTERVAL '63 days' FROM rollups_guide.readings", [[True]])
            [hours], [(rows, highest)] = run(expired)
            assert hours == (HOURS, SAMPLES, 99)
            assert rows < SAMPLES / 5
            assert highest == 22
            assert run(daily) == [[(SAMPLES,)]]
            assert run(other) == [[("pump", 99)]]
            assert [row[:3] for row in run(status)[0]] == [
                ("daily", True, None),
                ("hottest", False, None),
                ("hourly", True, None),
            ]
            assert run(objects) == [[("hall", 2, 21)]]
            wait_for(node, "SELECT count(*) FROM rollups_guide.samples", [[0]])
            assert run(objects[-1:]) == [[("hall", 2, 21)]]
            run(joined)
            assert notices[-1].endswith("is incremental")
            run(["UPDATE devices SET site = 'roof' WHERE name = 'pump'", "REFRESH TABLE devices"])
            assert run(["SELECT DISTINCT site FROM by_site ORDER BY 1"]) == [[("cellar",), ("roof",)]]
        finally:
            run(["DROP SCHEMA IF EXISTS rollups_guide CASCADE", "RESET GLOBAL cluster.retention.interval"])
