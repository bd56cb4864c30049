"""Defines deliberate bugs in whole nodes, each of which the simulation must find."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any, Final
from unittest import mock

from cratepy.cluster.pending_reply import PendingReply
from cratepy.cluster.service import ClusterService
from cratepy.execution.replication.replica_messages import Replica
from cratepy.execution.replication.replicas import ReplicaHost
from cratepy.execution.writes.remote import RemoteWrites
from cratepy.storage.confirmation import Confirmation
from cratepy.storage.done import DoneOperations
from cratepy.storage.follower import ShardFollower
from cratepy.storage.lineage import Lineage
from cratepy.storage.shard import Shard
from tests.crash.disk import Faults
from tests.simulation.replication_mutants import OF_RULES


def _obeys_any_primary(self: ShardFollower, primary_term: int) -> None:
    self._core.primary_term = max(self._core.primary_term, primary_term)


def _any_open_copy(self: ReplicaHost, replica: Replica) -> Shard | None:
    copy = self._store.copy(replica.table_uuid, replica.shard)
    has_followed = (
        copy is not None and copy.replication._follower is not None and copy.allocation_id == replica.allocation_id
    )
    return copy if has_followed else None


def _acknowledges_at_once(self: Confirmation, seq_no: int, told: Callable[[BaseException | None], None]) -> None:
    self._on_wanted()
    told(None)


def _forgets(self: RemoteWrites, op_id: str) -> PendingReply:
    return PendingReply()


#: An (object, attribute, replacement) patch. All patches of a mutant apply together.
_Patch = tuple[Any, str, Any]
OF_CODE: Final[dict[str, tuple[_Patch, ...]]] = {
    "a write is acknowledged before the replicas have it": ((Confirmation, "when_reached", _acknowledges_at_once),),
    "a copy obeys a primary of an older term": (
        (ShardFollower, "_begin_term", _obeys_any_primary),
        (ReplicaHost, "_get_open_replica", _any_open_copy),
    ),
    "operation ids are forgotten": (
        (DoneOperations, "find", lambda self, operation, position: None),
        (DoneOperations, "may_lack", lambda self, operation, since: False),
        (DoneOperations, "has", lambda self, operation: False),
        (RemoteWrites, "_remember", _forgets),
    ),
    "the lease never ends": ((ClusterService, "has_lease", True),),
    "logs are not compared when a copy meets another primary": ((Lineage, "has", lambda self, seq_no, term: True),),
    "rows are read before they are confirmed": ((Shard, "may_tell", lambda self, position: True),),
    **{name: (patch,) for name, patch in OF_RULES.items()},
}

#: Mutants in which the disk skips syncs that a guarantee depends on.
OF_DISKS: Final[dict[str, Faults]] = {
    "a write is acknowledged before the log is synced": Faults(skipped_syncs=("/translog-",)),
    "the cluster state is not synced": Faults(skipped_syncs=("/_state/",)),
}


@contextlib.contextmanager
def broken(name: str) -> Iterator[Faults]:
    """Activate the mutant, and yield the disk faults to simulate."""
    with contextlib.ExitStack() as stack:
        for where, what, instead in OF_CODE.get(name, ()):
            stack.enter_context(mock.patch.object(where, what, instead))
        yield OF_DISKS.get(name, Faults())
