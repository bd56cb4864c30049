"""A write to a remote primary waits until that node has applied the state that makes its shard copy the primary."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import trio
import trio.testing

from cratepy.errors import RequestTimeout
from cratepy.model.cluster.state import ClusterState, ShardCopy, ShardRouting, TableState
from cratepy.shards.primary.local_primary import wait_for_primary
from tests.cluster.states import definition

UUID = "uuid-t"


def _state(copy_state: str, name: str = "a") -> ClusterState:
    copy = ShardCopy(allocation_id=name, node_id="n1", is_primary=True, state=copy_state)
    routing = ShardRouting(shard=0, primary_term=1, in_sync=(name, "b"), copies=(copy,))
    return ClusterState(version=1, tables={UUID: TableState(definition(shards=1), (routing,))})


class _Cluster:
    def __init__(self, state: ClusterState) -> None:
        self.state = state

    async def wait_for(self, predicate: Any, *, timeout_s: float) -> ClusterState:
        with trio.move_on_after(timeout_s):
            while not predicate(self.state):  # noqa: ASYNC110 - a fake
                await trio.sleep(0.01)
            return self.state
        raise RequestTimeout("too late")


def _ask(cluster: _Cluster, next_state: ClusterState | None = None) -> tuple[Any, float]:
    """Return whether the primary was found, and after how many simulated seconds.

    ``next_state`` arrives after 0.1 s.
    """
    store = SimpleNamespace(shard=lambda table_uuid, shard: copy)
    copy = SimpleNamespace(allocation_id="a")
    found = []

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            if next_state is not None:
                await trio.sleep(0.1)
                cluster.state = next_state

    async def ask() -> None:
        found.append(await wait_for_primary(cluster, store, UUID, 0, "a"))  # type: ignore[arg-type]
        found.append(trio.current_time())

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    return found[0] is copy, found[1]


def test_an_open_copy_is_not_the_primary_until_the_local_state_says_so() -> None:
    is_found, at = _ask(_Cluster(_state("initializing")), _state("started"))
    assert is_found
    assert at >= 0.1


def test_waiting_for_the_state_times_out() -> None:
    assert _ask(_Cluster(_state("initializing")))[0] is False


def test_a_started_primary_is_returned_and_a_demoted_one_is_refused_without_waiting() -> None:
    assert _ask(_Cluster(_state("started"))) == (True, 0)
    assert _ask(_Cluster(_state("started", name="other"))) == (False, 0)
