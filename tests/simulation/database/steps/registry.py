"""Lists every kind of step by its subject, and the pairs of kinds that cannot meet."""

from __future__ import annotations

from itertools import permutations
from typing import Final

from tests.simulation.database.steps import (
    cold,
    columns,
    deletes,
    disasters,
    dumps,
    faults,
    maintenance,
    overlaps,
    passing_sizes,
    repositories,
    retention,
    retries,
    rollups,
    rules,
    size_limits,
    snapshots,
    tables,
    users,
    writes,
)
from tests.simulation.database.steps.step import Step

#: Each history favors a few subjects, so that it reaches states which take several of their steps.
SUBJECTS: Final[dict[str, tuple[type[Step], ...]]] = {
    "statements": (writes.Insert, writes.InsertSelect, writes.Upsert, writes.Merge, writes.Update, deletes.Increment),
    "loading": (writes.Bulk, writes.Prepared, writes.Copy, writes.Upload, writes.ArrowStream),
    "agents": (writes.LineProtocol, writes.RemoteWrite, writes.Otlp, writes.ShipLogs),
    "retries": (retries.RepeatLogs,),
    "deletes": (deletes.Delete, deletes.DeleteDay, deletes.MoveRow),
    "types": (writes.Widen, writes.Conflict),
    "columns": (columns.AddColumn, columns.DropColumn, columns.RenameColumn, columns.RetypeColumn),
    "keys": (columns.AddKey, columns.DropKey, columns.RenameKey),
    "tables": (
        tables.CreateTable,
        tables.DropTable,
        tables.AddPrimaryKey,
        tables.DropPrimaryKey,
        maintenance.SetSortKey,
        maintenance.Resize,
    ),
    "storage": (maintenance.Refresh, maintenance.Flush, maintenance.Optimize, maintenance.Idle),
    "retention": (retention.SetRetention, retention.PassDays, retention.Expire),
    "sizes": (size_limits.ExpireBySize, size_limits.MoveBySize, passing_sizes.ChangeUnderSizeLimit),
    "rollups": (
        rollups.CreateRollup,
        rollups.StackRollup,
        rollups.RefreshRollup,
        rollups.DropRollup,
        rollups.ChangeOwner,
    ),
    "snapshots": (
        snapshots.Snapshot,
        snapshots.RestoreTable,
        snapshots.RestoreCopy,
        snapshots.SwapCopy,
        snapshots.RestorePartition,
        snapshots.RestoreUsers,
    ),
    "disasters": (disasters.LoseCluster, disasters.ShipOrder, disasters.TieToNodes),
    "cold": (
        cold.MoveToRepository,
        cold.MoveToLocal,
        cold.KillDuringMove,
        cold.KillAtStepOfMove,
        cold.MoveOnFaultyStore,
        cold.WriteDuringMove,
    ),
    "repositories": (
        repositories.MoveWhileUnmounted,
        repositories.ReplaceRepository,
        repositories.ChangeRepository,
        repositories.DamageColdFile,
    ),
    "dumps": (dumps.Dump, overlaps.ExpireDuringDump),
    "users": (users.CreateUser, users.DropUser, users.Grant, users.Revoke, users.Deny),
    "rules": (rules.CreateRule, rules.ChangeRule),
    "disks": (faults.FillDisks, faults.FreeDisks, faults.NearlyFillDisks),
    "restarts": (faults.Restart, faults.Kill, faults.CutPower),
    "overlaps": (overlaps.KillDuring, overlaps.WriteDuring, overlaps.WorkDuringExpiry),
}
KINDS: Final = tuple(kind for kinds in SUBJECTS.values() for kind in kinds)

#: The ordered pairs that can meet on no table, and so on no column, with the reason.
CANNOT_MEET: Final[dict[tuple[type[Step], type[Step]], str]] = {
    **dict.fromkeys(
        permutations((writes.LineProtocol, writes.RemoteWrite, writes.Otlp, writes.ShipLogs), 2),
        "Remote write, OTLP and the shippers each write only to a table of their own.",
    ),
    **{
        pair: "The tables of agents are created by their first write, and have a primary key."
        for agent in (writes.RemoteWrite, writes.Otlp)
        for step in (tables.CreateTable, tables.AddPrimaryKey)
        for pair in permutations((agent, step))
    },
    **{
        pair: "Log records go only to the table of logs, which their first request creates."
        for step in (writes.LineProtocol, writes.RemoteWrite, writes.Otlp, tables.CreateTable)
        for pair in permutations((retries.RepeatLogs, step))
    },
    **{
        pair: "Only the tables that a statement has created lose their primary key."
        for step in (writes.RemoteWrite, writes.Otlp, writes.ShipLogs, retries.RepeatLogs)
        for pair in permutations((tables.DropPrimaryKey, step))
    },
    **dict.fromkeys(permutations((writes.ShipLogs, tables.CreateTable)), "The first write creates the table of logs."),
}
