"""The copies of one shard: which is the primary, which replicas there are, and on which nodes. Pure functions of its routing.

In: the routing of a shard, what happened, and a :class:`Placement` that says which nodes there are. Out: the routing after
it. The first of ``copies`` is the primary. The rules that keep every acknowledged write:

* ``in_sync`` names the copies that have them all. Only one of these becomes primary: a started replica at once, else one on
  the disk of its node. Without any of them the shard stays unassigned; an empty copy never replaces data.
* Every new primary has a new ``primary_term``, so that whoever acted as primary before is fenced.
* A copy enters ``in_sync`` when the primary has found it complete. It leaves when the primary goes on without it, and
  only the primary of the current term may ask for that; a node that is gone is not reason enough.

A copy moves in that another one is made on the new node and takes its place when it is complete. If it was the primary, the new one leads
at once, and the old one goes on to count until its node has said that it answers nobody any more.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.cluster.deciders import TableDeciders
from cratepy.errors import VersionConflict
from cratepy.model.commands import CopyStale, StartedCopy
from cratepy.model.state import NodeInfo, ShardCopy, ShardRouting
from cratepy.records import dataclass

replace = msgspec.structs.replace

#: Why a copy has no node: its node may come back with its data, and is waited for.
NODE_LEFT: Final = "node left"
#: Why a copy goes that was the primary: another one has taken its place.
MOVED: Final = "moved"
#: Why a copy has no node: the cluster state had forgotten it, and its node reported it when the primary was lost.
FOUND: Final = "found on disk"
#: A replica that failed so often on a node is made anew, elsewhere if there is another one.
_SAME_NODE_ATTEMPTS: Final = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Placement:
    """Where copies of a table may go. ``rank`` orders nodes, the best first."""

    table_uuid: str
    #: Of the state that is being made: new copies get names of it.
    version: int
    nodes: Mapping[str, NodeInfo]
    data_nodes: Sequence[str]
    rank: Callable[[str], Any]
    deciders: TableDeciders
    #: Attempts to use a copy where its data is.
    retries_max: int = limits.ALLOCATION_RETRIES_MAX
    #: Whether the number of replicas follows the number of data nodes, as with ``0-1``.
    has_replica_range: bool = False

    def has(self, node_id: str | None) -> bool:
        """Whether the node is here and keeps data."""
        node = self.nodes.get(node_id or "")
        return node is not None and node.is_data

    def best(self, copies: Sequence[ShardCopy], copy: ShardCopy, *, is_moving: bool = False) -> str | None:
        """A node for one of the shard's copies, not the last one unless there is no other; None if no node may have it."""
        deciders, moving = self.deciders, copy if is_moving else None
        if not is_moving and deciders.against_making(is_primary=copy.is_primary) is not None:
            return None
        free = [node_id for node_id in self.data_nodes if deciders.allows(node_id, copies, moving)]
        last = copy.last_node_id
        return min(
            free,
            key=lambda node_id: (node_id == last, deciders.shares_host(node_id, copies), self.rank(node_id)),
            default=None,
        )

    def new_id(self, routing: ShardRouting) -> str:
        """The name of a new copy of the shard: the same on whichever master computes this state, and never used before.

        Several commands make one version of the state, so the version alone does not tell it from the copies there are.
        """
        taken = {*routing.in_sync, *(copy.allocation_id for copy in routing.copies)}
        prefix = f"{self.table_uuid}/{routing.shard}/{self.version}/{routing.primary_term}"
        digests = (hashlib.blake2b(f"{prefix}/{n}".encode(), digest_size=15).digest() for n in range(len(taken) + 1))
        return next(name for digest in digests if (name := base64.urlsafe_b64encode(digest).decode()) not in taken)


def unassigned_copy(reason: str, *, is_primary: bool = False) -> ShardCopy:
    """A copy that is wanted and has no name, place or data yet."""
    return ShardCopy(allocation_id="", node_id=None, is_primary=is_primary, state="unassigned", reason=reason)


