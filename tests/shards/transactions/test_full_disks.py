"""Tests a commit that meets a full disk before its decision, and one that meets it afterwards."""

import errno

import pytest
import trio

from cratepy.model.catalog.names import COMMIT_TABLE
from tests.shards.transactions.bank import TRANSFER, begin, commit, run_bank, sum_up
from tests.simulation.nodes.protocol_clients import Refused
from tests.simulation.nodes.scenarios import find_table

#: This is more than the space that a translog has reserved.
LARGE_ROW = "UPDATE b SET o = {s = (SELECT string_agg(md5(g::text), '') FROM generate_series(1, 20000) g)} WHERE id = 1"


def fill_disk(node, table):
    def refuse(call, path):
        if call in ("write", "reserve", "create") and table.definition.uuid in path:
            raise OSError(errno.ENOSPC, "No space left on device")

    node.disk.watcher = refuse


@pytest.mark.parametrize("is_one_record", [False, True])
def test_before_the_decision_nothing_is_left(is_one_record):
    async def script(node):
        await begin(node, *TRANSFER, "COMMIT")
        client = await begin(node, LARGE_ROW, *(() if is_one_record else TRANSFER))
        await trio.sleep(1)
        fill_disk(node, find_table(node, "b") if is_one_record else node.cluster.state.table(COMMIT_TABLE))
        assert await commit(client) == "53100"
        await begin(node, "SET lock_timeout = 100", *TRANSFER, "ROLLBACK")
        node.disk.watcher = None
        await begin(node, *TRANSFER, "COMMIT")
        assert await sum_up(node, "a", "b") == [-16, 16]
        assert await node.sql("SELECT count(o) FROM b") == [(0,)]

    run_bank(script)


def test_after_the_decision_the_rows_stay_locked_until_they_fit():
    async def script(node):
        client = await begin(node, LARGE_ROW, *(f"{statement} WHERE id = 1" for statement in TRANSFER))
        fill_disk(node, find_table(node, "b"))
        assert await commit(client) == "40003"
        with pytest.raises(Refused, match="55P03"):
            await begin(node, "SET lock_timeout = 100", "INSERT INTO b (id) VALUES (1)")
        reply = await client.query("SELECT (SELECT sum(v) FROM a), (SELECT sum(v) FROM b)")
        assert reply.rows == [["-1", "1"]]
        node.disk.watcher = None
        await begin(node, *TRANSFER, "COMMIT")
        assert await sum_up(node, "a", "b") == [-9, 9]

    run_bank(script)
