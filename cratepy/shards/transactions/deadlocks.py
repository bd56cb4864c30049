"""Finds the deadlocks of the cluster, and chooses their victims.

Only a session that somebody waits for can be on a cycle. A search therefore asks all nodes for these *blockers* first,
and then for their waits alone. A thousand clients that queue for one row add nothing to it. Every node computes the
same victims, and ends only the waits of its own sessions, so no node has to coordinate that.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, PeerUnavailable, RequestTimeout
from cratepy.runtime.tasks import run_concurrently
from cratepy.shards.transactions import messages
from cratepy.shards.transactions.messages import SessionId, Sessions, WaitGroup, WaitGroups

#: How long a statement waits before it can be a victim, and a search for a node's answer. It is PostgreSQL's default.
DEADLOCK_CHECK_S: Final = 1.0

#: A session, or the subject of a group. Waiters point to their group, and that to its holders.
_Vertex = SessionId | str


async def find_victims(cluster: ClusterService, local: Set[SessionId]) -> list[tuple[SessionId, int]]:
    """Return the sessions that have to give up, each with the wall time at which its wait began.

    The search ends early if none of the ``local`` sessions, which wait on this node, can be among them.
    """
    replies = await _ask_all(cluster, messages.BLOCKERS, Sessions(), Sessions)
    blockers = sorted({session for reply in replies for session in reply.ids or ()})
    if local.isdisjoint(blockers) or not choose_victims(groups := await collect_waits(cluster, blockers)):
        return []
    # The nodes answer at different moments. Waits that are in two rounds have all existed between them.
    return choose_victims(_intersect(groups, await collect_waits(cluster, blockers)))


async def collect_waits(cluster: ClusterService, sessions: Sequence[SessionId] | None = None) -> list[WaitGroup]:
    """Return the waits of some sessions, or of all, on the nodes that answer."""
    request = Sessions(None if sessions is None else list(sessions))
    return [group for reply in await _ask_all(cluster, messages.WAITS, request, WaitGroups) for group in reply.groups]


async def _ask_all[T](cluster: ClusterService, action: str, request: Sessions, reply_type: type[T]) -> list[T]:
    replies: list[T] = []

    async def ask(node_id: str) -> None:
        with suppress(PeerUnavailable, RequestTimeout, CrateError):
            replies.append(
                await cluster.transport.request(
                    node_id, action, request, reply_type=reply_type, timeout_s=DEADLOCK_CHECK_S
                )
            )

    await run_concurrently(sorted(cluster.state.nodes), ask)
    return replies


def _intersect(first: Collection[WaitGroup], second: Collection[WaitGroup]) -> list[WaitGroup]:
    earlier = {group.subject: group for group in first}
    return [
        replace(
            group,
            waiters=sorted(set(group.waiters).intersection(known.waiters)),
            holders=tuple(sorted(set(group.holders).intersection(known.holders))),
        )
        for group in second
        if (known := earlier.get(group.subject)) is not None
    ]


def choose_victims(groups: Collection[WaitGroup]) -> list[tuple[SessionId, int]]:
    """Return one wait of each set of sessions that all wait for each other, directly or through others.

    As in PostgreSQL, that is the first whose first check comes after the cycle has closed. If A waits from 0 s and B
    from 0.3 s, it is A. If B waits from 2 s, it is B.
    """
    edges: dict[_Vertex, list[_Vertex]] = {}
    starts: dict[_Vertex, list[tuple[int, SessionId]]] = {}
    for group in groups:
        edges.setdefault(group.subject, []).extend(group.holders)
        for session, since_ms in group.waiters:
            edges.setdefault(session, []).append(group.subject)
            starts.setdefault(session, []).append((since_ms, session))
    victims = []
    for component in _list_components(edges):
        # A session can wait for its own last transaction, whose end is still under way, or for a row that it shares.
        if len(members := [vertex for vertex in component if vertex in starts]) > 1:
            waits = [start for member in members for start in starts[member]]
            # The latest wait has closed the cycle. Of those whose first check came after that, the earliest loses.
            closed_ms, _ = max(waits)
            since_ms, victim = min(start for start in waits if start[0] + DEADLOCK_CHECK_S * 1000 > closed_ms)
            victims.append((victim, since_ms))
    return sorted(victims)


def _list_components(edges: Mapping[_Vertex, Sequence[_Vertex]]) -> Iterator[list[_Vertex]]:
    """Yield the strongly connected components of a graph, by Kosaraju's algorithm."""
    seen: set[_Vertex] = set()
    finished = [vertex for start in edges for vertex in _walk(edges, start, seen)]
    backwards: dict[_Vertex, list[_Vertex]] = {}
    for source, targets in edges.items():
        for target in targets:
            backwards.setdefault(target, []).append(source)
    seen.clear()
    for start in reversed(finished):
        if component := list(_walk(backwards, start, seen)):
            yield component


def _walk(edges: Mapping[_Vertex, Sequence[_Vertex]], start: _Vertex, seen: set[_Vertex]) -> Iterator[_Vertex]:
    """Yield the vertices that can be reached and have not been seen, each after all that it leads to."""
    path = [] if start in seen else [(start, iter(edges.get(start, ())))]
    seen.add(start)
    while path:
        if (following := next(path[-1][1], None)) is None:
            yield path.pop()[0]
        elif following not in seen:
            seen.add(following)
            path.append((following, iter(edges.get(following, ()))))
