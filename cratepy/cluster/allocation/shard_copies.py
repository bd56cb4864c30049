"""Decides which copy of a shard is the primary, which replicas exist and on which nodes, as pure functions of its
routing.

Each function takes a shard's routing, an event, and sometimes a :class:`Placement` that describes the nodes, and
returns the new routing. The first of ``copies`` is the primary. These rules preserve every acknowledged write:

- ``in_sync`` names the copies that hold all acknowledged writes, and only such a copy can become primary: a started
  replica immediately, or else one on the disk of its node. Without one the shard stays unassigned; an empty copy never
  replaces data.
- Every new primary gets a new ``primary_term``, which fences the previous primary.
- A copy enters ``in_sync`` when the primary reports that it has caught up. It leaves when the primary continues without
  it, which only the primary of the current term may request. The loss of its node is not enough.
- The *initial replicas* of a shard are assigned in the state that starts its empty primary. Every write waits for them,
  so they too can become primary, even before they have started.

To relocate a copy, a new one is created on the target node and replaces the source once it is in sync. If the source
was the primary, the new copy is promoted immediately, and the old one stays in sync until its node reports that it no
longer serves reads.
"""

from __future__ import annotations

import base64
import hashlib
import operator
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.cluster.allocation.deciders import TableDeciders
from cratepy.errors import VersionConflict
from cratepy.model.cluster.commands import CopyStale, OutdatedPrimary, StartedCopy
from cratepy.model.cluster.state import NodeInfo, ShardCopy, ShardRouting
from cratepy.support.records import dataclass

replace = msgspec.structs.replace

#: The reason for an unassigned copy whose node left. Allocation waits for the node, which may return with its data.
NODE_LEFT: Final = "node left"
#: The reason for a former primary that is leaving because another copy has replaced it.
MOVED: Final = "moved"
#: The reason for an unassigned copy that was missing from the cluster state until its node reported it after the
#: primary was lost.
FOUND: Final = "found on disk"
#: The reason for a copy that an operator has unassigned.
CANCELLED: Final = "cancelled"
#: The reason of an initial replica. It names the term, because only that term's primary has promised to wait for it.
_INITIAL: Final = "created together with the primary of term {}"
#: The reason of a primary that has been compared with the previous one, and of the copies that it has replaced.
NEWEST: Final = "it has the latest operations"
_OUTDATED: Final = "another copy has later operations"
#: The reason that a started primary has until a replica starts, if it may be from an older image of its disk.
UNCOMPARED: Final = "it was opened while all other in-sync copies were away, and may lack their latest writes"
_DISPLACED: Final = "its node is needed for the primary"
#: After this many failures on one node, a replica is recreated from scratch, on another node if possible.
SAME_NODE_ATTEMPTS: Final = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Placement:
    """The nodes and rules for placing the shard copies of one table.

    ``rank`` is a sort key that puts the best node first. ``sort_nodes`` lazily puts sorted node ids in that order.
    """

    table_uuid: str
    #: The version of the state being built. New allocation ids are derived from it.
    version: int
    nodes: Mapping[str, NodeInfo]
    data_nodes: Sequence[str]
    rank: Callable[[str], Any]
    sort_nodes: Callable[[Sequence[str]], Iterable[str]]
    deciders: TableDeciders
    #: The maximum number of attempts to use a copy on the node that has its data.
    retries_max: int = limits.ALLOCATION_RETRIES_MAX
    #: True if the number of replicas follows the number of data nodes, as with ``0-1``.
    has_replica_range: bool = False
    #: True if the rows are in a repository, so that a new primary has them all.
    is_remote: bool = False
    #: The nodes that have stopped responding to the master.
    avoided: Collection[str] = ()

    def has_data_node(self, node_id: str | None) -> bool:
        """Return True if the node is a data node of the cluster."""
        node = self.nodes.get(node_id or "")
        return node is not None and node.is_data

    def rank_successor(self, node_id: str) -> tuple[bool, bool, Any]:
        """Return a sort key that puts the node of the best replica to promote first.

        A replica whose disk fills up completely is only dropped, but such a primary refuses all writes.
        """
        return node_id in self.avoided, self.deciders.is_above_flood_stage(node_id), self.rank(node_id)

    def choose_node(self, copies: Sequence[ShardCopy], copy: ShardCopy, *, is_moving: bool = False) -> str | None:
        """Return the best node for ``copy``, one of the shard's ``copies``, or None if no node is allowed.

        The node that last held the copy is chosen only if there is no other. With ``is_moving``, choose the target of a
        relocation, for which ``routing.allocation.enable`` is not checked.
        """
        deciders, moving = self.deciders, copy if is_moving else None
        if not is_moving and deciders.reason_allocation_disabled(is_primary=copy.is_primary) is not None:
            return None
        second_best: dict[tuple[bool, bool], str] = {}
        for node_id in self.sort_nodes(deciders.find_candidates(copies, moving)):
            if deciders.allows(node_id, copies, moving):
                drawbacks = node_id == copy.last_node_id, deciders.shares_host(node_id, copies)
                if not any(drawbacks):
                    return node_id
                second_best.setdefault(drawbacks, node_id)
        return second_best[min(second_best)] if second_best else None

    def new_allocation_id(self, routing: ShardRouting) -> str:
        """Return an unused allocation id for a new copy of the shard. Any master that computes this state gets the same
        id.

        Several commands can share one state version, so the version alone does not make the id unique.
        """
        taken = {*routing.in_sync, *(copy.allocation_id for copy in routing.copies)}
        prefix = f"{self.table_uuid}/{routing.shard}/{self.version}/{routing.primary_term}"
        digests = (hashlib.blake2b(f"{prefix}/{n}".encode(), digest_size=15).digest() for n in range(len(taken) + 1))
        return next(name for digest in digests if (name := base64.urlsafe_b64encode(digest).decode()) not in taken)


