"""Words the errors of foreign keys as PostgreSQL does.

They show values only to a user who may read them, and name only the tables that the user can see.

The *child* is the table with the foreign key, and the *parent* is the table that it refers to. A ``Reference`` has
both, and the constraint as ``key``. ``Access`` has the user's privileges, of which DQL is that to read.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from cratepy.errors import CrateError, ForeignKeyViolation
from cratepy.execution.references.key_values import Key, KeySide, get_child_side, get_parent_side
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.references import Reference
from cratepy.model.plan.hidden_values import may_quote_values, reword
from cratepy.storage.index.unique_keys import SHOWN_VALUE_CHARS_MAX
from cratepy.types.postgres_output import output_text


def make_orphan_error(reference: Reference, key: Key, access: Access) -> ForeignKeyViolation:
    """Return the error for a child that has no parent, or whose key is partly NULL under MATCH FULL."""
    message = f"insert or update on {_name(reference.child, access)} violates {_name_constraint(reference, access)}"
    if None in key:
        detail = "MATCH FULL does not allow mixing of null and nonnull key values."
    else:
        shown = _describe_key(get_child_side(reference), key, access)
        detail = f"{shown} is not present in {_name(reference.parent, access)}."
    return _make_error(reference, message, detail, access)


def make_referenced_error(reference: Reference, key: Key, access: Access) -> ForeignKeyViolation:
    """Return the error for a parent that has lost a key to which a child refers."""
    child, shown = _name(reference.child, access), _describe_key(get_parent_side(reference), key, access)
    message = (
        f"update or delete on {_name(reference.parent, access)} violates {_name_constraint(reference, access)} "
        f"on {child}"
    )
    return _make_error(reference, message, f"{shown} is still referenced from {child}.", access)


def explain_failed_action(error: CrateError, reference: Reference, access: Access) -> CrateError:
    """Return the error for a cascade that has failed. It ran with the system's rights, and may quote any row."""
    is_visible = _sees(reference.child, access)
    if (error.is_fault_of_data or may_quote_values(error)) and not _may_read(reference.child, access):
        subject = error.subject if is_visible and error.sqlstate.startswith("23") else None
        error = reword(
            error,
            f"The action of {'the ' * is_visible}{_name_constraint(reference, access)} cannot change the rows of "
            f"{_name(reference.child, access)}",
        )
        error.subject = subject
    error.table = (reference.child.name.schema, reference.child.name.name) if is_visible else None
    return error


@contextmanager
def hiding_table(table: TableDefinition, make_access: Callable[[], Access]) -> Iterator[None]:
    """Reword a failure to reach one table of a key, such as a block or a timeout, if the user cannot see that table."""
    try:
        yield
    except CrateError as error:
        text = f"{error.message} {error.detail}"
        is_named = str(table.name) in text or f'"{table.name.name}"' in text
        if not is_named or isinstance(error, ForeignKeyViolation) or _sees(table, make_access()):
            raise
        raise reword(error, "A foreign key cannot be checked, because its other table is not available") from None


def _make_error(reference: Reference, message: str, detail: str, access: Access) -> ForeignKeyViolation:
    error = ForeignKeyViolation(message, detail=detail)
    if _sees(reference.child, access):
        error.subject, error.table = reference.key.name, (reference.child.name.schema, reference.child.name.name)
    return error


def _name(table: TableDefinition, access: Access) -> str:
    return f'table "{table.name.name}"' if _sees(table, access) else "another table"


def _name_constraint(reference: Reference, access: Access) -> str:
    """Name a key, unless its table is hidden. The default name has those of that table and of its columns."""
    is_visible = _sees(reference.child, access)
    return f'foreign key constraint "{reference.key.name}"' if is_visible else "a foreign key constraint"


def _describe_key(side: KeySide, key: Key, access: Access) -> str:
    if not _may_read(side.table, access):
        return "Key"
    texts = (
        output_text(value, kind, None)[:SHOWN_VALUE_CHARS_MAX] for value, kind in zip(key, side.types, strict=True)
    )
    return f"Key ({', '.join(column.name for column in side.columns)})=({', '.join(texts)})"


def _may_read(table: TableDefinition, access: Access) -> bool:
    return access.may("DQL", table.name.schema, table.name.name)


def _sees(table: TableDefinition, access: Access) -> bool:
    return access.sees(table.name.schema, table.name.name)