def settled_copies(routing: ShardRouting, replicas: int, place: Placement) -> ShardRouting:
    """The shard with a primary if it can have one, as many replicas as are wanted, and nodes for those that can begin."""
    routing = _with_sensible_moves(_with_primary(_with_as_many(routing, replicas, place), place))
    return _with_replica_nodes(routing, place) if routing.copies[0].state == "started" else routing


def _with_as_many(routing: ShardRouting, replicas: int, place: Placement) -> ShardRouting:
    primary, *others = (copy for copy in routing.copies if not copy.is_extra)
    extra = [copy for copy in routing.copies if copy.is_extra]
    if len(others) == replicas:
        return routing
    if len(others) < replicas:
        added = [unassigned_copy("replica added")] * (replicas - len(others))
        return replace(routing, copies=(primary, *others, *added, *extra))
    # Started ones stay, and of the others those that hold data.
    worth = {"started": 0, "initializing": 1, "unassigned": 2}
    kept = sorted(others, key=lambda copy: (worth[copy.state], copy.allocation_id not in routing.in_sync))[:replicas]
    if primary.node_id is None and any(copy.allocation_id for copy in others):
        return routing  # One of them may have to become the primary first.
    copies = (primary, *(copy for copy in others if any(copy is one for one in kept)), *extra)
    if not place.has_replica_range:
        return replace(routing, copies=copies, in_sync=_known(routing.in_sync, copies))
    # A copy that goes because its node left stays in sync until the primary writes without it: it may be the last one.
    removed = {copy.allocation_id for copy in others if copy.node_id is not None and copy not in kept}
    return replace(routing, copies=copies, in_sync=tuple(name for name in routing.in_sync if name not in removed))


def _with_sensible_moves(routing: ShardRouting) -> ShardRouting:
    """Without copies that were to take the place of one that is not there any more."""
    started = {copy.allocation_id for copy in routing.copies if copy.state == "started"}
    copies = tuple(copy for copy in routing.copies if not copy.replaces or copy.replaces in started)
    return routing if len(copies) == len(routing.copies) else replace(routing, copies=copies)


def _known(in_sync: tuple[str, ...], copies: Sequence[ShardCopy]) -> tuple[str, ...]:
    names = {copy.allocation_id for copy in copies}
    return tuple(name for name in in_sync if name in names)


def _with_primary(routing: ShardRouting, place: Placement) -> ShardRouting:
    primary = routing.copies[0]
    if primary.node_id is not None:
        return routing
    if not routing.in_sync:
        return _with_empty_primary(routing, place)
    complete = [copy for copy in routing.copies if copy.allocation_id in routing.in_sync]
    for copy in sorted(complete, key=lambda copy: place.rank(copy.node_id or "")):
        if copy.state == "started" and place.has(copy.node_id):
            return _led_by(routing, copy, copy)
    for copy in complete:
        # It may have just begun to follow the primary that is gone.
        node_id = copy.last_node_id if copy.node_id is None else copy.node_id
        if place.has(node_id) and copy.failed_attempts < place.retries_max:
            return _led_by(routing, copy, replace(copy, node_id=node_id, state="initializing", last_node_id=None))
    return routing


def _with_empty_primary(routing: ShardRouting, place: Placement) -> ShardRouting:
    """Nothing was ever acknowledged on this shard, so an empty copy loses nothing."""
    copy = routing.copies[0]
    node_id = place.best(routing.copies, copy)
    if node_id is None or copy.failed_attempts >= place.retries_max:
        return routing
    name = place.new_id(routing)
    return _led_by(
        routing,
        copy,
        replace(copy, allocation_id=name, node_id=node_id, state="initializing", last_node_id=None),
    )


def lacks_primary(routing: ShardRouting) -> bool:
    """Return True if the shard has had data, and no node has or is opening its primary."""
    return routing.copies[0].node_id is None and bool(routing.in_sync)


