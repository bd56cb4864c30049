"""Rewords the errors that stored rows cause, for a user who may not read those rows.

``UPDATE staff SET grade = name::int`` fails with a name in its message, and a violated CHECK prints the whole row. Any
function can quote its argument, so the message is replaced as a whole. The class and the SQLSTATE stay.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from cratepy.errors import (
    CheckViolation,
    CrateError,
    DuplicateKey,
    ForeignKeyViolation,
    MissingPrivilege,
    NothingDrawn,
    NotNullViolation,
    OperationOnInaccessibleRelation,
    PartitionBlocked,
    SequenceExhausted,
    TooManySeries,
    TransactionTooLarge,
)
from cratepy.model.catalog.materialized_views import MaterializedView
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import StatementContext

#: The classes of SQLSTATEs that a value can cause: features, cardinality, data, constraints, functions, names of
#: databases, schemas and other objects, limits, and RAISE.
_STATES_OF_VALUES: Final = ("0A", "21", "22", "23", "38", "3D", "3F", "42", "54", "P0")
#: The errors among those that quote no value, or decide themselves who gets to see one.
_WITHOUT_VALUES: Final = (
    DuplicateKey,
    ForeignKeyViolation,
    MissingPrivilege,
    NotNullViolation,
    OperationOnInaccessibleRelation,
    SequenceExhausted,
    TooManySeries,
    TransactionTooLarge,
)


def hide_values(error: CrateError, table: RelationName, state: ClusterState, user: str) -> CrateError:
    """Return an error that arose from the stored rows of a table, as this user may get it."""
    if not may_quote_values(error) or Access(state.roles, user).may("DQL", table.schema, table.name):
        return error
    if isinstance(error, CheckViolation) and error.subject:
        return reword(error, f'new row for relation "{table.name}" violates check constraint "{error.subject}"')
    if isinstance(error, PartitionBlocked):
        return reword(error, f"A partition of {table} is blocked. Only a user with DQL on it is told which")
    return reword(error, f"The statement has failed for a row of {table}. Only a user with DQL on it is told why")


@contextmanager
def hiding_values(table: RelationName, state: ClusterState, user: str) -> Iterator[None]:
    """Pass the error of the block through :func:`hide_values`."""
    try:
        yield
    except CrateError as error:
        if (shown := hide_values(error, table, state, user)) is error:
            raise
        raise shown from None


def hide_values_of_views(error: CrateError, context: StatementContext) -> CrateError:
    """Return the error of a statement without its values, if it may have come from a row that a view hides.

    A barrier keeps the reader's expressions from those rows, but the view's own conditions have to meet them.
    """
    shape = context.tally.shape
    if shape is None or not shape.may_fail_on_hidden_rows or not may_quote_values(error):
        return error
    return reword(error, "The statement has failed for a row that a view may hide. The view's owner can see why")


@contextmanager
def hiding_sources(name: RelationName, state: ClusterState, user: str) -> Iterator[None]:
    """Reword the error of a materialized view's refresh, unless the user may read what that has read."""
    try:
        yield
    except CrateError as error:
        view = None if (entry := state.table(name)) is None else entry.definition.materialized
        is_harmless = not (error.is_fault_of_data or may_quote_values(error))
        if view is None or is_harmless or may_see_refresh_errors(view, Access(state.roles, user)):
            raise
        raise reword(error, f"The refresh of {name} has failed. Its owner can see why") from None


def may_see_refresh_errors(view: MaterializedView, access: Access) -> bool:
    """Return True if the user may read all that a refresh reads, which runs with the privileges of the view's owner."""
    names = (source.name for source in view.sources)
    return access.user == view.owner or all(access.may("DQL", name.schema, name.name) for name in names)


def may_quote_values(error: CrateError) -> bool:
    """Return True unless an error is known to have no value of a row. The name of a partition consists of some."""
    has_state = error.sqlstate.startswith(_STATES_OF_VALUES) and not isinstance(error, _WITHOUT_VALUES)
    return has_state or isinstance(error, PartitionBlocked | NothingDrawn)


def reword(error: CrateError, message: str) -> CrateError:
    """Return a copy of an error with another message, and without a detail."""
    shown = error.copy()
    shown.message, shown.args, shown.detail, shown.line_and_column = message, (message,), None, None
    if not isinstance(error, CheckViolation):
        shown.subject = shown.column = None  # This may be a key of an object.
    return shown
