"""Lets a user take all that they get of each pool that idle sessions can hold, and tests that others still get some."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from unittest import mock

import pytest
import trio

from cratepy.errors import TooManyRequests
from cratepy.execution import jobs
from cratepy.resources import user_shares
from cratepy.resources.memory import LEDGER, Account, Use
from cratepy.statements.client_memory import ClientMemory, KeptMemory
from tests.costs.contention import connect, run_cluster
from tests.named_limits import limits
from tests.simulation.nodes.protocol_clients import Refused

_SESSIONS = 3


@dataclass(frozen=True)
class Pool:
    """The statements that take from a pool, from large to small, and one by which another user needs a little of it.

    ``{number}`` stands for a number that is used only once.
    """

    takes: tuple[str, ...]
    need: str
    #: The SQLSTATE of a refusal.
    refusal: str
    #: True if the pool has a reserve, from which even a user without any share left gets that little.
    has_reserve: bool = True


_INSERT = "INSERT INTO u VALUES ({number}, '{number}' || repeat('x', %d))"
_CURSOR = "DECLARE c{number} NO SCROLL CURSOR FOR SELECT g FROM generate_series(1, 100000000) g"
POOLS = {
    "rows": Pool((_INSERT % 200_000, _INSERT % 70_000), _INSERT % 60_000, "53200"),
    "advisory locks": Pool(
        tuple(f"SELECT pg_advisory_xact_lock({{number}}, g) FROM generate_series(1, {count}) g" for count in (5, 1)),
        "SELECT pg_advisory_xact_lock({number})",
        "53300",
    ),
    "changes to the schema": Pool(
        ("CREATE VIEW v{number} AS SELECT 1",), "CREATE VIEW v{number} AS SELECT 1", "54000", False
    ),
    "cursors": Pool((_CURSOR,), "SELECT count(*) FROM t", "53300", False),
}


def find_stopped(names: Iterable[str], *, nodes: int) -> list[str]:
    """Return the refusals that users get while other sessions hold all that they could take."""
    found, numbers = [], itertools.count(1)

    async def fill(client, pool):
        await client.query("BEGIN")
        for statement in pool.takes:
            try:
                while True:
                    await client.query(f"SAVEPOINT s; {statement.format(number=next(numbers))}")
            except Refused as error:
                assert str(error).startswith(pool.refusal), error
                with suppress(Refused):
                    await client.query("ROLLBACK TO s")

    async def need(world, name, user):
        for number in range(nodes):
            client = await connect(world, number, user)
            try:
                await client.query(f"BEGIN; {POOLS[name].need.format(number=next(numbers))}; ROLLBACK")
            except Refused as error:
                found.append(f"{name} for {user}: {error}")

    async def script(world):
        admin = await connect(world, 0)
        await admin.query("CREATE USER north; CREATE USER south; GRANT ALL TO north, south")
        for name in names:
            takers = [await connect(world, number, "north") for number in range(_SESSIONS)]
            await fill(takers[0], POOLS[name])
            if POOLS[name].has_reserve:
                await need(world, name, "north")
            for client in takers[1:]:
                await fill(client, POOLS[name])
            await need(world, name, "south")
            for client in takers:
                await client.query("ROLLBACK")
            await need(world, name, "north")

    with (
        mock.patch.dict(LEDGER.accounts, {Use.TRANSACTIONS: Account(2 * limits.MIB)}),
        mock.patch.object(limits, "ADVISORY_LOCKS_MAX", 64),
        mock.patch.object(limits, "CLUSTER_STEPS_MAX", 8),
        mock.patch.dict(jobs.JobRegistry.__init__.__kwdefaults__, jobs_max=12),
    ):
        run_cluster(script, nodes=nodes)
    return found


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_user_leaves_a_part_of_each_pool_to_the_others(nodes):
    assert not find_stopped(POOLS, nodes=nodes)


@pytest.mark.parametrize("name", POOLS)
def test_without_shares_a_user_stops_the_others(name, monkeypatch):
    monkeypatch.setattr(user_shares, "USER_SHARE", 1.0)
    monkeypatch.setattr(user_shares, "POOL_RESERVE_FRACTION", 2**62)
    assert any("for south" in refusal for refusal in find_stopped([name], nodes=1))


def test_cursors_within_a_share_are_not_refused_on_a_full_node(monkeypatch):
    trio.run(_fill_with_cursors, monkeypatch)


async def _fill_with_cursors(monkeypatch):
    monkeypatch.setitem(LEDGER.accounts, Use.SESSIONS, Account(64 * limits.MIB))
    memory = ClientMemory()
    for _ in range(100):  # A node with room lends far more than the account has.
        KeptMemory(memory, "north").grow(2 * limits.MIB)
    monkeypatch.setattr(LEDGER, "measure_pressure", lambda: 0.7)
    with pytest.raises(TooManyRequests):
        KeptMemory(memory, "north").grow(2 * limits.MIB)
    KeptMemory(memory, "north").grow(100)
    with pytest.raises(TooManyRequests):
        [KeptMemory(memory, "north").grow(limits.MIB) for _ in range(10)]
    KeptMemory(memory, "south").grow(8 * limits.MIB)
