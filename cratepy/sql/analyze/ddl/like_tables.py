"""Builds the table definition for CREATE TABLE … (LIKE other).

The columns with their types and NOT NULL, the routing and the number of shards are always copied. The rest follows
PostgreSQL's INCLUDING options with CrateDB's meanings: CONSTRAINTS covers the primary key and CHECKs, STORAGE covers
the column store and table settings, and INDEXES covers indexes and their analyzers.
"""

from __future__ import annotations

import msgspec

from cratepy.errors import OperationOnInaccessibleRelation
from cratepy.model.catalog.full_text import FIRST_ANALYZER_VERSION
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.shard_growth import AUTO_SHARDS
from cratepy.model.catalog.unique_placement import can_enforce, has_routing_columns
from cratepy.model.cluster.index_names import name_indexes
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.index_keys import analyze_indexes_again

replace = msgspec.structs.replace


def like_definition(
    context: Context, source: tuple[str, ...], name: RelationName, including: frozenset[str]
) -> TableDefinition:
    """Return a copy of the definition of the table ``source`` under a new name and uuid, for CREATE TABLE LIKE.

    Optional properties, such as defaults, constraints and indexes, are kept only if ``including`` names them.
    """
    found = context.catalog.relation(source)
    if not isinstance(found, TableDefinition) or found.materialized is not None:
        raise OperationOnInaccessibleRelation(
            f'The relation "{found.name}" doesn\'t support or allow SHOW CREATE operations'
        )
    has_indexes = "indexes" in including
    made = replace(
        found.make_standalone(),
        name=name,
        uuid=context.new_uuid(),
        oid=0,
        version=1,
        is_closed=False,
        comment="",
        growth=None,
        next_column_oid=0,
        columns=tuple(_copy_column(column, including) for column in found.visible_columns),
        part_defaults=tuple(
            part for part in found.part_defaults if ("generated" if part.is_generated else "defaults") in including
        ),
        indexes=found.indexes if has_indexes else (),
        analyzers=found.analyzers if has_indexes else (),
        sorted_indexes=tuple(
            replace(
                index,
                name="",
                comment=index.comment if "comments" in including else "",
                may_have_duplicates=False,
                failure=index.failure if index.is_only_recorded else "",
            )
            for index in found.sorted_indexes
            if has_indexes and found.is_verified(index)
        ),
    )
    made = replace(made, checks=tuple(replace(check, is_validated=True) for check in made.checks))
    if context.has_postgres_profile:  # PostgreSQL names the key after the new table.
        made = replace(made, primary_key_name=None)
    if "constraints" not in including:
        made = replace(made, primary_key=(), primary_key_name=None, checks=())
        # A unique index that held only thanks to the primary key goes with it.
        lost = [
            index for index in made.unique_indexes if not (can_enforce(made, index) or has_routing_columns(made, index))
        ]
        context.notices += (
            ["unique constraints that rely on the primary key need INCLUDING CONSTRAINTS"] if lost else []
        )
        made = replace(made, sorted_indexes=tuple(index for index in made.sorted_indexes if index not in lost))
    if "storage" not in including:
        plain = TableDefinition(name=name, uuid="", oid=0, columns=())
        # The present number of shards alone would keep the copy of an agent's table at one shard for ever.
        sharding = {setting: value for setting, value in made.settings.items() if setting == AUTO_SHARDS}
        made = replace(
            made, settings=sharding, replicas=plain.replicas, column_policy=plain.column_policy, sort_key=None
        )
    # Indexes name their columns by oid, and the master numbers the columns of a new table from 1.
    made = replace(made, columns=tuple(replace(column, oid=oid) for oid, column in enumerate(made.columns, 1)))
    made = name_indexes(context.catalog.state, made)
    return analyze_indexes_again(context, made, made.sorted_indexes)


def _copy_column(column: ColumnDefinition, including: frozenset[str]) -> ColumnDefinition:
    """Copy a column for LIKE, keeping only the optional properties that ``including`` lists."""
    has_indexes = "indexes" in including
    return replace(
        column,
        identity=column.identity if including & {"identity", "defaults"} else None,
        missing_value=None,
        foreign_keys=(),
        comment=column.comment if "comments" in including else "",
        default_sql=column.default_sql if "defaults" in including else None,
        generated_sql=column.generated_sql if "generated" in including else None,
        generated_shown=column.generated_shown if "generated" in including else None,
        has_exact_times=column.has_exact_times and "generated" in including,
        index=column.index if has_indexes else "plain",
        analyzer=column.analyzer if has_indexes else None,
        analyzer_version=FIRST_ANALYZER_VERSION,  # The master chooses that of a new index.
        search_analyzer=column.search_analyzer if has_indexes else None,
        index_options=column.index_options if has_indexes else (),
        has_columnstore=column.has_columnstore or "storage" not in including,
    )
