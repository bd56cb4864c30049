"""The settings that an idle session keeps are bounded, and count as memory of its user."""

from __future__ import annotations

import pytest
import trio

from cratepy.resources.memory import LEDGER, Account, Use
from tests.costs.contention import connect, run_cluster
from tests.named_limits import limits
from tests.simulation.nodes.protocol_clients import Refused

_VALUE = "repeat('x', 200000) || '{number}'"
#: Each of these makes a transaction block keep one more large value.
HOARDS = {
    "set": f"SET a.b{{number}} = {_VALUE}",
    "set_config": f"SELECT length(set_config('a.b{{number}}', {_VALUE}, false))",
    "names": f"SELECT set_config('a.' || {_VALUE}, '', false)",
    "local": f"SET LOCAL a.b{{number}} = {_VALUE}",
    "hidden": f"SET a.b{{number}} = {_VALUE}; SET LOCAL a.b{{number}} = ''",
    "savepoints": f"SET a.b = {_VALUE}; SAVEPOINT s",
}


@pytest.fixture
def account(monkeypatch):
    monkeypatch.setitem(LEDGER.accounts, Use.SESSIONS, Account(4 * limits.MIB))
    monkeypatch.setattr(limits, "SAVEPOINT_SETTINGS_BYTES_MAX", 2 * limits.MIB)
    return LEDGER.accounts[Use.SESSIONS]


def test_settings_are_refused_beyond_their_limit_and_given_back(account):
    async def script(world):
        client = await connect(world, 0)
        for name, statement in HOARDS.items():
            await client.query("BEGIN")
            with pytest.raises(Refused, match=r"54000.*more than the limit"):
                [await client.query(statement.format(number=number)) for number in range(12)]
            assert account.reserved_bytes > 900_000, name
            await client.query("ROLLBACK")
            assert account.reserved_bytes < 1_000, name

    run_cluster(script, nodes=1)


def test_values_that_are_replaced_released_or_shared_do_not_add_up(account):
    async def script(world):
        client = await connect(world, 0)
        await client.query("BEGIN")
        for number in range(12):
            await client.query(f"SET a.b = {_VALUE}; SAVEPOINT s; RELEASE s".format(number=number))
        for number in range(12):
            await client.query(f"SET LOCAL a.c = {number}; SAVEPOINT s")
        await client.query("COMMIT")
        assert 200_000 < account.reserved_bytes < 201_000
        client.connection.close()
        await trio.sleep(1)
        assert account.reserved_bytes == 0

    run_cluster(script, nodes=1)


def test_many_sessions_of_a_user_leave_memory_to_the_others(account, monkeypatch):
    async def script(world):
        await (await connect(world, 0)).query("CREATE USER north; CREATE USER south")
        takers, other = [await connect(world, 0, "north") for _ in range(7)], await connect(world, 0, "south")
        monkeypatch.setattr(LEDGER, "measure_pressure", lambda *_: 0.7)
        with pytest.raises(Refused, match=r"53300.*settings hold too much"):
            [await client.query("SET a.b = repeat('x', 900000)") for client in takers]
        await other.query("SET a.b = repeat('x', 200000)")

    run_cluster(script, nodes=1)


def test_a_search_path_has_few_enough_schemas_for_the_event_loop():
    async def script(world):
        client = await connect(world, 0)
        await client.query("SELECT set_config('search_path', repeat('a,', 1000) || 'doc', false)")
        with pytest.raises(Refused, match=r"54000.*at most 1024 schemas"):
            await client.query("SELECT set_config('search_path', repeat('a,', 450000) || 'doc', false)")

    run_cluster(script, nodes=1)
