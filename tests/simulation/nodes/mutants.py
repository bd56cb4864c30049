"""Defines deliberate bugs in whole nodes, each of which the simulation must find."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterator
from typing import Any, Final
from unittest import mock

from cratepy.cluster import driver
from cratepy.cluster.driver import Driver
from cratepy.cluster.lease import Lease, Request
from cratepy.cluster.lease_grants import LeaseGrants
from cratepy.cluster.service import ClusterService
from cratepy.execution.scan.key_reads import KeyReads
from cratepy.execution.writes.routing import node_writes
from cratepy.execution.writes.routing.attempts import FailedAttempt
from cratepy.execution.writes.updater import Updater
from cratepy.runtime.future import Future
from cratepy.shards.primary.remote_writes import RemoteWrites
from cratepy.shards.replication.replica_messages import ReplicaId
from cratepy.shards.replication.replicas import ReplicaHost
from cratepy.shards.replication.replicator import Replicator
from cratepy.storage.core.deduplication import RequestDeduplicator
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from cratepy.storage.replica.follower import ShardFollower
from cratepy.storage.shard import Shard
from cratepy.storage.term_history import TermHistory
from tests.crash.disk import Faults
from tests.simulation.machines.mutants import MACHINE_MUTANTS
from tests.simulation.replication_mutants import RULE_MUTANTS
from tests.workers.mutants import STATEMENT_MUTANTS


def _obeys_any_primary(self: ShardFollower, primary_term: int) -> None:
    self._core.history.primary_term = max(self._core.history.primary_term, primary_term)


def _any_open_copy(self: ReplicaHost, replica: ReplicaId) -> Shard | None:
    copy = self._store.copy(replica.table_uuid, replica.shard)
    has_followed = (
        copy is not None and copy.replication._follower is not None and copy.allocation_id == replica.allocation_id
    )
    return copy if has_followed else None


def _acknowledges_at_once(self: GlobalCheckpoint, seq_no: int, told: Callable[[BaseException | None], None]) -> None:
    self._on_wanted()
    told(None)


def _forgets(self: RemoteWrites, op_id: str) -> Future[Any]:
    return Future()


def _retries_under_a_new_id(**fields: Any) -> FailedAttempt:
    return FailedAttempt(**fields | {"op_id": f"{fields['op_id']} again"})


async def _waits_without_comparing_keys(self: KeyReads, plan: Any, context: Any) -> Any:
    prepared = self._prepare(plan)
    keys = self._evaluate_keys(prepared, context)
    matching = await self._run_operators(prepared, await self._fetch_rows(prepared, keys, for_change=True), context)
    if len(matching) < len(keys.ids):
        await self._fetch_rows(prepared, keys, for_change=False)
    return matching


_are_durable_as_read = Updater._are_durable_as_read


async def _waits_without_comparing_rows(self: Updater, *arguments: Any) -> bool:
    await _are_durable_as_read(self, *arguments)
    return True


_record_reply = Lease.record_reply


def _records_as_a_check(self: Lease, node_id: str, _request: Request, now: float) -> None:
    self._sent_at.setdefault(node_id, {}).setdefault(Request("check"), now)


def _answers_the_oldest_request(self: Lease, node_id: str, _request: Request, *, age_s: float = 0.0) -> None:
    _record_reply(self, node_id, Request("check"), age_s=age_s)


_on_disconnect = Driver._on_disconnect


def _takes_a_disconnect_for_a_goodbye(self: Driver, node_id: str) -> None:
    if self._grants is not None:
        self._grants.record_release(node_id)
    _on_disconnect(self, node_id)


def _inherits_no_leases(master_id: str, *, inherited_at: float) -> LeaseGrants:
    return LeaseGrants(master_id, inherited_at=-math.inf)


#: An (object, attribute, replacement) patch. All patches of a mutant apply together.
_Patch = tuple[Any, str, Any]
CODE_MUTANTS: Final[dict[str, tuple[_Patch, ...]]] = {
    "a write is acknowledged before the replicas have it": ((GlobalCheckpoint, "when_reached", _acknowledges_at_once),),
    "a copy obeys a primary of an older term": (
        (ShardFollower, "_begin_term", _obeys_any_primary),
        (ReplicaHost, "_get_open_replica", _any_open_copy),
    ),
    "operation ids are forgotten": (
        (RequestDeduplicator, "find", lambda self, operation, position: None),
        (RequestDeduplicator, "may_have_forgotten", lambda self, operation, since: False),
        (RequestDeduplicator, "has", lambda self, operation: False),
        (RemoteWrites, "_remember", _forgets),
    ),
    "a batch that shared a message is retried under a new id": (
        (node_writes, "FailedAttempt", _retries_under_a_new_id),
    ),
    "the lease never ends": ((ClusterService, "has_lease", True),),
    "a closed connection is taken for the end of a lease": (
        (Driver, "_on_disconnect", _takes_a_disconnect_for_a_goodbye),
    ),
    "a new master ignores the leases of the old one": ((driver, "LeaseGrants", _inherits_no_leases),),
    "a primary acknowledges writes under a state that is not settled": (
        (Replicator, "_hold_primaries", lambda self, old, new, changed: []),
    ),
    "a late reply is taken for that of a newer request": (
        (Lease, "record_request", _records_as_a_check),
        (Lease, "record_reply", _answers_the_oldest_request),
    ),
    "logs are not compared when a copy meets another primary": ((TermHistory, "has", lambda self, seq_no, term: True),),
    "rows are read before they are confirmed": ((Shard, "may_acknowledge", lambda self, position: True),),
    "a row is left unchanged because of a write that was lost": (
        (KeyReads, "read_for_update", _waits_without_comparing_keys),
        (Updater, "_are_durable_as_read", _waits_without_comparing_rows),
    ),
    **{name: (patch,) for name, patch in (RULE_MUTANTS | STATEMENT_MUTANTS).items()},
    **{name: (patch,) for name, (_, patch) in MACHINE_MUTANTS.items()},
}

#: Mutants in which the disk skips syncs that a guarantee depends on.
DISK_MUTANTS: Final[dict[str, Faults]] = {
    "a write is acknowledged before the log is synced": Faults(skipped_syncs=("/translog-",)),
    "the cluster state is not synced": Faults(skipped_syncs=("/_state/",)),
}


@contextlib.contextmanager
def broken(name: str) -> Iterator[Faults]:
    """Activate the mutant, and yield the disk faults to simulate."""
    with contextlib.ExitStack() as stack:
        for where, what, instead in CODE_MUTANTS.get(name, ()):
            stack.enter_context(mock.patch.object(where, what, instead))
        yield DISK_MUTANTS.get(name, Faults())
