"""Analyzes LOCK TABLE for a session with transactions.

Reads, writes and DDL never wait for a table's lock, so the statement is reported as not enforced. Migration tools use
it to exclude each other, though, and an advisory lock does that much. ``LOCK TABLE t IN EXCLUSIVE MODE`` therefore
becomes ``SELECT pg_advisory_xact_lock(1259, <the oid of t>)``.
"""

from __future__ import annotations

from typing import Final

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.plan.plans import NoOperationPlan, ScriptPlan
from cratepy.sql.analyze.context import Context
from cratepy.sql.parse.statement_tree import TableLocks

#: The first half of the advisory key. The second is the table's oid, and this is that of PostgreSQL's ``pg_class``.
_KEY_SPACE: Final = 1259
#: The modes that ordinary reads and writes take in PostgreSQL, and the functions that stand for the others.
_WEAK_MODES: Final = ("access share", "row share", "row exclusive")
_FUNCTIONS: Final = {
    "share update exclusive": "pg_advisory_xact_lock",
    "share": "pg_advisory_xact_lock_shared",
    "share row exclusive": "pg_advisory_xact_lock",
    "exclusive": "pg_advisory_xact_lock",
    "access exclusive": "pg_advisory_xact_lock",
}


def plan_table_locks(context: Context, locks: TableLocks | None) -> NoOperationPlan | ScriptPlan:
    """Return the plan of LOCK TABLE, whose ``locks`` are None if it is malformed. Raises CrateError."""
    if locks is None or locks.mode not in (*_WEAK_MODES, *_FUNCTIONS):
        raise SQLParseError("Expected LOCK [TABLE] name, … [IN mode MODE] [NOWAIT]")
    if locks.mode in _WEAK_MODES:
        context.report_unenforced("LOCK TABLE is not enforced: other sessions can still alter or drop the table")
        return NoOperationPlan()
    if locks.is_nowait:
        raise UnsupportedFeature("LOCK TABLE does not support NOWAIT. Set lock_timeout instead")
    context.report_unenforced(
        WarningText("LOCK TABLE is not enforced against reads, writes or DDL: only another LOCK TABLE waits for it")
    )
    oids = [context.catalog.table(name, "UPDATE").oid for name in locks.names]
    return ScriptPlan(texts=tuple(f"SELECT {_FUNCTIONS[locks.mode]}({_KEY_SPACE}, {oid})" for oid in oids))