def unassigned_copy(reason: str, *, is_primary: bool = False) -> ShardCopy:
    """Return a placeholder for a required shard copy that has no allocation id, node or data yet."""
    return ShardCopy(allocation_id="", node_id=None, is_primary=is_primary, state="unassigned", reason=reason)


def is_waiting_for_node(copy: ShardCopy, nodes: Collection[str]) -> bool:
    """Return True if the copy is a replica that is unassigned because its node left, and that node is
    not in ``nodes``.
    """
    last = copy.last_node_id
    return copy.reason == NODE_LEFT and last is not None and last not in nodes and not copy.is_primary


def mark_initial_replicas(routing: ShardRouting) -> ShardRouting:
    """Make the replicas that have just been assigned the initial ones of a primary that has not taken a write yet."""
    reason = _INITIAL.format(routing.primary_term)
    copies = (replace(copy, reason=reason) if copy.state == "initializing" else copy for copy in routing.copies)
    return replace(routing, copies=tuple(copies))


def list_initial_replicas(routing: ShardRouting) -> list[ShardCopy]:
    """Return the replicas that have not started yet, but that every write to the shard has waited for."""
    return [
        copy
        for copy in routing.copies
        if copy.state == "initializing" and copy.reason == _INITIAL.format(routing.primary_term)
    ]


def allocate_copies(routing: ShardRouting, replicas: int, place: Placement) -> ShardRouting:
    """Return the shard's routing with a primary if one is available, ``replicas`` replicas, and nodes for the replicas
    that can start.
    """
    if place.is_remote:
        return _allocate_remote(routing, place)
    routing = _drop_orphaned_relocations(_assign_primary(_adjust_replica_count(routing, replicas, place), place))
    return _assign_replicas(routing, place) if routing.copies[0].state == "started" else routing


def _allocate_remote(routing: ShardRouting, place: Placement) -> ShardRouting:
    """Return the routing of a cold shard with only a primary, which is a new copy if it had none.

    It needs no space and no recovery, so it goes to any data node rather than stay unassigned.
    """
    primary = routing.copies[0]
    if primary.node_id is None and primary.failed_attempts < place.retries_max:
        is_back = not primary.failed_attempts and place.has_data_node(primary.last_node_id)
        others = (node_id for node_id in place.sort_nodes(place.data_nodes) if place.has_data_node(node_id))
        node_id = primary.last_node_id if is_back else place.choose_node((primary,), primary) or next(others, None)
        if node_id is not None:
            return assign_remote_copy(routing, node_id, place, failed_attempts=primary.failed_attempts)
    in_sync = () if primary.node_id is None else _filter_existing_ids(routing.in_sync, (primary,))
    is_settled = len(routing.copies) == 1 and in_sync == routing.in_sync
    return routing if is_settled else replace(routing, copies=(primary,), in_sync=in_sync)


