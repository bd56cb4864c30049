"""Analyzes REINDEX. It changes the definition of a table, and each shard copy then makes its segments fit that.

It affects only indexes that are out of date: a sorted index whose columns have been widened or whose build has failed,
a unique index that may have duplicates, and a full-text index with an older version of its analyzer.

``context.target`` says what all nodes can do, which is less during a rolling upgrade. A column is *widened* when it
gets a larger type. A *cold* partition has its files in remote storage.
"""

from __future__ import annotations

from collections.abc import Collection

from cratepy.errors import BadRequest
from cratepy.functions.analysis.analyzers import check_analyzer, find_analyzer
from cratepy.functions.analysis.versions import list_outdated_indexes, may_have_lost_language
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.full_text import NEWEST_ANALYZER_VERSION
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.cluster.commands import ChangeTable
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.plan.plans import CommandPlan, NoOperationPlan, Plan
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.index_keys import analyze_indexes_again


def reindex(
    context: Context, table: TableDefinition, indexes: tuple[SortedIndexDefinition, ...], text_oids: Collection[int]
) -> Plan:
    """Adapt sorted indexes to widened columns, and give the full-text indexes ``text_oids`` the newest analyzers.

    Indexes that may have duplicates become valid. The executor searches their rows before it makes that change.
    """
    changed = analyze_indexes_again(context, table, indexes)
    changed = changed.mark_duplicates([index.number for index in indexes], are_possible=False)
    if text_oids and context.target.has_analyzer_versions:
        # Even if the definition stays as it is, the statement waits for the rebuild that an earlier one has begun.
        changed = _raise_versions(context, changed, text_oids)
        return CommandPlan(command=ChangeTable(definition=changed), awaits_indexes=True)
    if not context.target.records_invalid_indexes and any(index.expressions for index in indexes):
        # Only the nodes know which indexes have exceeded their limits, so each is asked to build what it lacks.
        return CommandPlan(command=ChangeTable(definition=changed), awaits_indexes=True)
    if changed != table:
        return CommandPlan(command=ChangeTable(definition=changed))
    reason = "some nodes are not upgraded" if text_oids else "no index is out of date"
    return NoOperationPlan(notice=f"REINDEX does nothing: {reason}")


def reindex_text_index(context: Context, parts: tuple[str, ...]) -> Plan | None:
    """Analyze REINDEX INDEX for a named full-text index, or return None if the user sees none with this name."""
    catalog = context.catalog
    tables = [table.definition for table in catalog.state.tables.values() if table.definition.is_relation]
    for name in catalog.candidates(parts):
        found = [
            (table.name.name, index.oid)
            for table in tables
            for index in table.indexes
            if (table.name.schema, index.name) == (name.schema, name.name)
            and catalog.find((name.schema, table.name.name))
        ]
        if len(found) > 1:
            raise BadRequest(f'several tables have an index "{name.name}". Use REINDEX TABLE')
        for table_name, oid in found:
            return reindex(context, catalog.table((name.schema, table_name), "ALTER"), (), [oid])
    return None


def _raise_versions(context: Context, table: TableDefinition, oids: Collection[int]) -> TableDefinition:
    """Return the table with the newest version for those of the indexes ``oids`` whose tokens that would change."""
    outdated = [index for index in list_outdated_indexes(table) if index.oid in oids]
    for analyzer in filter(None, (find_analyzer(index.analyzer, table.analyzers) for index in outdated)):
        check_analyzer(analyzer)  # Otherwise no segment could be written any more.
    context.notices += [
        WarningText(
            f"The analyzer {custom.name} counts as extending standard, because an earlier release did not record what "
            "it extends. If that was a language, create it under a new name, and use ALTER COLUMN ... SET INDEX"
        )
        for custom in table.analyzers
        if any(index.analyzer == custom.name for index in outdated) and may_have_lost_language(custom)
    ]
    state = context.catalog.state
    if outdated and any(state.tables[uuid].definition.cold for uuid in tables_with_shards(state, table.uuid)):
        context.notices.append(WarningText("Cold partitions keep their full-text indexes until they are local again"))
    return table.with_analyzer_version([index.oid for index in outdated], NEWEST_ANALYZER_VERSION)
