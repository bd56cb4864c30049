"""Finds the table for an agent's rows, or creates it from its template and the cluster settings ``ingest.*``.

The table is created by ``CREATE TABLE IF NOT EXISTS`` in the sender's session. The sender needs DDL or INSERT on the
schema, and the master lets only one of several nodes that try at once create it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

import trio

from cratepy.errors import (
    BadRequest,
    BodyTooLarge,
    ClusterBlock,
    CrateError,
    MissingPrivilege,
    NotJoined,
    Obstacle,
    OperationOnInaccessibleRelation,
)
from cratepy.functions.analysis.analyzers import LOGS_ANALYZER
from cratepy.model.catalog.names import RelationName, check_relation_name, quoted_name
from cratepy.model.catalog.retention import COLD_AFTER, COLD_REPOSITORY, COLUMN, MAX_LOCAL_SIZE, MAX_SIZE, PERIOD
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import SettingValue, TableDefinition
from cratepy.model.catalog.shard_growth import AUTO_SHARDS
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.series_placement import SERIES_PLACEMENT
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import CompiledStatement
from cratepy.model.settings.cluster_settings import CLUSTER_SETTINGS
from cratepy.protocols.decoding.batches import PARTITION_COLUMN, PLACEMENT_COLUMN, TableBatch, TableTemplate
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.statements.session.session import Session
from cratepy.telemetry.decoders.fixed_tables import LOG_TEXT, LOG_WORDS, OBJECT, TEXT
from cratepy.telemetry.ingest.inserts import Insert, InsertPlans

#: The tables of one request.
INGEST_TABLES_MAX: Final = 1_000


def check_may_write(session: Session, schema: str) -> None:
    """Raise CrateError if the user may insert into no table of the schema."""
    if not session.services.cluster.is_joined:
        raise NotJoined("node has not joined the cluster yet")
    if not Access(session.services.cluster.state.roles, session.user).may_insert_somewhere(schema):
        raise MissingPrivilege(f"User '{session.user}' may not insert into any table of the schema '{schema}'")


def find_table(session: Session, name: RelationName) -> TableDefinition | None:
    """Return the table if it exists and the user can see it. Raises CrateError if the user cannot insert into it.

    The error for a closed or blocked table, as on a full disk, is ClusterBlock, which makes the sender keep its data.
    """
    catalog, parts = session_catalog(session), (name.schema, name.name)
    if catalog.find(parts) is None:
        return None
    if isinstance(found := catalog.relation(parts, permission="INSERT"), TableDefinition):
        try:
            check_blocks(found, "INSERT")
        except OperationOnInaccessibleRelation as error:
            raise ClusterBlock(error.message) from error
    return catalog.table(parts, "INSERT")


class TargetTable:
    """Repeats :func:`find_table` for one name, but looks again only after the cluster state has changed."""

    def __init__(self, session: Session, name: RelationName, plans: InsertPlans) -> None:
        self.name, self._session, self._plans = name, session, plans
        self._state: ClusterState | None = None
        self._table: TableDefinition | None = None

    def find(self) -> TableDefinition | None:
        """Return or raise what :func:`find_table` would now."""
        if (state := self._session.services.cluster.state) is not self._state:
            self._table = find_table(self._session, self.name)
            self._state = state
        return self._table

    async def compile(self, insert: Insert) -> CompiledStatement:
        """Return a statement that inserts into the table. Raises like :meth:`find`."""
        self.find()  # A block may have been set meanwhile, which the compiler would not call temporary.
        return await self._plans.find(self._session, insert)


def may_overwrite(session: Session, name: RelationName) -> bool:
    """Return True if the user may replace and read the stored values of the table, which INSERT alone forbids."""
    return Access(session.services.cluster.state.roles, session.user).may("DML", name.schema, name.name)


async def create_table(session: Session, name: RelationName, template: TableTemplate) -> TableDefinition:
    """Create the table unless another request has done so, and return it."""
    check_relation_name(name)
    if session.services.compiler.protocol_level() < Capability.SEGMENT_FORMAT_3:
        template = replace(template, sort_key=())
    if not _setting(session.services.cluster.state, "logs_text_index"):
        template = replace(template, columns=template.columns.replace(LOG_TEXT.sql, TEXT.sql))
    is_name_taken = LOGS_ANALYZER in session.services.cluster.state.analyzers
    if is_name_taken or session.services.compiler.protocol_level() < Capability.LOG_WORDS:
        template = replace(template, columns=template.columns.replace(LOG_WORDS, ""))
    text = create_statement(name, template, session.services.cluster.state)
    await session.execute(await session.compile(text, is_ingest=True))
    if (table := find_table(session, name)) is None:
        raise MissingPrivilege(f"Missing 'DML' privilege on {name} for user '{session.user}'")
    return table


async def create_batch_table(session: Session, batch: TableBatch) -> TableDefinition:
    """Create the table of a batch from its template."""
    template = await trio.to_thread.run_sync(batch.build_template)
    try:
        return await create_table(session, batch.table, template)
    except CrateError as error:
        if type(error) is BadRequest:  # The master has no other reason to refuse a valid statement with this class.
            error.obstacle = Obstacle.SHARD_LIMIT
        elif error.obstacle is Obstacle.COLUMN_LIMIT:
            error.obstacle = None  # No operator can raise the limit of a table that does not exist.
        raise


def group_by_table(session: Session, batches: Sequence[TableBatch]) -> dict[RelationName, list[TableBatch]]:
    """Return the batches of each table. Raises NotJoined, or BodyTooLarge if there are too many tables."""
    if not session.services.cluster.is_joined:
        raise NotJoined("node has not joined the cluster yet")
    by_table: dict[RelationName, list[TableBatch]] = {}
    for batch in batches:
        by_table.setdefault(batch.table, []).append(batch)
    if len(by_table) > INGEST_TABLES_MAX:
        raise BodyTooLarge(f"A request may write to {INGEST_TABLES_MAX} tables. Send smaller batches.")
    return by_table


def find_name_error(name: RelationName) -> CrateError | None:
    """Return the error for a name that no table can have, or None."""
    try:
        check_relation_name(name)
    except CrateError as error:
        return error
    return None


def find_excess_tables(session: Session, names: Collection[RelationName]) -> dict[RelationName, BadRequest]:
    """Return an error for each missing table that would take its schema beyond ``ingest.max_tables_per_schema``.

    The tables that come first get the room that is left.
    """
    catalog = session_catalog(session)
    missing = [name for name in names if catalog.find((name.schema, name.name)) is None]
    if not missing:
        return {}
    allowed = int(str(_setting(catalog.state, "max_tables_per_schema")))
    definitions = (entry.definition for entry in catalog.state.tables.values())
    counts = Counter(table.name.schema for table in definitions if table.is_relation)
    excess = {}
    for name in missing:
        counts[name.schema] += 1
        if counts[name.schema] > allowed:
            message = f"Table {name} is not created, because ingest.max_tables_per_schema is {allowed}"
            excess[name] = BadRequest(message, obstacle=Obstacle.TABLE_LIMIT)
    return excess


def create_statement(name: RelationName, template: TableTemplate, state: ClusterState) -> str:
    """Return the CREATE TABLE statement for a template."""
    elements, key, partitioning = [template.columns] if template.columns else [], template.key, ""
    settings = {"column_policy": "dynamic", "number_of_replicas": _setting(state, "number_of_replicas")}
    if template.time_column is not None:
        start = f"date_trunc('{_setting(state, 'partition_interval')}', {quoted_name(template.time_column)})"
        elements.append(f"{PARTITION_COLUMN} TIMESTAMPTZ GENERATED ALWAYS AS {start}")
        key, partitioning = key and (*key, PARTITION_COLUMN), f" PARTITIONED BY ({PARTITION_COLUMN})"
        if policy := _read_retention_settings(state):
            settings |= {COLUMN: template.time_column, **policy}
    if template.target is not None and (patterns := _setting(state, "grouped_targets")):
        column, label = template.target
        objects = f"{quoted_name(column)} {OBJECT.sql}"
        elements[0] = elements[0].replace(objects, f"{objects} AS ({quoted_name(label)} TEXT)", 1)
        arguments = f"series_id, {quoted_name(column)}[{quote_literal(label)}], {quote_literal(str(patterns))}"
        elements.append(f"{PLACEMENT_COLUMN} INTEGER GENERATED ALWAYS AS pg_catalog.{SERIES_PLACEMENT}({arguments})")
        key, template = (*key, PLACEMENT_COLUMN), replace(template, routing=PLACEMENT_COLUMN)
    if _gets_auto_shards(state):
        settings[AUTO_SHARDS] = True
    if template.sort_key:
        settings["sort_key"] = ", ".join(template.sort_key)
    if key:
        elements.append(f"PRIMARY KEY ({', '.join(map(quoted_name, key))})")
    routing = "" if template.routing is None else f" BY ({quoted_name(template.routing)})"
    options = ", ".join(
        f"{quoted_name(option)} = {quote_literal(value) if isinstance(value, str) else value}"
        for option, value in {**settings, **template.settings}.items()
    )
    return (
        f"CREATE TABLE IF NOT EXISTS {quoted_name(name.schema, name.name)} ({', '.join(elements)})"
        f" CLUSTERED{routing} INTO {count_new_shards(state)} SHARDS{partitioning} WITH ({options})"
    )


def _read_retention_settings(state: ClusterState) -> dict[str, SettingValue]:
    """Return the retention settings of a new table, apart from its column. Moves need a repository."""
    policy = {PERIOD: _setting(state, "retention_period"), MAX_SIZE: _setting(state, "retention_max_size")}
    moves = {COLD_AFTER: _setting(state, "cold_after"), MAX_LOCAL_SIZE: _setting(state, "max_local_size")}
    if any(moves.values()) and (repository := _setting(state, "cold_repository")):
        policy |= {**moves, COLD_REPOSITORY: repository}
    return {name: value for name, value in policy.items() if value}


def count_new_shards(state: ClusterState) -> int:
    """Return the number of shards that a table for agents gets if it is created now."""
    if _gets_auto_shards(state):
        return 1
    return int(_setting(state, "number_of_shards") or max(1, sum(node.is_data for node in state.nodes.values())))


def _gets_auto_shards(state: ClusterState) -> bool:
    """Return True unless an operator has chosen a number of shards, or older nodes would keep a table from growing."""
    return _setting(state, "number_of_shards") is None and state.all_nodes_have(Capability.AUTO_SHARDS)


def session_catalog(session: Session) -> CatalogView:
    """Return the catalog as the session's user sees it."""
    return CatalogView(session.services.cluster.state, session.settings.search_path, session.user)


def _setting(state: ClusterState, name: str) -> SettingValue:
    """Return the value of the cluster setting ``ingest.<name>``, or its default."""
    value = state.setting(f"ingest.{name}")
    return CLUSTER_SETTINGS[f"ingest.{name}"].default_value if value is None else value
