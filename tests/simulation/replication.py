"""Explores the replication of one shard at random, on a few nodes that die, are cut off, lose their disks and return.

It uses the real rules for what the master may do (:mod:`cratepy.cluster.metadata.commands`,
:mod:`cratepy.cluster.allocation.shard_copies`) and what a primary may acknowledge
(:mod:`cratepy.shards.replication.group`). Copies are lists of operations, messages arrive late or never, and nodes see
states late. The invariants are:

- Every acknowledged or read write is in the log of every copy that is read or becomes primary.
- Two copies that have an operation with the same seq_no and term have the same operations up to it.
"""

from __future__ import annotations

import functools
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import msgspec

from cratepy.cluster.allocation import allocation
from cratepy.cluster.allocation.shard_copies import list_initial_replicas
from cratepy.cluster.metadata import commands
from cratepy.errors import CrateError
from cratepy.model.cluster.commands import (
    AllocateDelayed,
    AlterTableSettings,
    Command,
    CopyMove,
    CopyStale,
    CreateTable,
    MoveCopies,
    RerouteShard,
    ShardFailed,
    ShardsStarted,
    StartedCopy,
)
from cratepy.model.cluster.state import ClusterState, NodeInfo, ShardRouting
from cratepy.shards.replication.group import ReplicationGroup
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from tests.cluster.states import definition, node

UUID = "uuid-t"
NODES = "abcd"
replace = msgspec.structs.replace
#: Cached, so that states share the same objects while the nodes are unchanged.
_member_of = functools.cache(lambda node_id, incarnation: node(node_id, incarnation=incarnation))


class Violation(AssertionError):
    """Raised when an invariant is violated."""


class Copy:
    """A shard copy that is open on a node. It stands in for the shard of a `ReplicationGroup`."""

    def __init__(self, name: str, log: list[tuple[int, int]], term: int) -> None:
        self.name = name
        #: The (primary term, write) entries in order. The list belongs to the disk, so it outlives the process.
        self.log = log
        self.term = term
        self.is_primary = False
        self.global_checkpoint: GlobalCheckpoint | None = None
        self.group: ReplicationGroup | None = None
        #: The last seq_no at opening. Operations up to it may not have been replicated yet.
        self.opened = len(log) - 1
        #: This object also stands in for the shard's replication component.
        self.replication = self

    @property
    def last_seq_no(self) -> int:
        return len(self.log) - 1

    durable_seq_no = last_seq_no

    def set_global_checkpoint(self, confirmation: GlobalCheckpoint | None) -> None:
        self.global_checkpoint = confirmation

    def trim_feed(self, seq_no: int) -> None:
        """Do nothing: the model keeps the whole history."""


@dataclass(slots=True)
class Node:
    """A process, its disk, and the last state it has seen."""

    id: str
    state: ClusterState
    is_alive: bool = True
    is_cut: bool = False
    #: True if the node may serve reads by key without contacting another node.
    has_lease: bool = True
    incarnation: int = 1
    disk: dict[str, list[tuple[int, int]]] = field(default_factory=dict)
    copy: Copy | None = None
    #: The replicas that this primary replicates to, with the seq_no that each must reach to be in sync.
    following: dict[str, int | None] = field(default_factory=dict)
    #: The allocation attempt of each copy.
    attempts: dict[str, int] = field(default_factory=dict)

    @property
    def routing(self) -> ShardRouting:
        return self.state.tables[UUID].routing[0]


