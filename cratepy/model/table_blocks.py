"""Blocks of a table (settings ``blocks.*``, and being closed): which operations they leave.

In: a table's definition and an operation's name in CrateDB's words. Out: nothing, or the error that refuses it. In ``model``
because a block holds twice: where a statement is analyzed, for the words of the error, and at the primary, whose
definition may be newer than the one a running statement was compiled with. Source: CrateDB's ``Operation`` and ``sql/statements/create-table``
"blocks.*"; ``read_only_allow_delete`` leaves what frees space.
"""

from __future__ import annotations

from typing import Final

from cratepy.errors import OperationOnInaccessibleRelation, PartitionBlocked
from cratepy.model.schema import TableDefinition

_READS: Final = frozenset({"READ", "COPY TO", "REFRESH", "OPTIMIZE"})
_WRITES: Final = frozenset({"INSERT", "UPDATE", "DELETE"})
#: ``ALTER BLOCKS`` is an ALTER that names blocks only: the way back out. ``ALTER ALLOCATION`` says only how many copies there are, and where.
_ALTERS: Final = frozenset({"ALTER", "ALTER RENAME", "ALTER BLOCKS", "ALTER ALLOCATION"})
#: A closed table can be opened, altered and dropped (CrateDB has it opened before it can be dropped).
_REFUSED_WHEN_CLOSED: Final = _READS | _WRITES
_ALLOWED_WHEN_SUBSCRIBED: Final = _READS | {"ALTER BLOCKS"}
_ALLOWED: Final = {
    "blocks.read_only": _READS | {"ALTER BLOCKS"},
    "blocks.read_only_allow_delete": _READS | {"DELETE", "DROP", "ALTER BLOCKS", "ALTER ALLOCATION"},
    "blocks.read": _WRITES | _ALTERS | {"DROP", "REFRESH", "OPTIMIZE"},
    "blocks.write": _READS | _ALTERS,
    "blocks.metadata": _READS - {"COPY TO"} | _WRITES | {"ALTER BLOCKS"},
}


def spoken(operation: str) -> str:
    """What errors call the operation: CrateDB has no word for changes of allocation."""
    return operation.removesuffix(" ALLOCATION")


def check_blocks(definition: TableDefinition, operation: str) -> None:
    """Raises OperationOnInaccessibleRelation if a block of the table does not allow the operation, PartitionBlocked if one of a partition."""
    if definition.is_closed and operation in _REFUSED_WHEN_CLOSED:
        raise OperationOnInaccessibleRelation(
            f'The relation "{definition.name}" doesn\'t support or allow {operation} operations, as it is currently closed.'
        )
    settings = definition.settings
    if not settings:
        return
    for name, allowed in _ALLOWED.items():
        if settings.get(name) is True and operation not in allowed:
            operation = spoken(operation)
            if definition.partition is not None:
                raise PartitionBlocked(
                    f'A partition of the relation "{definition.name}" doesn\'t allow {operation} operations: [{name}] is set'
                )
            raise OperationOnInaccessibleRelation(
                f'The relation "{definition.name}" doesn\'t support or allow {operation} operations'
            )


def check_replication(definition: TableDefinition, operation: str) -> None:
    """Raises OperationOnInaccessibleRelation if logical replication does not allow users the operation."""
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
