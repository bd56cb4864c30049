"""Words the errors of foreign keys as PostgreSQL does. They show values only to a user who may read them.

The *child* is the table with the foreign key, and the *parent* is the table that it refers to. A ``Reference`` has
both, and the constraint as ``key``. ``Access`` has the user's privileges, of which DQL is that to read.
"""

from __future__ import annotations

from cratepy.errors import CrateError, ForeignKeyViolation
from cratepy.execution.references.key_values import Key, KeySide, get_child_side, get_parent_side
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.references import Reference
from cratepy.storage.index.unique_keys import SHOWN_VALUE_CHARS_MAX
from cratepy.types.postgres_output import output_text


def make_orphan_error(reference: Reference, key: Key, access: Access) -> ForeignKeyViolation:
    """Return the error for a child that has no parent, or whose key is partly NULL under MATCH FULL."""
    message = (
        f'insert or update on table "{reference.child.name.name}" violates foreign key constraint '
        f'"{reference.key.name}"'
    )
    if None in key:
        return _make_error(reference, message, "MATCH FULL does not allow mixing of null and nonnull key values.")
    shown = _describe_key(get_child_side(reference), key, access)
    return _make_error(reference, message, f'{shown} is not present in table "{reference.parent.name.name}".')


def make_referenced_error(reference: Reference, key: Key, access: Access) -> ForeignKeyViolation:
    """Return the error for a parent that has lost a key to which a child refers."""
    child, shown = reference.child.name.name, _describe_key(get_parent_side(reference), key, access)
    message = (
        f'update or delete on table "{reference.parent.name.name}" violates foreign key constraint '
        f'"{reference.key.name}" on table "{child}"'
    )
    return _make_error(reference, message, f'{shown} is still referenced from table "{child}".')


def explain_failed_action(error: CrateError, reference: Reference, access: Access) -> CrateError:
    """Return the error for a cascade that has failed. It ran with the system's rights, and may quote any row."""
    if error.is_fault_of_data and not _may_read(reference.child, access):
        error = error.with_message(
            f'The action of the foreign key constraint "{reference.key.name}" cannot change the rows of table '
            f'"{reference.child.name.name}"'
        )
        error.detail = None
    error.table = reference.child.name.schema, reference.child.name.name
    return error


def _make_error(reference: Reference, message: str, detail: str) -> ForeignKeyViolation:
    error = ForeignKeyViolation(message, subject=reference.key.name, detail=detail)
    error.table = reference.child.name.schema, reference.child.name.name
    return error


def _describe_key(side: KeySide, key: Key, access: Access) -> str:
    if not _may_read(side.table, access):
        return "Key"
    texts = (
        output_text(value, kind, None)[:SHOWN_VALUE_CHARS_MAX] for value, kind in zip(key, side.types, strict=True)
    )
    return f"Key ({', '.join(column.name for column in side.columns)})=({', '.join(texts)})"


def _may_read(table: TableDefinition, access: Access) -> bool:
    return access.may("DQL", table.name.schema, table.name.name)
