"""Decides which schema supplies a metric that several have, if a query names no schema (decision 0097).

The tables are ordered: first those in the schemas of ``promql.schema_order``, and then the others by their age. A table
*yields* to an earlier one in another schema, which means that it supplies no metric that the earlier one has. Two
tables that are both in listed schemas, or both in others, are merged instead if whoever may write the later one may
also write the earlier one.

The metrics of line protocol are columns, so the compiler knows them. Those of the other tables are rows, and a query
lists them just before the evaluation.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from cratepy import limits
from cratepy.functions.promql.matchers import list_accepted
from cratepy.functions.promql.otlp_names import TARGET_INFO
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.roles import Access, Permission
from cratepy.model.catalog.schema import TableDefinition, ViewDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher
from cratepy.model.settings.cluster_settings import CLUSTER_SETTINGS, SCHEMA_ORDER
from cratepy.records import dataclass
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.promql.otlp_sources import select_column
from cratepy.types.data_types import DataType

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


def list_names(matchers: Sequence[LabelMatcher]) -> list[str] | None:
    """Return the only metrics that a selector accepts, or None if it has a pattern or no name."""
    lists = (list_accepted(matcher) for matcher in matchers if matcher.name == NAME_LABEL)
    return next((names for names in lists if names is not None), None)


def write_metric_query(
    table: RelationName, columns: Mapping[str, DataType], matchers: Sequence[LabelMatcher]
) -> MetricQuery:
    """Return the query for the metrics in a relation of remote write or of OTLP."""
    names, metric = list_names(matchers), select_column("metric", columns)
    outputs: tuple[str, ...] = (metric,)
    condition, rows_max = "true", limits.PROMQL_METRIC_NAMES_MAX
    if table.name == "metrics":
        outputs += (*(select_column(name, columns) for name in ("kind", "unit")),)
        outputs += (f"{select_column('is_monotonic', columns)}::text",)
        if names is not None and TARGET_INFO not in names:
            # A valid name of OTLP begins with the first word of its series. The ranges let statistics skip blocks.
            words = sorted({found[1] for name in names if (found := _FIRST_WORD.match(name))})
            ranges = (f"{metric} >= '{word}' AND {metric} < '{word[:-1]}{chr(ord(word[-1]) + 1)}'" for word in words)
            condition = " OR ".join(ranges) or "false"
    elif names is not None:
        condition, rows_max = f"{metric} IN ({', '.join(map(quote_literal, names))})", len(set(names))
    memory_ms = limits.PROMQL_PATTERN_MEMORY_MS if names is None else limits.PROMQL_METRIC_MEMORY_MS
    return MetricQuery(table=table, outputs=outputs, condition=condition, rows_max=rows_max, memory_ms=memory_ms)


def group_by_precedence(
    catalog: CatalogView, tables: Sequence[RelationName]
) -> Iterator[tuple[list[RelationName], list[RelationName]]]:
    """Yield the tables in groups and in their order, each group with the earlier tables to which it yields."""
    if len({table.schema for table in tables}) < 2:
        yield list(tables), []
        return
    order = catalog.state.look_up(_read_schema_order)

    def find_place(table: RelationName) -> tuple[int, int]:
        found = catalog.find((table.schema, table.name))
        oid = found.oid if isinstance(found, TableDefinition | ViewDefinition) else 0
        return order.index(table.schema) if table.schema in order else len(order), oid

    ordered = tuple(sorted(tables, key=find_place))
    groups: list[tuple[tuple[str, frozenset[str]], list[RelationName]]] = []
    for table, writers in zip(ordered, catalog.state.look_up(_list_writers, ordered), strict=True):
        if not groups or groups[-1][0] != (table.schema, writers):
            groups.append(((table.schema, writers), []))
        groups[-1][1].append(table)
    for index, ((schema, writers), group) in enumerate(groups):
        rivals: list[RelationName] = []
        for (other, others), earlier in groups[:index]:
            if other != schema and not ((other in order) == (schema in order) and writers <= others):
                rivals += earlier
        yield group, rivals


def _read_schema_order(state: ClusterState) -> tuple[str, ...]:
    """Return the schemas of the setting, followed by those of its default that it omits."""
    names = f"{state.setting(SCHEMA_ORDER) or ''},{CLUSTER_SETTINGS[SCHEMA_ORDER].default}".split(",")
    return tuple(dict.fromkeys(filter(None, map(str.strip, names))))


def _list_writers(state: ClusterState, tables: tuple[RelationName, ...]) -> tuple[frozenset[str], ...]:
    """Return for each table the users who may change its rows or its definition."""
    users = [Access(state.roles, role.name) for role in state.roles.values() if role.is_user]
    named = {
        (privilege.on.schema, privilege.on.relation) for role in state.roles.values() for privilege in role.privileges
    }
    places = [(table.schema, table.name if (table.schema, table.name) in named else "") for table in tables]
    writers = {
        place: frozenset(user.user for user in users if any(user.may(permission, *place) for permission in _WRITING))
        for place in set(places)
    }
    return tuple(writers[place] for place in places)
