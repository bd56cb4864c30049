"""Runs the steps of an import that are the same for every source. Start at ``import_database``.

The table ``orders`` is created and filled as ``importing_…``. It is renamed to ``orders`` only when all its rows equal
the source's. So an interrupted import needs no record of its progress, and a table that has its final name is only
compared, never written to.

`Move` has the steps that differ between PostgreSQL and CrateDB, and ``target`` is the session in cratepy. A *refusal*
is an error that a definition or the rows have caused, and an *omission* is a line of the final report about what was
left out. ``failures.isolate`` records an error for one object, and lets the import go on.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from contextlib import AbstractContextManager
from typing import Protocol

from cratepy.model.catalog.names import RelationName
from cratepy.server.cli.commands.client import RequestFailed
from cratepy.server.cli.commands.database_import.failures import Failures
from cratepy.server.cli.commands.database_import.names import make_digest, quote_relation
from cratepy.server.cli.commands.database_import.reporting import (
    Consequence,
    Omission,
    print_list,
    print_omissions,
    report,
)
from cratepy.server.cli.commands.database_import.target import RowsDiffer, TableFailed, Target, is_refusal


class Relation(Protocol):
    @property
    def name(self) -> RelationName: ...

    @property
    def kind(self) -> str:
        """The word for the relation in lists, such as ``table``."""


class Move[Table: Relation, View: Relation](Protocol):
    """The steps of an import that depend on its source. Each can be repeated after an interruption."""

    #: Tells the temporary tables of this source from those of others.
    source_id: str
    tables: Sequence[Table]
    views: Sequence[View]

    def prepare(self) -> AbstractContextManager[None]:
        """Create what the tables need, let the block import them, and then do what has to precede the views."""

    def format_definition(self, table: Table) -> str:
        """Return what follows the name in CREATE TABLE."""

    def copy_rows(self, table: Table, temporary: RelationName) -> int:
        """Copy the missing rows, compare the whole table, and return its number of rows. Raise RowsDiffer."""

    def relax(self, table: Table, error: RequestFailed) -> tuple[Table, list[Omission]] | None:
        """Return the table without the rule that has caused a refusal, or None if no remaining rule explains it."""

    def complete_table(self, table: Table, temporary: RelationName) -> None:
        """Add what a table gets after its rows, and give it its final name."""

    def compare_table(self, table: Table) -> int:
        """Compare a table that exists already, list what its definition lacks, and return its number of rows."""

    def create_view(self, view: View) -> str | None:
        """Create a view, or return the reason why cratepy refuses it."""

    def compare_view(self, view: View) -> None:
        """List how a view that exists in both databases differs between them."""


def print_plan(relations: Iterable[Relation], omissions: Collection[Omission], failures: Failures) -> None:
    """Print what an import would copy and leave out."""
    print_list("To copy", [f"{relation.kind} {relation.name}" for relation in relations])
    print_omissions(omissions)
    print_list("Will fail", failures.format())
    print("Nothing was copied. The import also lists each view, default and check whose SQL cratepy refuses.")


def import_database[Table: Relation, View: Relation](move: Move[Table, View], target: Target) -> None:
    """Import what is still missing, and print what was left out. Raise RequestFailed if any part has failed."""
    failures = target.failures
    counts = []
    try:
        with move.prepare():
            for number, table in enumerate(move.tables, 1):
                report(f"{table.name}: table {number} of {len(move.tables)}")
                with failures.isolate("table", table.name):
                    exists = table.name in target.relations
                    counts.append(_compare_table(move, table) if exists else _import_table(move, target, table))
        _create_views(move, target)
    except RequestFailed, KeyboardInterrupt:
        report("The import is not complete. Run the same command again to resume it.")
        raise
    print_omissions(target.omissions)
    print_list("Failed", failures.format())
    print(f"Equal in both databases: {len(counts):,} tables with {sum(counts):,} rows")
    if failures.reasons:
        raise RequestFailed(
            f"{len(failures.reasons):,} of the tables and other objects failed. Correct them and run the command "
            "again, or skip tables and views with --exclude"
        )


def _compare_table[Table: Relation, View: Relation](move: Move[Table, View], table: Table) -> int:
    try:
        return move.compare_table(table)
    except RequestFailed as error:
        if isinstance(error, TableFailed) or not is_refusal(error):
            raise
        raise RowsDiffer(f"it exists already and was not changed, but {error}. Drop it to copy it again") from error


def _import_table[Table: Relation, View: Relation](move: Move[Table, View], target: Target, table: Table) -> int:
    """Create, fill and complete a table, and return its number of rows.

    Each further attempt gives up one of the table's rules, so their number bounds the loop. Earlier attempts are kept
    until the end, because a resumed import goes through them again.
    """
    prefix = f"importing_{make_digest(move.source_id, table.name.name)}_"
    omissions: list[Omission] = []
    while True:
        definition = move.format_definition(table)
        temporary = RelationName(table.name.schema, prefix + make_digest(definition))
        try:
            target.run(f"CREATE TABLE IF NOT EXISTS {quote_relation(temporary)} {definition}")
            target.relations.add(temporary)
            count = move.copy_rows(table, temporary)
            break
        except RequestFailed as error:
            if isinstance(error, TableFailed) or not is_refusal(error) or not (relaxed := move.relax(table, error)):
                raise
            table, omitted = relaxed
            omissions += omitted
            report(f"{table.name}: starting again with another definition, because of: {error}")
    # Drop the tables of the earlier attempts.
    for name in sorted(target.relations - {temporary}):
        if name.schema == temporary.schema and name.name.startswith(prefix):
            target.run(f"DROP TABLE IF EXISTS {quote_relation(name)}")
    move.complete_table(table, temporary)
    target.relations.add(table.name)
    target.omissions += omissions
    return count


def _create_views[Table: Relation, View: Relation](move: Move[Table, View], target: Target) -> None:
    """Create the views in rounds, because one may read another, until a round adds none. Then compare them."""
    for view in move.views:
        if view.kind == "view" and view.name in target.relations and view.name not in target.earlier_views:
            target.omit(Consequence.ANSWERS, f"view {view.name}: a table has its name")
    present = [view for view in move.views if view.name in target.earlier_views]
    pending = [view for view in move.views if view.name not in target.relations]
    while pending:
        refusals = []
        for view in pending:
            with target.failures.isolate(view.kind, view.name):
                if reason := move.create_view(view):
                    refusals.append((view, reason))
                else:
                    present.append(view)
        if len(refusals) == len(pending):
            for view, reason in refusals:
                target.omit(Consequence.ANSWERS, f"{view.kind} {view.name}: {reason}")
            break
        pending = [view for view, _ in refusals]
    for view in present:
        with target.failures.isolate(view.kind, view.name):
            move.compare_view(view)