class World:
    """One random history of a replicated shard.

    ``broken`` names a node rule to disable; see ``replication_mutants``.
    """

    def __init__(self, seed: object, broken: str = "") -> None:
        #: Returns a float from 0 to 1. The other methods of ``random`` would cost more than most steps.
        self.chance = random.Random(str(seed)).random
        self.broken = broken
        self.state = allocation.change_nodes(ClusterState(), {n: node(n) for n in NODES})
        table = replace(definition(shards=1), replicas=self._choice(("0", "1", "1", "2")))
        self.state = self._next(commands.apply(self.state, CreateTable(definition=table)))
        self.nodes = {n: Node(n, self.state) for n in NODES}
        self._all_nodes = tuple(self.nodes.values())
        self.pending: list[Command] = []
        #: The writes that clients have seen acknowledged or have read.
        self.known: set[int] = set()
        self.written = 0
        self.steps = 0
        self._actions: list[Callable[[], None]] = [
            action
            for action, weight in (
                (self._write, 12), (self._read, 6), (self._replicate, 40), (self._apply_newest_state, 30),
                (self._command, 24), (self._report, 6), (self._crash, 2), (self._restart, 4), (self._cut, 1),
                (self._expire, 3), (self._heal, 3), (self._update_members, 8), (self._move, 3), (self._resize, 1),
                (self._wipe, 3), (self._give_up, 2), (self._reroute, 1),
            )
            for _ in range(weight)
        ]  # fmt: skip

    def run(self, steps: int) -> None:
        """Run this many random steps. Raise Violation if an invariant fails."""
        actions, chance = self._actions, self.chance
        count = len(actions)
        for _ in range(steps):
            actions[int(chance() * count)]()
        self.steps += steps

    def _choice[Item](self, items: Sequence[Item]) -> Item:
        return items[int(self.chance() * len(items))]

    def _next(self, state: ClusterState) -> ClusterState:
        return replace(state, version=state.version + 1)

    def _any_node(self) -> Node:
        return self._choice(self._all_nodes)

    # --- the master --------------------------------------------------------------------------------------------------

    def _apply(self, command: Command) -> None:
        try:
            state = commands.apply(self.state, command)
        except CrateError:
            return
        if state is not self.state:
            self.state = self._next(state)

    def _command(self) -> None:
        """Apply one of the commands in flight. It may stay in flight and arrive again."""
        if self.pending:
            index = int(self.chance() * len(self.pending))
            command = self.pending[index] if self.chance() < 0.1 else self.pending.pop(index)
            self._apply(command)

    def _ask(self, command: Command) -> None:
        if len(self.pending) < 20:
            self.pending.append(command)

    def _update_members(self) -> None:
        """Remove the silent nodes from the cluster and add the reachable ones."""
        here: dict[str, NodeInfo] = {}
        for known in self.nodes.values():
            is_silent = not known.is_alive or (known.is_cut and (not known.has_lease or self.broken == "lease"))
            if not is_silent and (known.id in self.state.nodes or not known.is_cut):
                here[known.id] = _member_of(known.id, known.incarnation)
        if here != self.state.nodes:
            self.state = self._next(allocation.change_nodes(self.state, here))

    def _move(self) -> None:
        copy = self._choice(self.state.tables[UUID].routing[0].copies)
        self._apply(MoveCopies((CopyMove(UUID, 0, copy.allocation_id, self._choice(NODES)),)))

    def _resize(self) -> None:
        name = self.state.tables[UUID].definition.name
        replicas = self._choice(("0", "1", "2"))
        self._apply(AlterTableSettings(name=name, settings={"number_of_replicas": replicas}))

    def _reroute(self) -> None:
        """Cancel the copy on a random node, as an operator would, even if it is the primary."""
        node_id = self._choice(NODES)
        if node_id in self.state.nodes:
            self._apply(RerouteShard(table_uuid=UUID, shard=0, action="cancel", node=node_id, allows_primary=True))

    def _give_up(self) -> None:
        self._apply(AllocateDelayed((self._choice(NODES),)))

    # --- nodes and their network --------------------------------------------------------------------------------------

    def _crash(self) -> None:
        victim = self._any_node()
        victim.is_alive = victim.has_lease = False
        victim.copy = None
        victim.following.clear()

    def _restart(self) -> None:
        back = self._any_node()
        if not back.is_alive:
            back.is_alive, back.is_cut = True, False
            back.incarnation += 1

    def _cut(self) -> None:
        self._any_node().is_cut = True

    def _expire(self) -> None:
        """End the lease of a random node if it is cut off."""
        cut = self._any_node()
        if cut.is_cut:
            cut.has_lease = False

    def _heal(self) -> None:
        self._any_node().is_cut = False

    def _wipe(self) -> None:
        """Erase a dead node's disk, provided that another node has an in-sync copy."""
        down = [one for one in self._all_nodes if not one.is_alive]
        if not down:
            return
        dead = self._choice(down)
        for name in self.state.tables[UUID].routing[0].in_sync:
            for other in self.nodes.values():
                log = other.disk.get(name) if other is not dead else None
                if log is not None and self.known.issubset([op for _, op in log]):
                    dead.disk.clear()
                    return

    def _apply_newest_state(self) -> None:
        """Let a node apply the newest state."""
        newest = self.state
        behind = [one for one in self._all_nodes if one.state is not newest or not one.has_lease]
        viewer = self._choice(behind or [self._any_node()])
        # A new process must join first: the master still mistakes it for the previous one.
        is_member = self.state.nodes.get(viewer.id) == _member_of(viewer.id, viewer.incarnation)
        if viewer.is_alive and not viewer.is_cut and is_member:
            if viewer.state is not self.state:
                viewer.state = self.state
                self._update_copy(viewer)
            viewer.has_lease = True

    def _update_copy(self, viewer: Node) -> None:
        """Update the node's copy for a new state.

        This is a minimal model of the product's replication and shard lifecycle.
        """
        routing = viewer.routing
        copy = viewer.copy
        mine = next((c for c in routing.copies if c.node_id == viewer.id), None)
        if copy is not None and (
            mine is None or mine.allocation_id != copy.name or (copy.is_primary and not mine.is_primary)
        ):
            if self.broken != "resign":
                self._close(viewer)
                copy = None
        if mine is None or not mine.is_primary:
            if mine is not None and mine.state == "leaving":
                self._stale(viewer, mine.allocation_id)
            return
        if mine.state == "initializing":
            self._open_primary(viewer, mine.allocation_id, routing)
        elif copy is not None and copy.name == mine.allocation_id:
            self._lead(viewer, copy, routing)
        else:
            self._fail(viewer, mine.allocation_id, routing)

    def _close(self, owner: Node) -> None:
        if owner.copy is not None and owner.copy.group is not None:
            owner.copy.group.end(CrateError("closed"))
        owner.copy = None
        owner.following.clear()

    def _open_primary(self, owner: Node, name: str, routing: ShardRouting) -> None:
        if owner.copy is None or owner.copy.name != name or not owner.copy.is_primary:
            self._close(owner)
            if name not in owner.disk and name in routing.in_sync and self.broken != "empty":
                self._fail(owner, name, routing)
                return
            owner.copy = Copy(name, owner.disk.setdefault(name, []), routing.primary_term)
            owner.copy.is_primary = True
        owner.copy.term = routing.primary_term
        started = StartedCopy(table_uuid=UUID, shard=0, allocation_id=name, primary_term=routing.primary_term)
        started = replace(started, is_empty=name not in routing.in_sync and not owner.copy.log)
        self._ask(ShardsStarted((started,)))

    def _fail(self, owner: Node, name: str, routing: ShardRouting) -> None:
        failed = ShardFailed(
            table_uuid=UUID, shard=0, allocation_id=name, primary_term=routing.primary_term, reason="not there"
        )
        self._ask(failed)

    def _lead(self, owner: Node, copy: Copy, routing: ShardRouting) -> None:
        confirmed = -1
        if not copy.is_primary:
            if routing.primary_term <= copy.term:
                self._close(owner)
                return
            copy.term, copy.is_primary = routing.primary_term, True
            self._check(copy, "a copy that leads")
        others = [
            c.allocation_id
            for c in routing.copies
            if c.node_id is not None and c.allocation_id != copy.name and c.state != "leaving"
        ]
        in_sync = [name for name in routing.in_sync if name != copy.name]
        if self.broken != "initial":
            in_sync += [replica.allocation_id for replica in list_initial_replicas(routing)]
        group = copy.group
        if group is not None and group.primary_term != routing.primary_term:
            group.end(CrateError("another term"))
            group = copy.group = None
            owner.following.clear()
        if group is None:
            if not others and not in_sync:
                return
            if not in_sync:
                confirmed = copy.last_seq_no
            group = copy.group = ReplicationGroup(
                copy, routing.primary_term, confirmed=confirmed, on_wanted=lambda: None
            )  # type: ignore[arg-type]
        if self.broken == "strike":
            in_sync = [name for name in in_sync if name in others]
        attempts = {c.allocation_id: c.attempt for c in routing.copies}
        for name in [name for name in owner.attempts if owner.attempts[name] != attempts.get(name)]:
            group.forget_replica(name)
            owner.following.pop(name, None)
        owner.attempts = attempts
        group.update(in_sync, others)
        for name in [name for name in owner.following if name not in others]:
            del owner.following[name]

    # --- clients -----------------------------------------------------------------------------------------------------

    def _leader(self) -> tuple[Node, Copy] | None:
        """Return a node that believes its copy to be the primary, rightly or not, together with that copy."""
        leading = [(owner, copy) for owner in self._all_nodes if (copy := owner.copy) is not None and copy.is_primary]
        if not leading:
            return None
        found = leading[0] if len(leading) == 1 else self._choice(leading)
        primary = found[0].routing.primary
        return found if primary is not None and primary.allocation_id == found[1].name else None

    def _write(self) -> None:
        found = self._leader()
        if found is None:
            return
        _, copy = found
        self.written += 1
        written = self.written
        copy.log.append((copy.term, written))
        if copy.global_checkpoint is None:
            self.known.add(written)
        else:
            copy.global_checkpoint.when_reached(copy.last_seq_no, lambda failure: self._acknowledge(written, failure))

    def _acknowledge(self, written: int, failure: BaseException | None) -> None:
        if failure is None:
            self.known.add(written)

    def _read(self) -> None:
        """Read by key up to the global checkpoint, and check that the copy lacks no write that a client has seen."""
        found = self._leader()
        if found is None or not found[0].has_lease:
            return
        copy = found[1]
        shown = copy.last_seq_no
        if copy.group is not None and self.broken != "dirty":
            shown = copy.group.global_checkpoint
            if shown < copy.opened:
                return
        self._check(copy, "a copy that is read")
        self.known.update(op for _, op in copy.log[: shown + 1])

    def _check(self, copy: Copy, what: str) -> None:
        missing = self.known.difference([op for _, op in copy.log])
        if missing:
            raise Violation(f"{what} ({copy.name}) lacks {sorted(missing)}, of which somebody was told")

    # --- copies ------------------------------------------------------------------------------------------------------

    def _replicate(self) -> None:
        """Deliver one message from a primary to a replica, and its reply, which may be lost."""
        found = self._leader()
        if found is None or found[1].group is None:
            return
        owner, copy = found
        others = [c for c in owner.routing.copies if c.node_id is not None and c.allocation_id != copy.name]
        if not others:
            return
        told = self._choice(others)
        replica = self.nodes[str(told.node_id)]
        if told.state == "leaving" or owner.is_cut or replica.is_cut or not replica.is_alive:
            return
        name = told.allocation_id
        if name not in owner.following:
            if self._follow(owner, copy, replica, name):
                owner.following[name] = None
            return
        self._take(owner, copy, replica, name)

    def _is_obeyed(self, copy: Copy, replica: Node, name: str) -> bool:
        if (
            replica.state.nodes.get(replica.id) != _member_of(replica.id, replica.incarnation)
            and self.broken != "restart"
        ):
            return False
        routing = replica.routing
        is_here = any(c.allocation_id == name and c.node_id == replica.id and not c.is_primary for c in routing.copies)
        return (is_here and routing.primary_term == copy.term) or self.broken == "fence"

    def _follow(self, owner: Node, copy: Copy, replica: Node, name: str) -> bool:
        if not self._is_obeyed(copy, replica, name):
            return False
        mine = replica.copy
        if mine is None or mine.name != name:
            if name not in replica.disk and name in replica.routing.in_sync and self.broken != "empty":
                return False
            self._close(replica)
            mine = replica.copy = Copy(name, replica.disk.setdefault(name, []), copy.term)
        if (copy.term < mine.term or mine.is_primary) and self.broken != "fence":
            return False
        mine.term = max(mine.term, copy.term)
        log, theirs = mine.log, copy.log
        if self.broken != "tail":
            while log and (len(log) > len(theirs) or log[-1][0] != theirs[len(log) - 1][0]):
                log.pop()
        if log != theirs[: len(log)] and self.broken in ("", "tail"):
            raise Violation(f"{name} and {copy.name} differ below an operation of one number and term")
        assert copy.group is not None
        copy.group.update_local_checkpoint(name, len(log) - 1)
        return True

    def _take(self, owner: Node, copy: Copy, replica: Node, name: str) -> None:
        mine, group = replica.copy, copy.group
        assert group is not None
        is_lost = mine is None or mine.name != name or mine.is_primary or not self._is_obeyed(copy, replica, name)
        if is_lost or mine is None or (copy.term < mine.term and self.broken != "fence"):
            del owner.following[name]
            return
        count = int(self.chance() * 4)
        mine.log.extend(copy.log[len(mine.log) : len(mine.log) + count])
        mine.term = copy.term
        if self.chance() < 0.1:
            del owner.following[name]  # The reply is lost, and the primary starts over.
            return
        group.update_local_checkpoint(name, len(mine.log) - (0 if self.broken == "early" else 1))
        complete_at = owner.following[name]
        if complete_at is None:
            if len(mine.log) == len(copy.log):
                owner.following[name] = copy.last_seq_no if self.broken == "join" else group.start_tracking(name)
        elif group.get_local_checkpoint(name) >= complete_at:
            attempt = None if self.broken == "attempt" else owner.attempts[name]
            started = StartedCopy(table_uuid=UUID, shard=0, allocation_id=name, primary_term=copy.term, attempt=attempt)
            self._ask(ShardsStarted((started,)))

    def _report(self) -> None:
        """Let a primary ask the master to mark the copies that hold it up as stale."""
        found = self._leader()
        if found is None or found[1].group is None or found[0].is_cut:
            return
        owner, copy = found
        group = found[1].group
        assert group is not None
        for name in group.find_lagging_replicas():
            there = next((c for c in owner.routing.copies if c.allocation_id == name and c.node_id is not None), None)
            # An unresponsive former primary is waited for until its lease has ended.
            if there is not None and there.state == "leaving" and self.nodes[str(there.node_id)].has_lease:
                continue
            self._stale(owner, name, copy.name)

    def _stale(self, teller: Node, name: str, primary: str = "") -> None:
        routing = teller.routing
        self._ask(
            CopyStale(
                table_uuid=UUID,
                shard=0,
                allocation_id=name,
                primary_allocation_id=primary or routing.copies[0].allocation_id,
                primary_term=routing.primary_term,
                reason="behind",
            )
        )


def explore(seeds: range, steps: int, broken: str = "") -> tuple[int, str | None]:
    """Run the seeds, and return the number of completed steps and the first violation with its seed, if any."""
    done = 0
    for seed in seeds:
        world = World(seed, broken)
        try:
            world.run(steps)
        except Violation as violation:
            return done, f"seed {seed}: {violation}"
        done += steps
    return done, None
