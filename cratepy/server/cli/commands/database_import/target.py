"""Runs statements in the cluster that an import writes to, and tells refusals from other errors.

A refusal is caused by a definition or by rows, so the import goes on without them. Any other error fails the table or
view that it belongs to (see ``failures``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Any, Final

from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from cratepy.server.cli.commands.database_import.failures import Failures
from cratepy.server.cli.commands.database_import.names import make_digest
from cratepy.server.cli.commands.database_import.reporting import Consequence, Omission

#: An expression that fails for a row has the status of an internal error.
_EXPRESSION_ERRORS: Final = ("ArithmeticException[", "ScriptException[")


class TableFailed(RequestFailed):
    """A table cannot be copied, whatever definition it gets."""


class RowsDiffer(RequestFailed):
    """A table does not have the same rows in both databases. ``columns`` has those whose rules may be the cause."""

    def __init__(self, message: str, columns: Sequence[str] = ()) -> None:
        super().__init__(message)
        self.columns = columns


class Target:
    """A session in the cluster, with the relations that it has, and the omissions and failures of this run."""

    def __init__(self, client: NodeClient, *, compatibility: str, failures: Failures) -> None:
        self.client = client
        self.failures = failures
        failures.checks.append(lambda: self.run("SELECT 1"))
        self.omissions: list[Omission] = []
        for setting in (
            f"compatibility = {compatibility}",
            "TIME ZONE 'UTC'",
            "statement_timeout = 0",
            "unenforced = error",
        ):
            self.run(f"SET {setting}")
        listed = self.run("SELECT table_schema, table_name, table_type FROM information_schema.tables")
        self.relations = {RelationName(schema, name) for schema, name, _ in listed}
        #: The views that existed before this run.
        self.earlier_views = {RelationName(schema, name) for schema, name, kind in listed if kind == "VIEW"}

    def run(self, statement: str) -> list[Any]:
        """Run a statement and return its rows."""
        return list(self.client.sql(statement)["rows"])

    def omit(self, consequence: Consequence, text: str) -> None:
        self.omissions.append(Omission(consequence, text))

    def attempt(self, statement: str, consequence: Consequence, subject: str) -> bool:
        """Run a statement and return True, or list its subject as left out if cratepy refuses it."""
        reason = self.find_refusal(statement)
        if reason is not None:
            self.omit(consequence, f"{subject}: {reason}")
        return reason is None

    def test_definition(
        self, table: RelationName, definition: str, *, fill: Callable[[str], None] | None = None
    ) -> str | None:
        """Return the reason if cratepy refuses to create a table with this definition. It keeps no such table.

        ``fill`` is called with the quoted name of the table, and may be refused too.
        """
        trial = quoted_name(table.schema, f"importing_trial_{make_digest(table.name)}")
        try:
            self.run(f"CREATE TABLE IF NOT EXISTS {trial} {definition}")
            if fill is not None:
                fill(trial)
        except RequestFailed as error:
            if not is_refusal(error):
                raise
            return str(error)
        finally:
            self.run(f"DROP TABLE IF EXISTS {trial}")
        return None

    def find_refusal(self, statement: str) -> str | None:
        """Run a statement, and return the reason if cratepy refuses it."""
        try:
            self.run(statement)
        except RequestFailed as error:
            if not is_refusal(error):
                raise
            return str(error)
        return None


def is_refusal(error: RequestFailed) -> bool:
    """Return True if the definition or the rows are the cause, and not an outage or a missing privilege."""
    statuses = (HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT)
    if str(error).startswith(_EXPRESSION_ERRORS):
        return True
    # The status is taken from the error's code, of which a few have a fifth digit.
    return isinstance(error, TableFailed | RowsDiffer) or int(str(error.status)[:3]) in statuses
