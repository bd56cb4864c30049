"""Checks whether a table's blocks (the settings ``blocks.*``, and being closed) allow an operation.

Operations have CrateDB's names. The check runs twice: during analysis, to give the right error message, and on the
primary, whose definition may be newer than the one that the statement was compiled with. ``read_only_allow_delete``
allows the operations that free space. Sources: CrateDB's ``Operation``, and "blocks.*" in
``sql/statements/create-table``.
"""

from __future__ import annotations

import contextlib
from typing import Final

from cratepy.errors import CrateError, Fault, OperationOnInaccessibleRelation, PartitionBlocked, PartitionCold
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import FULL_DISK_BLOCK, TableDefinition
from cratepy.model.catalog.sql_text import quote_literal

_READS: Final = frozenset({"READ", "COPY TO", "REFRESH", "OPTIMIZE"})
_WRITES: Final = frozenset({"INSERT", "UPDATE", "DELETE"})
#: ``ALTER BLOCKS`` changes only blocks, so it can lift one. ``ALTER SPACE`` changes only settings with which an
#: operator frees a disk: the number and location of copies, retention, and the schedule of refreshes.
_ALTERS: Final = frozenset({"ALTER", "ALTER RENAME", "ALTER BLOCKS", "ALTER SPACE"})
#: A closed table can be opened, altered and dropped. (CrateDB requires opening it before it can be dropped.)
_REFUSED_WHEN_CLOSED: Final = _READS | _WRITES
_ALLOWED_WHEN_SUBSCRIBED: Final = _READS | {"ALTER BLOCKS"}
_ALLOWED: Final = {
    "blocks.read_only": _READS | {"ALTER BLOCKS"},
    "blocks.read_only_allow_delete": _READS | {"DELETE", "DROP", "ALTER BLOCKS", "ALTER SPACE"},
    "blocks.read": _WRITES | _ALTERS | {"DROP", "REFRESH", "OPTIMIZE"},
    "blocks.write": _READS | _ALTERS,
    "blocks.metadata": _READS - {"COPY TO"} | _WRITES | {"ALTER BLOCKS"},
}


def operation_display_name(operation: str) -> str:
    """Return the operation's name for error messages.

    CrateDB has no name for the changes that free a disk, so they are ALTER.
    """
    return operation.removesuffix(" SPACE")


def check_blocks(definition: TableDefinition, operation: str) -> None:
    """Raise an error if the table or partition is closed or has a block that forbids the operation.

    The error is PartitionBlocked for a partition's block, and otherwise OperationOnInaccessibleRelation.
    """
    if definition.is_closed and operation in _REFUSED_WHEN_CLOSED:
        raise OperationOnInaccessibleRelation(
            f'The relation "{definition.name}" doesn\'t support or allow {operation} operations, '
            "as it is currently closed."
        )
    if definition.cold is not None and operation in _WRITES:
        check_not_cold(definition)
    settings = definition.settings
    if not settings:
        return
    for name, allowed in _ALLOWED.items():
        if settings.get(name) is True and operation not in allowed:
            raise _make_block_error(definition, operation_display_name(operation), name)


def _make_block_error(definition: TableDefinition, operation: str, block: str) -> CrateError:
    """Return CrateDB's error for a block. If the cluster sets that block by itself, the detail says why."""
    error: CrateError
    if definition.partition is not None:
        error = PartitionBlocked(
            f'A partition of the relation "{definition.name}" doesn\'t allow {operation} operations: [{block}] is set'
        )
    else:
        error = OperationOnInaccessibleRelation(
            f'The relation "{definition.name}" doesn\'t support or allow {operation} operations'
        )
    if block == FULL_DISK_BLOCK:
        error.fault, error.detail = Fault.FULL_DISK, f"[{block}] is set, as happens while a disk is nearly full."
    return error


def check_insert_need_not_wait(definition: TableDefinition) -> None:
    """Raise the error of a block that makes a sender repeat its whole batch. A cold partition only refuses its rows."""
    with contextlib.suppress(PartitionCold):
        check_blocks(definition, "INSERT")


def check_not_cold(partition: TableDefinition, table: TableDefinition | None = None) -> None:
    """Raise PartitionBlocked, with the statement that brings the partition back, if it is cold or being moved.

    Pass the ``table`` unless the partition's definition has its columns.
    """
    if (cold := partition.cold) is None:
        return
    assert partition.partition is not None
    pairs = zip((table or partition).partitioned_by, partition.partition.values, strict=False)
    values = ", ".join(
        f"{_quote_path(name)} = {'NULL' if text is None else quote_literal(text)}" for name, text in pairs
    )
    subject = f'A partition of the relation "{partition.name}" is read-only'
    if cold.phase in ("downloading", "replicating"):
        raise PartitionBlocked(f"{subject} until it is back from repository [{cold.repository}]; try again later")
    raise PartitionCold(
        f"{subject}, because it is cold. To change its rows, bring it back first: ALTER TABLE "
        f"{quoted_name(partition.name.schema, partition.name.name)} PARTITION ({values or '…'}) MOVE TO LOCAL"
    )


def _quote_path(path: str) -> str:
    name, bracket, keys = path.partition("[")
    return quoted_name(name) + bracket + keys


def is_write_protected(definition: TableDefinition) -> bool:
    """Return True if a user has closed the table or partition, or has blocked its writes."""
    settings = definition.settings
    return definition.is_closed or settings.get("blocks.read_only") is True or settings.get("blocks.write") is True


def check_replication(definition: TableDefinition, operation: str) -> None:
    """Raise OperationOnInaccessibleRelation if a publication or subscription of the table forbids the operation to
    users.
    """
    if definition.subscription and operation not in _ALLOWED_WHEN_SUBSCRIBED:
        part = "subscription"
    elif definition.is_published and operation == "ALTER RENAME":
        part = "publication"
    else:
        return
    raise OperationOnInaccessibleRelation(
        f'The relation "{definition.name}" doesn\'t allow {operation} operations, because it is included in a logical '
        f"replication {part}."
    )


def is_read_protected(definition: TableDefinition) -> bool:
    """Return True if a user has closed the table or partition, or has blocked its reads."""
    return definition.is_closed or definition.settings.get("blocks.read") is True