def assign_remote_copy(
    routing: ShardRouting, node_id: str, place: Placement, *, failed_attempts: int = 0
) -> ShardRouting:
    """Replace all copies of a cold shard with a new primary on the node."""
    copy = ShardCopy(
        allocation_id=place.new_allocation_id(routing),
        node_id=node_id,
        is_primary=True,
        state="initializing",
        failed_attempts=failed_attempts,
    )
    return replace(routing, primary_term=routing.primary_term + 1, in_sync=(), copies=(copy,))


def _adjust_replica_count(routing: ShardRouting, replicas: int, place: Placement) -> ShardRouting:
    """Return the routing with replicas added or removed so that there are ``replicas`` of them.

    The extra copies of relocations are not counted. Nothing is removed while the primary is unassigned and a replica
    has an allocation id, because that replica may have to be promoted.
    """
    primary, *others = (copy for copy in routing.copies if not copy.is_extra)
    extra = [copy for copy in routing.copies if copy.is_extra]
    if len(others) == replicas:
        return routing
    if len(others) < replicas:
        added = [unassigned_copy("replica added")] * (replicas - len(others))
        return replace(routing, copies=(primary, *others, *added, *extra))
    # Keep started replicas first, then those that hold data.
    worth = {"started": 0, "initializing": 1, "unassigned": 2}
    kept = sorted(others, key=lambda copy: (worth[copy.state], copy.allocation_id not in routing.in_sync))[:replicas]
    if primary.node_id is None and any(copy.allocation_id for copy in others):
        return routing  # One of the replicas may have to be promoted first.
    if primary.state == "initializing" and routing.in_sync and primary.allocation_id not in routing.in_sync:
        return routing  # It was an initial replica. An empty in-sync set would claim that the shard has never had data.
    copies = (primary, *(copy for copy in others if any(copy is kept_copy for kept_copy in kept)), *extra)
    if not place.has_replica_range:
        return replace(routing, copies=copies, in_sync=_filter_existing_ids(routing.in_sync, copies))
    # A copy that is removed because its node left stays in sync until the primary writes without it: it may be the last
    # one.
    removed = {copy.allocation_id for copy in others if copy.node_id is not None and copy not in kept}
    return replace(routing, copies=copies, in_sync=tuple(name for name in routing.in_sync if name not in removed))


def _drop_orphaned_relocations(routing: ShardRouting) -> ShardRouting:
    """Return the routing without relocation targets whose source copy is no longer started."""
    started = {copy.allocation_id for copy in routing.copies if copy.state == "started"}
    copies = tuple(copy for copy in routing.copies if not copy.replaces or copy.replaces in started)
    return routing if len(copies) == len(routing.copies) else replace(routing, copies=copies)


def _filter_existing_ids(in_sync: tuple[str, ...], copies: Sequence[ShardCopy]) -> tuple[str, ...]:
    """Return the allocation ids of ``in_sync`` that belong to one of the copies."""
    names = {copy.allocation_id for copy in copies}
    return tuple(name for name in in_sync if name in names)


def _assign_primary(routing: ShardRouting, place: Placement) -> ShardRouting:
    """Return the routing with an unassigned primary replaced by an in-sync copy if one is available.

    A shard that has never had data gets an empty primary.
    """
    primary = routing.copies[0]
    if primary.node_id is not None:
        return routing
    if not routing.in_sync:
        return _assign_empty_primary(routing, place)
    complete = [copy for copy in routing.copies if copy.allocation_id in routing.in_sync]
    for copy in sorted(complete, key=lambda copy: place.rank_successor(copy.node_id or "")):
        if copy.state == "started" and place.has_data_node(copy.node_id):
            return _promote(routing, copy, copy)
    # A cancelled primary serves reads until its node learns of that, so it is opened again instead of being replaced.
    initial = [] if primary.reason == CANCELLED else list_initial_replicas(routing)
    for copy in (*initial, *complete):
        # The copy may have just begun to recover from the lost primary.
        node_id = copy.last_node_id if copy.node_id is None else copy.node_id
        if place.has_data_node(node_id) and copy.failed_attempts < place.retries_max:
            return _promote(routing, copy, replace(copy, node_id=node_id, state="initializing", last_node_id=None))
    return routing


