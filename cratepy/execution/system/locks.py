"""Provides sys.transactions, sys.locks and pg_locks. A user without the privilege AL sees only their own sessions.

``view.local.lock_reports`` has each node's report of its sessions and locks. A session is identified by (node id,
number), and a shard by (table uuid, number). A lock is either an advisory lock, which has a ``key``, or stands for some
locked rows of one shard. ``view.state`` has only the tables that the user may see. ``x and x.name`` gives NULL where
``x`` is missing.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.local_view import LockEntry, TransactionEntry
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.oids import DATABASE_OID
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import ident_of

#: PostgreSQL's names for the locks of tuples, and for advisory locks.
_PG_MODES: Final = {
    "KEY SHARE": "AccessShareLock",
    "SHARE": "RowShareLock",
    "NO KEY UPDATE": "ExclusiveLock",
    "UPDATE": "AccessExclusiveLock",
}
_PG_ADVISORY_MODES: Final = {"SHARE": "ShareLock", "EXCLUSIVE": "ExclusiveLock"}


def _sees_all(view: SystemView) -> bool:
    return Access(view.whole_state.roles, view.context.user).may("AL")


def _list_sessions(view: SystemView) -> dict[tuple[str, int], TransactionEntry]:
    entries, sees_all = (entry for report in view.local.lock_reports for entry in report.sessions), _sees_all(view)
    return {entry.session: entry for entry in entries if sees_all or entry.username == view.context.user}


def _list_locks(view: SystemView) -> Iterator[tuple[LockEntry, TransactionEntry | None, TableDefinition | None]]:
    """Yield each visible lock with its session unless that is gone, and its table unless that is hidden."""
    sessions, sees_all = _list_sessions(view), _sees_all(view)
    for report in view.local.lock_reports:
        for lock in report.locks:
            if sees_all or lock.session in sessions:
                table = None if lock.shard is None else view.state.tables.get(lock.shard[0])
                yield lock, sessions.get(lock.session), None if table is None else table.definition


def _describe_session(view: SystemView, session: tuple[str, int], entry: TransactionEntry | None) -> Row:
    node = view.state.nodes.get(session[0])
    row = {"node": {"id": session[0], "name": node and node.name}, "session_id": session[1]}
    if entry is None:
        return row
    return {**row, "pid": entry.pid, "state": entry.state, "stmt": entry.statement, "username": entry.username}


def _transactions(view: SystemView) -> Iterator[Row]:
    for session, entry in _list_sessions(view).items():
        if entry.started_ms is not None:
            yield {**_describe_session(view, session, entry), "id": entry.id, "started": entry.started_ms}


def _locks(view: SystemView) -> Iterator[Row]:
    sessions = _list_sessions(view)
    for lock, entry, table in _list_locks(view):
        yield {
            **_describe_session(view, lock.session, entry),
            "advisory_key": list(lock.key) or None,
            "blocked_by": [sessions[blocker].pid if blocker in sessions else None for blocker in lock.blockers],
            "granted": lock.waiting_since_ms is None,
            "kill_id": lock.id or (entry and entry.job_id),
            "mode": lock.mode,
            "partition_ident": table and ident_of(table),
            "row_count": lock.rows if table else None,
            "shard_id": lock.shard[1] if lock.shard and table else None,
            "table_name": table and table.name.name,
            "table_schema": table and table.name.schema,
            "waiting_since": lock.waiting_since_ms,
        }


def _pg_locks(view: SystemView) -> Iterator[Row]:
    for lock, entry, table in _list_locks(view):
        row = {
            "database": DATABASE_OID,
            "fastpath": False,
            "granted": lock.waiting_since_ms is None,
            "pid": entry and entry.pid,
            "waitstart": lock.waiting_since_ms,
        }
        if lock.key:
            # An advisory key is two integers, or one bigint, which PostgreSQL shows in two halves.
            high, low = lock.key if len(lock.key) == 2 else divmod(lock.key[0], 2**32)
            key = {"classid": high, "objid": str(low % 2**32), "objsubid": len(lock.key)}
            yield {**row, **key, "locktype": "advisory", "mode": _PG_ADVISORY_MODES[lock.mode]}
        else:
            # The lock of a partition is shown under its table.
            whole = view.state.tables[table.partition.table_uuid].definition if table and table.partition else table
            yield {**row, "locktype": "tuple", "mode": _PG_MODES[lock.mode], "relation": whole and whole.oid}


SYS: Final[Mapping[str, Provider]] = {"locks": _locks, "transactions": _transactions}
PG_CATALOG: Final[Mapping[str, Provider]] = {"pg_locks": _pg_locks}
