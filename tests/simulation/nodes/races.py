"""Takes whole nodes into races that random histories reach too rarely."""

from __future__ import annotations

import contextlib
import itertools
from functools import partial
from typing import Any, Final
from unittest import mock

import trio

from cratepy.errors import CrateError
from tests.named_limits import limits
from tests.simulation.nodes.clients import Client
from tests.simulation.nodes.ledger import Ledger, Violation
from tests.simulation.nodes.lost_writes import ZERO, change_a_row_after_a_lost_write
from tests.simulation.nodes.scenarios import find_master, find_table, wait_all_started, wait_until
from tests.simulation.nodes.world import World

#: How long a client waits for a statement that a correct node may hold back.
_PATIENCE_S: Final = 3


async def lose_a_node_during_inserts(world: World, *, rows: int) -> None:
    """Keep three inserts in flight, and cut the power of a node at a moment that the seed chooses."""
    handler = find_master(world)
    await handler.sql("CREATE TABLE t (id INTEGER PRIMARY KEY) CLUSTERED INTO 6 SHARDS WITH (number_of_replicas = 1)")
    await wait_all_started(world)
    # A replica that was just made from files cannot tell whether it has a write of about that age.
    await trio.sleep(2 * limits.WRITE_REPEAT_MARGIN_S)
    keys: list[int] = []

    async def insert() -> None:
        while len(world.living) == len(world.names):
            new = range(len(keys), len(keys) + rows)
            keys.extend(new)
            assert await handler.sql("INSERT INTO t VALUES " + ", ".join(f"({key})" for key in new)) == rows

    # A simulated shard otherwise forgets its requests after three quiet seconds, which is less than a failover takes.
    with mock.patch.multiple(limits, SHARD_INACTIVE_S=300.0, SHARD_INACTIVE_CROWDED_S=60.0):
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(insert)
            await trio.sleep(world.chance.stream("moment").uniform(4, 8) * (world.network.delay_s[1] + world.sync_s))
            world.crash(next(node.name for node in world.living if node is not handler), is_power_cut=True)
    await handler.sql("REFRESH TABLE t")
    assert await handler.sql("SELECT id FROM t ORDER BY id") == [(key,) for key in keys]


async def use_a_deposed_primary(world: World, *, is_moved: bool) -> None:
    """Relocate or fail a primary without telling its node, and then use one row through the new and the old node."""
    master, client = find_master(world), Client(world, Ledger(), 1)
    await master.sql(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, words TEXT) CLUSTERED INTO 1 SHARDS "
        f"""WITH (number_of_replicas = {int(not is_moved)}, "routing.allocation.exclude._name" = '{master.name}')"""
    )
    await wait_all_started(world)
    await client.insert(master, 0)
    table = find_table(master, "t")
    (routing,) = table.routing
    old = next(node for node in world.living if node.cluster.node_id == routing.primary.node_id)
    new = next(node for node in world.living if node is not old and node is not master)
    show, held = old.cluster._apply, []

    def hide_the_next_term(state) -> None:
        is_deposed = state.tables[table.definition.uuid].routing[0].primary_term > routing.primary_term
        (held.append if is_deposed else show)(state)

    move = f"MOVE SHARD 0 FROM '{old.name}' TO '{new.name}'"
    cancel = f"CANCEL SHARD 0 ON '{old.name}' WITH (allow_primary = true)"
    with mock.patch.object(old.cluster._driver, "_on_apply", hide_the_next_term):
        await master.sql(f"ALTER TABLE t REROUTE {move if is_moved else cancel}")
        await wait_until(lambda: held and find_table(new, "t").routing[0].primary_term > routing.primary_term)
        for action, node in ((client.append, new), (client.read, old)) if is_moved else ((client.append, old),):
            with trio.move_on_after(_PATIENCE_S), contextlib.suppress(CrateError):
                await action(node, 0)
                if not is_moved:
                    # Whether such a write is then lost depends on which message arrives first.
                    raise Violation(f"{old.name} has acknowledged a write after another copy was promoted")
    show(held[-1])
    await wait_all_started(world)
    for node in world.living:
        await client.append(node, 0)
        await client.read(node, 0)


async def resume_a_replaced_primary(world: World) -> None:
    """Freeze a primary's node amid publications until it has been replaced, and read a changed row as it resumes.

    The seed chooses the node and the moment, and so the replies that are left unread in the node's sockets.
    """
    master, client = find_master(world), Client(world, Ledger(), 1)
    chance = world.chance.stream("moment")
    old = chance.choice(world.living)
    other = next(node for node in world.living if node is not old)
    await master.sql(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, words TEXT) CLUSTERED INTO 1 SHARDS "
        f"""WITH (number_of_replicas = 1, "routing.allocation.include._name" = '{old.name}')"""
    )
    await client.insert(master, 0)
    await master.sql('ALTER TABLE t RESET ("routing.allocation.include._name")')
    await wait_all_started(world)

    async def publish_states(name: str) -> None:
        for number in itertools.count():
            await master.sql(f"CREATE SCHEMA {name}{number}")

    async def read_through_the_old_node() -> None:
        with contextlib.suppress(CrateError):
            await client.read(old, 0)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(publish_states, "a")
        nursery.start_soon(publish_states, "b")
        await trio.sleep(chance.uniform(0.5, 1))
        nursery.cancel_scope.cancel()
    world.freezer.freeze(old.name)
    await wait_until(lambda: old.cluster.node_id not in other.cluster.state.nodes)
    await client.append(other, 0)
    removed_at, lease = other.cluster.state.version, old.cluster._driver.lease
    renew = lease.renew

    def renew_and_check(*arguments: Any) -> None:
        # The lease may end again within the same step, too soon for a read to show it.
        renew(*arguments)
        if old.cluster.has_lease and old.cluster.state.version < removed_at:
            world.fail(Violation(f"{old.name} has a lease, although its primary has been replaced"))

    with mock.patch.object(lease, "renew", renew_and_check):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read_through_the_old_node)
            await trio.sleep(0.1)
            world.freezer.resume(old.name)


#: The race that shows each of these mutants.
RACES: Final = {
    "a copy obeys a primary of an older term": partial(use_a_deposed_primary, is_moved=False),
    "a relocated primary leaves the in-sync set immediately": partial(use_a_deposed_primary, is_moved=True),
    "a late reply is taken for that of a newer request": partial(resume_a_replaced_primary),
    "a batch that shared a message is retried under a new id": partial(lose_a_node_during_inserts, rows=12),
    "a row is left unchanged because of a write that was lost": partial(
        change_a_row_after_a_lost_write,
        lost_write=ZERO,
        earlier_reads=0,
        statement="UPDATE t SET n = 11 WHERE id = 1 AND _version = 1",
        expected_rows=[(11,)],
    ),
}