def _assign_empty_primary(routing: ShardRouting, place: Placement) -> ShardRouting:
    """Assign a new, empty primary if a node is available.

    The shard must never have acknowledged a write, so nothing is lost.
    """
    copy = routing.copies[0]
    node_id = place.choose_node(routing.copies, copy)
    if node_id is None or copy.failed_attempts >= place.retries_max:
        return routing
    name = place.new_allocation_id(routing)
    return _promote(
        routing,
        copy,
        replace(copy, allocation_id=name, node_id=node_id, state="initializing", last_node_id=None),
    )


def lacks_primary(routing: ShardRouting) -> bool:
    """Return True if the shard has had data, and no node has or is opening its primary."""
    return routing.copies[0].node_id is None and bool(routing.in_sync)


def with_found_copy(routing: ShardRouting, allocation_id: str, *, node_id: str) -> ShardRouting:
    """Return the routing with the node recorded as the place where this copy was found on disk.

    The routing is unchanged unless the shard has lost its primary and no node is known for the copy. The in-sync set
    does not change. The copy replaces an outdated one on the same node, because a node reports its best copy.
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


def force_primary(routing: ShardRouting, copy: ShardCopy | None, node_id: str, place: Placement) -> ShardRouting:
    """Make a possibly stale copy the primary on the node, or a new empty copy if ``copy`` is None.

    This may lose acknowledged writes. An operator requests it as a last resort.
    """
    if copy is None:
        copy = routing.copies[0]
        name = place.new_allocation_id(routing)
    else:
        name = copy.allocation_id
    new = replace(
        copy, allocation_id=name, node_id=node_id, state="initializing", last_node_id=None, failed_attempts=0, reason=""
    )
    in_sync = (name,) if name == copy.allocation_id else ()
    return _promote(replace(routing, in_sync=in_sync), copy, new)


def promote_newer_copy(routing: ShardRouting, outdated: OutdatedPrimary, nodes: Collection[str]) -> ShardRouting:
    """Replace the primary with a copy that it has found to be newer, unless its term is over.

    That copy has every acknowledged write that the primary has, so it is in sync even if it was marked as stale. A
    primary that has lost writes leaves the in-sync set, and so do the replicas that have followed it.
    """
    if routing.primary_term != outdated.primary_term:
        return routing
    name, node_id = outdated.newer_allocation_id, outdated.newer_node_id
    behind = [copy.allocation_id for copy in routing.copies if copy.is_primary or copy.node_id is not None]
    for allocation_id in behind:
        routing = fail_copy(routing, allocation_id, term=routing.primary_term, reason=_OUTDATED)
    removed = {name, *behind} if outdated.has_lost_writes else {name}
    routing = replace(routing, in_sync=(name, *(other for other in routing.in_sync if other not in removed)))
    routing = with_found_copy(routing, name, node_id=node_id)
    old = next(copy for copy in routing.copies if copy.allocation_id == name)
    new = replace(old, node_id=node_id, state="initializing", last_node_id=None, reason=NEWEST)
    routing = _promote(routing, old, new)
    return routing if node_id in nodes else fail_copy(routing, name, term=routing.primary_term, reason=NODE_LEFT)


def _promote(routing: ShardRouting, old: ShardCopy, new: ShardCopy) -> ShardRouting:
    """Return the routing with the copy ``old`` replaced by ``new``, which becomes the primary under the next term.

    A replica that was being created on the same node gives way.
    """
    for copy in routing.copies:
        if copy is not old and copy.node_id == new.node_id:
            routing = fail_copy(routing, copy.allocation_id, term=routing.primary_term, reason=_DISPLACED)
    others = [
        replace(copy, is_primary=False) if copy.is_primary else copy for copy in routing.copies if copy is not old
    ]
    return replace(routing, primary_term=routing.primary_term + 1, copies=(replace(new, is_primary=True), *others))


def _assign_replicas(routing: ShardRouting, place: Placement) -> ShardRouting:
    """Assign nodes to the unassigned replicas where allowed, preferring the node that still has a replica's data."""
    if place.deciders.reason_allocation_disabled(is_primary=False) is not None:
        return routing
    copies = list(routing.copies)
    for number, copy in enumerate(copies):
        if copy.node_id is not None or copy.failed_attempts >= place.retries_max:
            continue
        taken = {other.node_id for other in copies}
        may_return = copy.failed_attempts < SAME_NODE_ATTEMPTS and copy.last_node_id not in taken
        is_back = copy.allocation_id and may_return and place.has_data_node(copy.last_node_id)
        if is_back and not place.deciders.shares_machine(copy.last_node_id or "", copies):
            # The node has most of the data, and recovery sends the rest.
            copies[number] = replace(copy, node_id=copy.last_node_id, state="initializing", last_node_id=None)
        elif not (
            copy.reason == NODE_LEFT and copy.last_node_id is not None and not place.has_data_node(copy.last_node_id)
        ):
            node_id = place.choose_node(copies, copy)
            if node_id is not None:
                name = place.new_allocation_id(replace(routing, copies=tuple(copies)))
                copies[number] = replace(
                    copy, allocation_id=name, node_id=node_id, state="initializing", last_node_id=None
                )
    return replace(routing, copies=tuple(copies)) if any(map(operator.is_not, copies, routing.copies)) else routing