def with_found_copy(routing: ShardRouting, allocation_id: str, *, node_id: str) -> ShardRouting:
    """Return the routing of a shard without a primary, knowing that the node has this copy on its disk.

    The in-sync set does not change. The copy replaces an outdated one on the same node: the node reports its best.
    """
    if not lacks_primary(routing):
        return routing
    known = next((copy for copy in routing.copies if copy.allocation_id == allocation_id), None)
    if known is not None and (known.node_id or known.last_node_id):
        return routing
    found = replace(known or unassigned_copy(FOUND), allocation_id=allocation_id, last_node_id=node_id)
    primary, *others = (found if copy is known else copy for copy in routing.copies)
    kept = [
        copy
        for copy in others
        if copy is found or copy.allocation_id in routing.in_sync or node_id not in (copy.node_id, copy.last_node_id)
    ]
    if known is None:
        vacant = next((index for index, copy in enumerate(kept) if not copy.allocation_id), len(kept))
        kept[vacant : vacant + 1] = [found]
    return replace(routing, copies=(primary, *kept))


def with_forced_primary(routing: ShardRouting, copy: ShardCopy | None, node_id: str, place: Placement) -> ShardRouting:
    """The shard led by a copy that may lack acknowledged writes, or (None) by an empty one: what an operator asks for when nothing else is left."""
    if copy is None:
        copy = routing.copies[0]
        name = place.new_id(routing)
    else:
        name = copy.allocation_id
    new = replace(
        copy, allocation_id=name, node_id=node_id, state="initializing", last_node_id=None, failed_attempts=0, reason=""
    )
    in_sync = (name,) if name == copy.allocation_id else ()
    return _led_by(replace(routing, in_sync=in_sync), copy, new)


def _led_by(routing: ShardRouting, old: ShardCopy, new: ShardCopy) -> ShardRouting:
    """``new`` takes the place of ``old`` and leads, under the next term."""
    others = [
        replace(copy, is_primary=False) if copy.is_primary else copy for copy in routing.copies if copy is not old
    ]
    return replace(routing, primary_term=routing.primary_term + 1, copies=(replace(new, is_primary=True), *others))


def _with_replica_nodes(routing: ShardRouting, place: Placement) -> ShardRouting:
    if place.deciders.against_making(is_primary=False) is not None:
        return routing
    copies = list(routing.copies)
    for number, copy in enumerate(copies):
        if copy.node_id is not None or copy.failed_attempts >= place.retries_max:
            continue
        taken = {other.node_id for other in copies}
        may_return = copy.failed_attempts < _SAME_NODE_ATTEMPTS and copy.last_node_id not in taken
        if copy.allocation_id and may_return and place.has(copy.last_node_id):
            # It has most of its data, and is told the rest.
            copies[number] = replace(copy, node_id=copy.last_node_id, state="initializing", last_node_id=None)
        elif not (copy.reason == NODE_LEFT and copy.last_node_id is not None and not place.has(copy.last_node_id)):
            node_id = place.best(copies, copy)
            if node_id is not None:
                name = place.new_id(replace(routing, copies=tuple(copies)))
                copies[number] = replace(
                    copy, allocation_id=name, node_id=node_id, state="initializing", last_node_id=None
                )
    return replace(routing, copies=tuple(copies)) if any(map(_is_other, copies, routing.copies)) else routing


def _is_other(one: ShardCopy, other: ShardCopy) -> bool:
    return one is not other


def with_started(routing: ShardRouting, started: StartedCopy) -> ShardRouting:
    """The copy is open, a replica complete. News of a copy that is not initializing under its term changes nothing."""
    for place, copy in enumerate(routing.copies):
        if copy.allocation_id != started.allocation_id:
            continue
        if copy.state != "initializing" or routing.primary_term != started.primary_term:
            return routing
        if started.attempt not in (None, copy.attempt):
            return routing  # It was struck off since, and has missed writes.
        if copy.replaces:
            return _with_place_taken(routing, copy)
        changed = replace(copy, state="started", reason="", failed_attempts=0)
        copies = (*routing.copies[:place], changed, *routing.copies[place + 1 :])
        if copy.is_primary:
            # A copy that used up its attempts trying to lead can be made anew of this one.
            copies = tuple(
                replace(one, failed_attempts=min(one.failed_attempts, _SAME_NODE_ATTEMPTS)) for one in copies
            )
        # Names without a copy are of nodes that were not waited for; there are enough complete ones without them.
        in_sync = _known(routing.in_sync, copies)
        if started.allocation_id not in in_sync:
            in_sync = (*in_sync, started.allocation_id)
        return replace(routing, in_sync=in_sync, copies=copies)
    return routing


