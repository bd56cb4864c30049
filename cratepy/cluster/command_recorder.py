"""Lets a statement of a transaction have the inverses of its commands recorded, whichever layer submits them.

A *command* is a change of the cluster state that a node submits to the master. During DDL in a transaction,
:mod:`cratepy.shards.transactions.undo_logs` sets ``RECORDER``. Each command for which :func:`is_recorded` holds then
goes through that function, which has the master add its inverse to the transaction's undo log for a ROLLBACK.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Final

from cratepy.model.cluster import commands
from cratepy.model.cluster.commands import Command
from cratepy.model.cluster.state import ClusterState

Submit = Callable[[Command], Awaitable[ClusterState]]
#: Is called with a command in place of the function that would submit it.
RECORDER: Final[ContextVar[Callable[[Command, Submit], Awaitable[ClusterState]] | None]] = ContextVar(
    "recorder", default=None
)

#: The commands that change nothing which a ROLLBACK restores or reports: the progress of work that an earlier command
#: has begun, and what writes and the cluster itself need.
_UNRECORDED: Final = (
    commands.RecordedCommand,
    commands.RollBackSteps,
    commands.ChangeUndoLog,
    commands.AnnounceWrite,
    commands.AdvanceResize,
    commands.BeginRefresh,
    commands.CreatePartitions,
    commands.KeepTable,
    commands.MarkTransactional,
    commands.ReserveNumbers,
    commands.ReportMirrors,
    commands.ShardsStarted,
    commands.ShardFailed,
    commands.CopyStale,
)


def is_recorded(command: Command) -> bool:
    """Return True if a command belongs into the undo log of the statement that submits it."""
    if isinstance(command, commands.AddColumns):
        return not command.is_inferred  # Inferred columns come from a write, and not from ALTER TABLE.
    # The check of the rows against a new constraint, and the refresh of a materialized view, count only if they
    # succeed.
    if isinstance(command, commands.EndVerification):
        return command.is_verified
    if isinstance(command, commands.EndRefresh):
        return not command.error
    return not isinstance(command, _UNRECORDED)
