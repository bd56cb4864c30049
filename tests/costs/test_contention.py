"""Tests that waiting for a lock costs the same work for each request, however many clients wait.

Each mutant brings back one way in which that work has grown with the waiters, and the comparison has to find it.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from unittest import mock

import pytest
import trio

from cratepy.shards.transactions import deadlocks
from cratepy.shards.transactions.advisory_keeper import AdvisoryKeeper
from cratepy.shards.transactions.lock_lines import LockLines
from cratepy.shards.transactions.pins import LocalPins
from cratepy.shards.transactions.waiting import Waiting
from tests import effort
from tests.costs.contention import CONTENTIONS, Crowd, connect, run_cluster
from tests.named_limits import limits
from tests.simulation.nodes.protocol_clients import Refused

#: How much more work the larger crowd may cause. Their order of arrival alone changes it by about a tenth.
_GROWTH_MAX = 1.25


def find_growth(names: Iterable[str], *, nodes: int, many: int) -> list[str]:
    """Return the costs that are higher with many clients than with a few."""
    found = []

    async def script(world):
        crowd = Crowd(world)
        for name in names:
            await crowd.measure(CONTENTIONS[name], 6, idle_s=0)  # This compiles the statements.
            few, crowded = [await crowd.measure(CONTENTIONS[name], count) for count in (12, many)]
            if crowded.idle > _GROWTH_MAX * few.idle or crowded.request > _GROWTH_MAX * few.request:
                found.append(f"{name}: {few} with 12 clients, and {crowded} with {many}")

    # With this, already the few clients have as many transactions as a node checks at a time.
    with mock.patch.object(limits, "CHECKED_TRANSACTIONS_MAX", 4):
        run_cluster(script, nodes=nodes)
    return found


@pytest.mark.parametrize("nodes", [1, 3])
def test_the_costs_of_waiting_do_not_grow_with_the_waiters(nodes):
    # The short form gives each way of waiting to one size of cluster, and the seed decides to which.
    names = list(CONTENTIONS)
    names = effort.choose(short=names[(effort.seed(0) + nodes // 3) % 2 :: 2], long=names)
    assert not find_growth(names, nodes=nodes, many=effort.choose(short=60, long=600))


def _visit_all_waiters(real):
    def on_release(self, draft, deleted):
        for waiter in [waiter for lane in self.list_lanes() for waiter in lane]:
            self._find_blocked(waiter, waiter.ids)
        real(self, draft, deleted)

    return on_release


def _search_for_each_waiter(real):
    async def end_deadlocks(self):
        for _ in range(len(self._by_session)):
            await deadlocks.collect_waits(self._cluster)
        return await real(self)

    return end_deadlocks


def _visit_all_claims(real):
    def release(self, claim_ids):
        real(self, claim_ids)
        list(self.list_blocked())

    return release


#: The contention that shows each mutant, the function that it replaces, and a maker of the replacement.
_MUTANTS = {
    "a release visits all waiters": ("update", LockLines, "on_release", _visit_all_waiters),
    "each waiter searches": ("update", Waiting, "_end_deadlocks", _search_for_each_waiter),
    "all writers of a key try again": ("unique key", LockLines, "_begin_turn", lambda _real: lambda *_: None),
    "a commit visits all pins": ("update by search", LocalPins, "_settle", lambda _real: lambda *_: None),
    "an unlock visits all claims": ("advisory", AdvisoryKeeper, "release", _visit_all_claims),
}


@pytest.mark.parametrize("name", effort.choose(short=list(_MUTANTS)[:3], long=list(_MUTANTS)))
def test_the_comparison_finds_work_that_grows(name):
    contention, owner, attribute, make = _MUTANTS[name]
    with mock.patch.object(owner, attribute, make(getattr(owner, attribute))):
        assert find_growth([contention], nodes=1, many=effort.choose(short=120, long=600))


_COUNT = "UPDATE t SET n = n + 1 WHERE id = {} RETURNING n"
#: Requests that return a number which rises in the order in which they get their lock.
_NUMBERED = {
    "update": f"BEGIN; {_COUNT.format(1)}; COMMIT",
    "upsert": "BEGIN; INSERT INTO t VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET n = t.n + 1 RETURNING n; COMMIT",
    "no transaction": _COUNT.format(1),
    "advisory": f"BEGIN; SELECT pg_advisory_xact_lock(7); {_COUNT.format(2)}; COMMIT",
}


async def _check_order(world, count):
    """Let clients on all nodes ask for a lock one after the other, and check that they get it in that order."""
    holder, *others = [await connect(world, number) for number in range(count + 1)]
    numbers = [0] * count

    async def wait(index, name):
        await others[index].query(f"SET transactions = {'off' if name == 'no transaction' else 'on'}")
        numbers[index] = int((await others[index].query(_NUMBERED[name])).rows[-1][0])

    for name in _NUMBERED:
        await holder.query(f"BEGIN; {CONTENTIONS[name].holder}")
        with trio.fail_after(10):
            async with trio.open_nursery() as nursery:
                for index in range(count):
                    nursery.start_soon(wait, index, name)
                    await trio.sleep(0.05)
                await trio.sleep(2.3)
                await holder.query("COMMIT")
        assert numbers == sorted(set(numbers)), name


def test_waiters_do_not_fill_the_connections_between_nodes(monkeypatch):
    monkeypatch.setattr(limits, "TRANSPORT_HANDLERS_MAX", 8)
    monkeypatch.setattr(limits, "TRANSPORT_IN_FLIGHT_MAX", 16)
    run_cluster(partial(_check_order, count=54), nodes=3)


def test_a_waiter_keeps_its_place_when_its_request_is_renewed(monkeypatch):
    for module in ("lock_queues", "advisory_locks", "waiting"):
        monkeypatch.setattr(f"cratepy.shards.transactions.{module}.LOCK_REQUEST_S", 1.7)
    run_cluster(partial(_check_order, count=6), nodes=3)


def test_deadlocks_across_nodes_are_found_in_a_crowd():
    """Nine sessions share a row and all want to change it, while others queue for it. One of the nine succeeds."""
    failures = []

    async def script(world):
        clients = [await connect(world, number) for number in range(30)]
        for client in clients[:9]:
            await client.query("BEGIN; SELECT n FROM t WHERE id = 1 FOR SHARE")

        async def change(client):
            try:
                await client.query("UPDATE t SET n = n + 1 WHERE id = 1; COMMIT")
            except Refused as error:
                failures.append(str(error)[:5])
                await client.query("ROLLBACK")

        with trio.fail_after(5):
            async with trio.open_nursery() as nursery:
                for client in reversed(clients):
                    nursery.start_soon(change, client)
        assert (await clients[0].query("SELECT n FROM t WHERE id = 1")).rows == [["22"]]

    run_cluster(script, nodes=3)
    assert failures == ["40P01"] * 8
