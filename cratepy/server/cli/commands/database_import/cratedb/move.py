"""Creates the analyzers, functions, tables, views and roles of a CrateDB cluster, as the steps of an import.

``importing`` calls the methods of ``CrateMove``, and its protocol ``Move`` documents them. *Late settings* could keep
rows out of a table, so it gets them after its rows. *Blocks* are those of them that forbid an operation, such as
``blocks.write``.

``target`` is the session in cratepy. Its ``attempt`` runs a statement, and lists a refusal as an *omission* in the
final report. Its ``find_refusal`` returns the reason instead. ``failures.isolate`` records any other error for one
object, and lets the import go on.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import Final

from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.server.cli.commands.client import RequestFailed
from cratepy.server.cli.commands.database_import.cratedb.catalog import Cluster, Table, View
from cratepy.server.cli.commands.database_import.cratedb.definitions import parse_definition
from cratepy.server.cli.commands.database_import.cratedb.existing import list_differences
from cratepy.server.cli.commands.database_import.cratedb.meanings import (
    list_unchecked_expressions,
    list_untyped_columns,
)
from cratepy.server.cli.commands.database_import.cratedb.relaxing import relax_table
from cratepy.server.cli.commands.database_import.cratedb.roles import create_roles, grant_privileges
from cratepy.server.cli.commands.database_import.cratedb.rows import TableRows
from cratepy.server.cli.commands.database_import.cratedb.source import CrateSource
from cratepy.server.cli.commands.database_import.cratedb.views import compare_view, define_view
from cratepy.server.cli.commands.database_import.names import make_digest, quote_relation
from cratepy.server.cli.commands.database_import.reporting import Consequence, Omission, report
from cratepy.server.cli.commands.database_import.target import Target

#: These ask for nodes of the old cluster, without which a new partition would get no shards.
_NODE_FILTERS: Final = ("routing.allocation.require.", "routing.allocation.include.")


class CrateMove:
    """Implements ``importing.Move`` for CrateDB."""

    def __init__(self, cluster: Cluster, source: CrateSource, target: Target, *, batch_rows: int) -> None:
        self.source_id = source.address
        self.tables: Sequence[Table] = cluster.tables
        self.views: Sequence[View] = cluster.views
        self._cluster = cluster
        self._source = source
        self._target = target
        self._batch_rows = batch_rows

    @contextlib.contextmanager
    def prepare(self) -> Iterator[None]:
        cluster, target = self._cluster, self._target
        existing = target.run(
            "SELECT lower(routine_type), coalesce(routine_schema || '.' || specific_name, routine_name) "
            "FROM information_schema.routines WHERE routine_definition IS NOT NULL"
        )
        for kind, statements in (("analyzer", cluster.analyzers), ("function", cluster.functions)):
            for name, statement in statements.items():
                if [kind, name] in existing:
                    continue
                if isinstance(statement, Omission):
                    target.omissions.append(statement)
                else:
                    with target.failures.isolate(kind, name):
                        target.attempt(statement, Consequence.ANSWERS, f"{kind} {name}")
        for schema in cluster.empty_schemas:
            try:
                target.run(f"CREATE SCHEMA IF NOT EXISTS {quoted_name(schema)}")
            except RequestFailed as error:  # The user may lack the privilege. The schema's first table creates it too.
                target.omit(Consequence.HARMLESS, f"empty schema {schema}: {error}")
        create_roles(cluster.roles, target)
        yield
        # The caller has imported the tables by now, and creates the views next.
        failed = {name for kind, name in target.failures.reasons if kind == "table" and isinstance(name, RelationName)}
        # A view on another view can be created only if the owner of that one may read its tables.
        # So privileges are granted now, except those on views that do not exist yet, which `create_view` grants.
        later = {(view.name.schema, view.name.name) for view in self.views if view.name not in target.relations}
        grant_privileges([each for each in cluster.roles.privileges if each.name not in later], target, failed=failed)

    def format_definition(self, table: Table) -> str:
        return table.definition.format(table.replacements)

    def copy_rows(self, table: Table, temporary: RelationName) -> int:
        rows = TableRows(table, self._source, self._target, copy=temporary, batch_rows=self._batch_rows)
        count = rows.copy()
        self._list_changes(table, rows, copy=temporary, count=count)
        return count

    def _list_changes(self, table: Table, rows: TableRows, *, copy: RelationName, count: int) -> None:
        self._target.omissions += rows.list_changes()
        self._target.omissions += list_untyped_columns(table, copy, self._target)
        self._target.omissions += list_unchecked_expressions(table, has_rows=count > 0)

    def relax(self, table: Table, error: RequestFailed) -> tuple[Table, list[Omission]] | None:
        return relax_table(table, error, self._target)

    def complete_table(self, table: Table, temporary: RelationName) -> None:
        """Give the table its late settings and its name. The blocks come last, because they can forbid both.

        Until it has them, an empty view tells the next run that this table is the import's own, and may be changed.
        """
        target = self._target
        self._apply_settings(table, temporary, blocks=False)
        if table.is_read_only:
            marker = self._name_marker(table)
            target.run(f"CREATE OR REPLACE VIEW {quote_relation(marker)} AS SELECT 1 AS unfinished WHERE false")
            target.relations.add(marker)
        target.run(f"ALTER TABLE {quote_relation(temporary)} RENAME TO {quoted_name(table.name.name)}")
        self._apply_pending_blocks(table)

    def _name_marker(self, table: Table) -> RelationName:
        return RelationName(table.name.schema, f"importing_blocks_{make_digest(self.source_id, table.name.name)}")

    def _apply_pending_blocks(self, table: Table) -> None:
        if (marker := self._name_marker(table)) in self._target.relations:
            self._apply_settings(table, table.name, blocks=True)
            self._target.run(f"DROP VIEW {quote_relation(marker)}")

    def _apply_settings(self, table: Table, copy: RelationName, *, blocks: bool) -> None:
        """Set either the blocks or the other late settings, first of the table and then of its partitions."""
        # The keys are clauses such as PARTITION ("day" = 1), and the empty one stands for the table itself.
        for partition, settings in {"": table.definition.late_settings, **table.partition_settings}.items():
            for name, value in settings.items():
                if name.startswith("blocks.") != blocks:
                    continue
                subject = f"setting {name} on {table.name} {partition}".rstrip()
                if name.startswith(_NODE_FILTERS):
                    self._target.omit(Consequence.HARMLESS, f"{subject}: it names nodes of the old cluster")
                else:
                    alter = f"ALTER TABLE {quote_relation(copy)} {partition} SET ({quoted_name(name)} = {value})"
                    self._target.attempt(alter, _classify_missing_setting(name), subject)

    def compare_table(self, table: Table) -> int:
        rows = TableRows(table, self._source, self._target, copy=table.name, batch_rows=self._batch_rows)
        count = rows.compare()
        self._list_changes(table, rows, copy=table.name, count=count)
        self._apply_pending_blocks(table)
        ((statement,),) = self._target.run(f"SHOW CREATE TABLE {quote_relation(table.name)}")
        existing = parse_definition(statement)
        self._target.omissions += list_differences(table, existing)
        for name in table.definition.late_settings.keys() - existing.late_settings.keys():
            if table.definition.late_settings[name] != "false":
                self._target.omit(
                    _classify_missing_setting(name), f"setting {name} on {table.name}: the existing table lacks it"
                )
        return count

    def create_view(self, view: View) -> str | None:
        """Create a view under a temporary name, so that it never has its own with the importer's privileges."""
        target = self._target
        temporary = quoted_name(view.name.schema, f"importing_view_{make_digest(self.source_id, view.name.name)}")
        target.run(f"SET search_path = {', '.join(map(quoted_name, view.search_path))}")
        try:
            reason = define_view(view, temporary, self._source, target)
            reason = reason or self._set_owner(temporary, view.owner)
            reason = reason or target.find_refusal(f"ALTER VIEW {temporary} RENAME TO {quoted_name(view.name.name)}")
        finally:
            target.run(f"DROP VIEW IF EXISTS {temporary}")
        if reason is None:
            name = (view.name.schema, view.name.name)
            grant_privileges([each for each in self._cluster.roles.privileges if each.name == name], target)
        return reason

    def compare_view(self, view: View) -> None:
        report(f"{view.name}: comparing the view")
        self._target.omissions += compare_view(view.name, self._source, self._target)

    def _set_owner(self, view: str, owner: str | None) -> str | None:
        """Give a view its owner, or return why that fails. The importer may keep a view of the superuser."""
        if owner is None or owner in ("crate", self._target.client.user):
            return None
        try:
            reply = self._target.client.sql(f"ALTER VIEW {view} OWNER TO {quoted_name(owner)}")
        except RequestFailed as error:
            # An error without an HTTP status is an outage, and not a refusal.
            if not error.status:
                raise
            return f"it cannot get its owner {owner}: {error}"
        if reply.get("warnings"):  # OWNER TO only warns if it has no effect.
            return f"it cannot get its owner {owner}. That needs such a user, and an import by the superuser"
        return None


def _classify_missing_setting(name: str) -> Consequence:
    return Consequence.ANSWERS if name.startswith(("blocks.", "number_of_replicas")) else Consequence.HARMLESS