def start_copy(routing: ShardRouting, started: StartedCopy) -> ShardRouting:
    """Return the routing with the reported copy started and in sync.

    The report is ignored unless the copy is initializing under the reported term and allocation attempt. If the copy is
    the target of a relocation, it replaces its source, and becomes the primary if the source was.
    """
    for index, copy in enumerate(routing.copies):
        if copy.allocation_id != started.allocation_id:
            continue
        if copy.state != "initializing" or routing.primary_term != started.primary_term:
            return routing
        if started.attempt not in (None, copy.attempt):
            return routing  # The copy was marked stale since, and has missed writes.
        if copy.replaces:
            return _finish_relocation(routing, copy)
        changed = replace(copy, state="started", reason=UNCOMPARED if started.is_uncompared else "", failed_attempts=0)
        copies = (*routing.copies[:index], changed, *routing.copies[index + 1 :])
        if not copy.is_primary and copies[0].reason == UNCOMPARED:
            copies = (replace(copies[0], reason=""), *copies[1:])
        if copy.is_primary:
            # A copy that used up its attempts to become primary can now be rebuilt from this one.
            copies = tuple(
                replace(shard_copy, failed_attempts=min(shard_copy.failed_attempts, SAME_NODE_ATTEMPTS))
                for shard_copy in copies
            )
        # Ids without a copy belong to nodes that are no longer waited for; enough in-sync copies remain.
        in_sync = _filter_existing_ids(routing.in_sync, copies)
        if started.allocation_id not in in_sync:
            in_sync = (*in_sync, started.allocation_id)
        return replace(routing, in_sync=in_sync, copies=copies)
    return routing


def _finish_relocation(routing: ShardRouting, new: ShardCopy) -> ShardRouting:
    """Finish a relocation: start the in-sync target copy ``new`` and let it replace its source."""
    (old,) = (copy for copy in routing.copies if copy.allocation_id == new.replaces)
    others = [copy for copy in routing.copies if copy is not new and copy is not old]
    started = replace(new, state="started", reason="", replaces="")
    if not old.is_primary:
        in_sync = (*(name for name in routing.in_sync if name != old.allocation_id), new.allocation_id)
        return replace(routing, in_sync=in_sync, copies=(*others, started))
    in_sync = (*routing.in_sync, new.allocation_id)
    return hand_over_primary(replace(routing, in_sync=in_sync, copies=(old, *others, started)), started)


