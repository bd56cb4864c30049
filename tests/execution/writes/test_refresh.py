"""Tests REFRESH and OPTIMIZE on a shard that is closed or damaged while they work on it."""

import msgspec
import pytest
import trio

from cratepy.errors import ShardFailed
from cratepy.model.plan.plans import OptimizePlan, RefreshPlan
from cratepy.storage.shard import Shard
from tests.execution.writes.fakes import open_cluster, table


@pytest.mark.parametrize("action", ["refresh", "optimize"])
def test_a_shard_that_is_closed_meanwhile_is_looked_up_again(tmp_path, monkeypatch, action):
    work = getattr(Shard, action)

    async def main():
        async with open_cluster(tmp_path, table(shards=1)) as cluster:
            state, writes = cluster.shared.state, cluster.first.writes
            (routing,) = state.tables[cluster.uuid].routing
            entry = msgspec.structs.replace(
                state.tables[cluster.uuid], routing=(msgspec.structs.replace(routing, copies=()),)
            )

            def close_first(shard, **options):
                trio.from_thread.run_sync(
                    cluster.shared.publish, msgspec.structs.replace(state, tables={cluster.uuid: entry})
                )
                cluster.first.store.close_copy(shard)
                return work(shard, **options)

            monkeypatch.setattr(Shard, action, close_first)
            tables = (cluster.uuid,)
            plan = RefreshPlan(tables=tables) if action == "refresh" else OptimizePlan(tables=tables, options={})
            result = await getattr(writes, action)(plan)
            assert result.warnings[0].startswith("skipped 1 unavailable shards")

    trio.run(main)


def test_a_shard_that_gets_a_new_primary_meanwhile_is_waited_for(tmp_path, monkeypatch):
    async def main():
        async with open_cluster(tmp_path, table(shards=1)) as cluster, trio.open_nursery() as nursery:
            state, writes, asked = cluster.shared.state, cluster.first.writes, []
            (routing,) = state.tables[cluster.uuid].routing
            new_primary = msgspec.structs.replace(routing.primary, state="initializing")
            moving = msgspec.structs.replace(routing, in_sync=(), copies=(new_primary,))
            entry = msgspec.structs.replace(state.tables[cluster.uuid], routing=(moving,))

            async def start_later():
                await trio.sleep(0.1)
                cluster.shared.publish(msgspec.structs.replace(state, version=state.version + 2))

            async def move_at_first(_node_id, _action, _handle, request, _timeout_s):
                asked.append(request.shards)
                if len(asked) > 1:
                    return []
                cluster.shared.publish(
                    msgspec.structs.replace(state, version=state.version + 1, tables={cluster.uuid: entry})
                )
                nursery.start_soon(start_later)
                return request.shards

            monkeypatch.setattr(writes, "_ask", move_at_first)
            result = await writes.refresh(RefreshPlan(tables=(cluster.uuid,)))
            assert (result.warnings, len(asked)) == ((), 2)

    trio.run(main)


def test_a_damaged_shard_is_an_error(tmp_path, monkeypatch):
    def fail(_shard):
        raise ShardFailed("a file is damaged")

    async def main():
        async with open_cluster(tmp_path, table(shards=1)) as cluster:
            monkeypatch.setattr(Shard, "refresh", fail)
            with pytest.RaisesGroup(ShardFailed, flatten_subgroups=True, allow_unwrapped=True):
                await cluster.first.writes.refresh(RefreshPlan(tables=(cluster.uuid,)))

    trio.run(main)
