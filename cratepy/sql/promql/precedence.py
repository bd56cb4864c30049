"""Decides which schema supplies a metric that several have, if a query names no schema.

The tables are ordered: first those in the schemas of ``promql.schema_order``, and then the others by their age. A table
*yields* to an earlier one in another schema, which means that it supplies no metric that the earlier one has. This
keeps a user who may create a table from adding samples to the metrics of others.

Two tables are merged instead if every user who may write the later one may also write the earlier one. That applies
only if both schemas are in ``promql.schema_order``, or neither is. For example::

    table                 writers      supplies
    prometheus.samples    admin        all its metrics, because its schema is listed
    shop.samples          admin, ann   the metrics that prometheus lacks
    stock.samples         admin        the metrics that prometheus lacks, merged with those of shop
    trial.samples         admin, bob   the metrics that none of the others has

The metrics of line protocol are columns, so the compiler knows them. Those of the other tables are rows, and a query
lists them just before the evaluation.

See docs/architecture/telemetry.md#one-schema-for-each-metric.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from cratepy.functions.promql.matchers import list_accepted
from cratepy.functions.promql.otlp_names import TARGET_INFO
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.roles import Access, Permission
from cratepy.model.catalog.rules import METRICS_SCHEMA
from cratepy.model.catalog.schema import TableDefinition, ViewDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher
from cratepy.model.settings.cluster_settings import CLUSTER_SETTINGS, SCHEMA_ORDER
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.promql.otlp_sources import select_column
from cratepy.support.records import dataclass
from cratepy.types.data_types import DataType

#: The metrics of one table that are compared with those of other schemas.
PROMQL_METRIC_NAMES_MAX: Final = 200_000
#: How long after its last sample a metric still belongs to its schema, so that an alert on its absence goes on firing.
PROMQL_METRIC_MEMORY_MS: Final = 31 * 86_400_000
#: The same for a selector that does not list its metrics, for which the names of all rows have to be read.
PROMQL_PATTERN_MEMORY_MS: Final = 86_400_000

_WRITING: Final[tuple[Permission, ...]] = ("INSERT", "DML", "DDL")
_FIRST_WORD: Final = re.compile("_?([a-zA-Z0-9:]+)")


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricQuery:
    """Lists at least those metrics in the rows of a table that a selector's name accepts. The texts are SQL."""

    table: RelationName
    #: The name of the metric. For OTLP, its kind, its unit and whether it is monotonic follow. All are texts.
    outputs: tuple[str, ...]
    condition: str
    rows_max: int
    #: How long before the samples that a selector reads a metric still counts as present.
    memory_ms: int

    @property
    def relation(self) -> str:
        """The item of FROM."""
        return quoted_name(self.table.schema, self.table.name)


@dataclass(frozen=True, slots=True, kw_only=True)
class TableGroup:
    """Tables of one schema that have the same writers, and so yield to the same tables."""

    tables: list[RelationName]
    #: The tables of other schemas to which they yield.
    preferred: list[RelationName]


class _Ownership(NamedTuple):
    schema: str
    writers: frozenset[str]


def list_names(matchers: Sequence[LabelMatcher]) -> list[str] | None:
    """Return the only metrics that a selector accepts, or None if it has a pattern or no name."""
    lists = (list_accepted(matcher) for matcher in matchers if matcher.name == NAME_LABEL)
    return next((names for names in lists if names is not None), None)


def write_metric_query(
    table: RelationName, columns: Mapping[str, DataType], matchers: Sequence[LabelMatcher]
) -> MetricQuery:
    """Return the query for the metrics in a relation of remote write or of OTLP."""
    names = list_names(matchers)
    metric = select_column("metric", columns)
    outputs: tuple[str, ...] = (metric,)
    condition = "true"
    rows_max = PROMQL_METRIC_NAMES_MAX
    if table.name == "metrics":
        # OTLP stores "http.duration" and its unit "s", from which the name http_duration_seconds is computed.
        is_monotonic = select_column("is_monotonic", columns)
        outputs += (select_column("kind", columns), select_column("unit", columns), f"{is_monotonic}::text")
        # Any row can give a target_info, so that name rules out nothing.
        if names is not None and TARGET_INFO not in names:
            condition = _write_prefix_condition(metric, names)
    elif names is not None:
        # Remote write stores the names as they are: ``up`` needs only metric IN ('up').
        condition = f"{metric} IN ({', '.join(map(quote_literal, names))})"
        rows_max = len(set(names))
    memory_ms = PROMQL_PATTERN_MEMORY_MS if names is None else PROMQL_METRIC_MEMORY_MS
    return MetricQuery(table=table, outputs=outputs, condition=condition, rows_max=rows_max, memory_ms=memory_ms)