def list_in_sync_replicas(routing: ShardRouting) -> list[ShardCopy]:
    """Return the started replicas that have every acknowledged write, and so could take over from the primary."""
    return [copy for copy in routing.copies[1:] if copy.state == "started" and copy.allocation_id in routing.in_sync]


def hand_over_primary(routing: ShardRouting, successor: ShardCopy) -> ShardRouting:
    """Promote the in-sync replica ``successor`` while the old primary's node is healthy, and mark the old primary as
    leaving.

    The old primary may still serve reads. Until its node reports that it has stopped, the new primary cannot
    acknowledge a write that the old one lacks.
    """
    old = routing.copies[0]
    others = [copy for copy in routing.copies[1:] if copy is not successor]
    leaving = replace(old, is_primary=False, state="leaving", reason=MOVED)
    return replace(
        routing,
        primary_term=routing.primary_term + 1,
        copies=(replace(successor, is_primary=True), *others, leaving),
    )


def start_relocation(
    routing: ShardRouting, copy: ShardCopy, node_id: str, place: Placement, *, reason: str = ""
) -> ShardRouting:
    """Start a relocation: add an initializing copy on the node, which replaces ``copy`` once it is in sync.

    A cold shard has nothing to copy, and changes its node at once.
    """
    assert copy.state == "started"
    if place.is_remote:
        return assign_remote_copy(routing, node_id, place)
    new = ShardCopy(
        allocation_id=place.new_allocation_id(routing),
        node_id=node_id,
        is_primary=False,
        state="initializing",
        reason=reason,
        replaces=copy.allocation_id,
    )
    return replace(routing, copies=(*routing.copies, new))


def fail_copy(routing: ShardRouting, allocation_id: str, *, term: int, reason: str) -> ShardRouting:
    """Return the routing with a failed copy unassigned, or removed if it was an extra copy of a relocation.

    The failure is ignored if ``term`` is not the current primary term.
    """
    if routing.primary_term != term:
        return routing
    failed = next((copy for copy in routing.copies if copy.allocation_id == allocation_id), None)
    if failed is None or failed.node_id is None:
        return routing
    if failed.is_extra:
        return replace(routing, copies=tuple(copy for copy in routing.copies if copy is not failed))
    copies = tuple(_unassign_failed_copy(copy, reason) if copy is failed else copy for copy in routing.copies)
    return replace(routing, copies=copies)


def _unassign_failed_copy(copy: ShardCopy, reason: str) -> ShardCopy:
    """Return the copy as unassigned, with one more failed attempt recorded."""
    return replace(
        copy,
        node_id=None,
        state="unassigned",
        reason=reason,
        last_node_id=copy.node_id,
        failed_attempts=copy.failed_attempts + 1,
        attempt=copy.attempt + 1,
    )


def mark_copy_stale(routing: ShardRouting, stale: CopyStale) -> ShardRouting:
    """Fail a stale copy and remove it from the in-sync set, so that the primary can acknowledge writes without it.

    Raise VersionConflict if the requester is no longer the primary.
    """
    primary = routing.copies[0]
    if routing.primary_term != stale.primary_term or primary.allocation_id != stale.primary_allocation_id:
        raise VersionConflict(f"{stale.primary_allocation_id} is no longer the primary of shard {routing.shard}")
    assert stale.allocation_id != primary.allocation_id
    in_sync = tuple(name for name in routing.in_sync if name != stale.allocation_id)
    changed = fail_copy(routing, stale.allocation_id, term=stale.primary_term, reason=stale.reason)
    return changed if in_sync == routing.in_sync else replace(changed, in_sync=in_sync)


def stop_waiting_for_nodes(routing: ShardRouting, node_ids: Collection[str]) -> ShardRouting:
    """Stop waiting for these nodes to return, so that the shard's replicas on them can be allocated elsewhere."""
    copies = tuple(
        replace(copy, last_node_id=None)
        if not copy.is_primary and copy.node_id is None and copy.last_node_id in node_ids
        else copy
        for copy in routing.copies
    )
    return replace(routing, copies=copies) if any(map(operator.is_not, copies, routing.copies)) else routing