def _with_place_taken(routing: ShardRouting, new: ShardCopy) -> ShardRouting:
    """The new copy is complete and takes the place of the one that it was made for."""
    (old,) = (copy for copy in routing.copies if copy.allocation_id == new.replaces)
    others = [copy for copy in routing.copies if copy is not new and copy is not old]
    started = replace(new, state="started", reason="", replaces="")
    if not old.is_primary:
        in_sync = (*(name for name in routing.in_sync if name != old.allocation_id), new.allocation_id)
        return replace(routing, in_sync=in_sync, copies=(*others, started))
    in_sync = (*routing.in_sync, new.allocation_id)
    return with_successor(replace(routing, in_sync=in_sync, copies=(old, *others, started)), started)


def with_successor(routing: ShardRouting, successor: ShardCopy) -> ShardRouting:
    """The shard led by another complete copy, while the node of the old primary is well.

    The old one may still be read: until its node says that it is not, the new one can confirm nothing that it lacks.
    """
    old = routing.copies[0]
    others = [copy for copy in routing.copies[1:] if copy is not successor]
    leaving = replace(old, is_primary=False, state="leaving", reason=MOVED)
    return replace(
        routing,
        primary_term=routing.primary_term + 1,
        copies=(replace(successor, is_primary=True), *others, leaving),
    )


def with_move(routing: ShardRouting, copy: ShardCopy, node_id: str, place: Placement) -> ShardRouting:
    """The shard with another copy on this node, which takes the place of ``copy`` once it is complete."""
    assert copy.state == "started"
    new = ShardCopy(
        allocation_id=place.new_id(routing),
        node_id=node_id,
        is_primary=False,
        state="initializing",
        replaces=copy.allocation_id,
    )
    return replace(routing, copies=(*routing.copies, new))


def with_failed(routing: ShardRouting, allocation_id: str, *, term: int, reason: str) -> ShardRouting:
    """Its node cannot use the copy."""
    if routing.primary_term != term:
        return routing
    failed = next((copy for copy in routing.copies if copy.allocation_id == allocation_id), None)
    if failed is None or failed.node_id is None:
        return routing
    if failed.is_extra:
        return replace(routing, copies=tuple(copy for copy in routing.copies if copy is not failed))
    copies = tuple(_without_node(copy, reason) if copy is failed else copy for copy in routing.copies)
    return replace(routing, copies=copies)


def _without_node(copy: ShardCopy, reason: str) -> ShardCopy:
    return replace(
        copy,
        node_id=None,
        state="unassigned",
        reason=reason,
        last_node_id=copy.node_id,
        failed_attempts=copy.failed_attempts + 1,
        attempt=copy.attempt + 1,
    )


def without_stale(routing: ShardRouting, stale: CopyStale) -> ShardRouting:
    """The shard whose primary acknowledges writes without this copy from now on. Raises VersionConflict: it is not the primary."""
    primary = routing.copies[0]
    if routing.primary_term != stale.primary_term or primary.allocation_id != stale.primary_allocation_id:
        raise VersionConflict(f"{stale.primary_allocation_id} is no longer the primary of shard {routing.shard}")
    assert stale.allocation_id != primary.allocation_id
    in_sync = tuple(name for name in routing.in_sync if name != stale.allocation_id)
    changed = with_failed(routing, stale.allocation_id, term=stale.primary_term, reason=stale.reason)
    return changed if in_sync == routing.in_sync else replace(changed, in_sync=in_sync)


def not_waiting(routing: ShardRouting, node_ids: Collection[str]) -> ShardRouting:
    """The shard that does not wait for its replicas on these nodes any more."""
    copies = tuple(
        replace(copy, last_node_id=None)
        if not copy.is_primary and copy.node_id is None and copy.last_node_id in node_ids
        else copy
        for copy in routing.copies
    )
    return replace(routing, copies=copies) if any(map(_is_other, copies, routing.copies)) else routing