def _write_prefix_condition(metric: str, names: Sequence[str]) -> str:
    """Return a condition for the metrics of OTLP that can have these names. Its ranges let statistics skip blocks.

    A valid name of OTLP begins with the first word of its series. ``http_duration_seconds`` therefore gives
    ``metric >= 'http' AND metric < 'httq'``.
    """
    words = sorted({found[1] for name in names if (found := _FIRST_WORD.match(name))})
    ranges = [f"{metric} >= '{word}' AND {metric} < '{word[:-1]}{chr(ord(word[-1]) + 1)}'" for word in words]
    return " OR ".join(ranges) or "false"


def group_by_precedence(catalog: CatalogView, tables: Sequence[RelationName]) -> Iterator[TableGroup]:
    """Yield the tables in groups and in their order, each group with the earlier tables to which it yields."""
    if len({table.schema for table in tables}) < 2:
        yield TableGroup(tables=list(tables), preferred=[])
        return
    listed_schemas = catalog.state.look_up(_read_schema_order)

    def rank_table(table: RelationName) -> tuple[int, int]:
        """Return the index of a table's schema in the setting, and its oid, which is lower for an older table."""
        found = catalog.find((table.schema, table.name))
        oid = found.oid if isinstance(found, TableDefinition | ViewDefinition) else 0
        if table.schema in listed_schemas:
            return listed_schemas.index(table.schema), oid
        return len(listed_schemas), oid

    ordered = tuple(sorted(tables, key=rank_table))
    # Neighbours with the same schema and writers are compared once, because line protocol can have thousands.
    ownerships: list[_Ownership] = []
    groups: list[list[RelationName]] = []
    for table, writers in zip(ordered, catalog.state.look_up(_list_writers, ordered), strict=True):
        if not ownerships or ownerships[-1] != (table.schema, writers):
            ownerships.append(_Ownership(table.schema, writers))
            groups.append([])
        groups[-1].append(table)
    for index, group in enumerate(groups):
        preferred: list[RelationName] = []
        for earlier in range(index):
            if _yields(ownerships[index], ownerships[earlier], listed_schemas):
                preferred += groups[earlier]
        yield TableGroup(tables=group, preferred=preferred)


def _yields(later: _Ownership, earlier: _Ownership, listed_schemas: Sequence[str]) -> bool:
    """Return True if later tables yield to earlier ones, and False if they are merged. The module has the example."""
    if later.schema == earlier.schema:
        return False
    if (later.schema in listed_schemas) != (earlier.schema in listed_schemas):
        # stock yields to prometheus, although they have the same writers.
        return True
    # trial yields to shop, because bob could otherwise add to its metrics. admin can do that anyway, so stock does not.
    return not later.writers <= earlier.writers


def list_untrusted(state: ClusterState, tables: tuple[RelationName, ...], rule_schema: str) -> tuple[RelationName, ...]:
    """Return the tables that a rule in this schema reads only if it names them among its sources.

    Their writers could otherwise raise or silence alerts, although they may change neither the rule nor its metrics.
    """
    trusted_schemas = (rule_schema, *_read_schema_order(state))
    if not (others := [table for table in tables if table.schema not in trusted_schemas]):
        return ()
    trusted, *writers = _list_writers(state, (RelationName(METRICS_SCHEMA, "samples"), *others))
    return tuple(
        table
        for table, users in zip(others, writers, strict=True)
        if not all(Access(state.roles, user).may("DDL", rule_schema) for user in users - trusted)
    )


def _read_schema_order(state: ClusterState) -> tuple[str, ...]:
    """Return the schemas of the setting, followed by those of its default that it omits."""
    names = f"{state.setting(SCHEMA_ORDER) or ''},{CLUSTER_SETTINGS[SCHEMA_ORDER].default}".split(",")
    return tuple(dict.fromkeys(filter(None, map(str.strip, names))))


def _list_writers(state: ClusterState, tables: tuple[RelationName, ...]) -> tuple[frozenset[str], ...]:
    """Return for each table the users who may change its rows or its definition."""
    users = [Access(state.roles, role.name) for role in state.roles.values() if role.is_user]
    with_privileges = {
        (privilege.on.schema, privilege.on.relation) for role in state.roles.values() for privilege in role.privileges
    }
    # A table that no privilege names has the writers of its schema, which are computed once for all such tables.
    targets = [(table.schema, table.name if (table.schema, table.name) in with_privileges else "") for table in tables]
    writers = {
        target: frozenset(
            access.user for access in users if any(access.may(permission, *target) for permission in _WRITING)
        )
        for target in set(targets)
    }
    return tuple(writers[target] for target in targets)
