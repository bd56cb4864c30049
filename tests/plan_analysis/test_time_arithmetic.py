"""Repeats the same periods in several plans while partitions come and go, so that what they share has to follow."""

from cratepy.execution.multi_step import collect_rows
from cratepy.statements.session.session import Session
from cratepy.types.data_types import BIGINT
from tests.simulation.nodes.scripts import run_local_script

_DAY_MS = 86_400_000
_CONDITIONS = {
    "ts >= ($1 - 5)::timestamptz AND ts < $2::timestamptz": lambda time, start, end: start - 5 <= time < end,
    "ts >= ($2 - 5)::timestamptz AND $1 > 0": lambda time, _start, end: time >= end - 5,
    "ts > ($1 - 5)::timestamptz AND ts <= $2::timestamptz": lambda time, start, end: start - 5 < time <= end,
    "ts < ($1 - 5)::timestamptz OR ts >= $2::timestamptz": lambda time, start, end: not start - 5 <= time < end,
}


def test_plans_that_share_a_period_each_get_their_own_rows(tmp_path):
    async def script(node):
        await node.sql("""CREATE TABLE t (ts timestamptz, day timestamptz GENERATED ALWAYS AS date_trunc('day', ts))
            CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)""")
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        times = set()
        for day in (3, 1, 2, 1, 1):
            time = day * _DAY_MS
            await node.sql(
                f"DELETE FROM t WHERE day = {time}" if time in times else f"INSERT INTO t (ts) VALUES ({time})"
            )
            await node.sql("REFRESH TABLE t")
            times ^= {time}
            for period in ((_DAY_MS + 5, 3 * _DAY_MS), (2 * _DAY_MS, 2 * _DAY_MS)):
                for condition, holds in _CONDITIONS.items():
                    compiled = await session.compile(f"SELECT ts FROM t WHERE {condition}", (BIGINT, BIGINT))
                    found = await collect_rows(await session.execute(compiled, period))
                    assert {time for (time,) in found} == {time for time in times if holds(time, *period)}, condition

    run_local_script(script, tmp_path)
