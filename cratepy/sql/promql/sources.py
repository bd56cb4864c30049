"""Finds the tables that may hold the samples of a selector.

==================================  ======================  =======================
Relation                            Default schemas         Described by
==================================  ======================  =======================
``samples`` and ``histograms``      ``prometheus``          this module
``metrics``                         ``otel``                ``otlp_sources``
a measurement of line protocol      all                     ``line_sources``
==================================  ======================  =======================

A relation that the user may not read is left out, so it shows neither in a result nor in an error. A table that is
closed to reads is left out with a warning, because an error would fail the queries for the metrics of all other tables.
If a query names no schema, ``precedence`` decides between the schemas that have the same metric.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from cratepy import limits
from cratepy.errors import MissingPrivilege
from cratepy.model.catalog.kept_conflicts import keeps_undeclared_keys, undeclared_key_type
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.table_blocks import is_read_protected
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher, describe_omission
from cratepy.model.plan.relations import METRIC_FIELDS
from cratepy.resources.caches import Cache, CacheName
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.promql.line_sources import describe_fields, find_measurements
from cratepy.sql.promql.otlp_sources import NEEDED_COLUMNS, describe_otlp_metrics
from cratepy.sql.promql.precedence import (
    MetricQuery,
    TableGroup,
    group_by_precedence,
    list_untrusted,
    write_metric_query,
)
from cratepy.sql.promql.sample_source import HISTOGRAM_FIELDS, SampleSource
from cratepy.support.records import dataclass
from cratepy.types.data_types import TEXT, DataType, TypeKind

#: The schema in which agents create each of their tables unless they name another one.
_DEFAULT_SCHEMAS: Final = dict.fromkeys(("samples", "histograms", "exemplars", "metadata"), "prometheus") | {
    "metrics": "otel"
}
_SERIES_COLUMNS: Final = frozenset({"time", "metric", "labels"})
#: The tables whose rows hold the names of their metrics, each with the columns of its values.
_STORED: Final[Mapping[str, Sequence[str]]] = {"samples": ("value",), "histograms": HISTOGRAM_FIELDS, "metrics": ()}

#: The answers of :func:`find_schemas_for_any_name`, and the latest state with the version that stands for it there.
_SCHEMAS: Final = Cache[Hashable, Sequence[str]](CacheName.PROMQL_QUERIES, limits.PROMQL_PARSED_CHARS_MAX)
_SCHEMAS_STATE: Final[list[object]] = [None, None]
_ENTRY_CHARS: Final = 200

#: How the warning of :func:`describe_untrusted` begins.
UNTRUSTED_WARNING: Final = "The rule does not read"

#: The types of a relation's columns by their names.
Columns = Mapping[str, DataType]


@dataclass(frozen=True, slots=True, kw_only=True)
class Precedence:
    """The metrics of a source, and those of other schemas to which it yields. Each is a query or a list of names."""

    offered: MetricQuery | tuple[str, ...]
    preferred: tuple[MetricQuery | tuple[str, ...], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundSources:
    """The sources of a selector. One has a precedence if only the rows of tables can tell what it may supply."""

    sources: list[tuple[SampleSource, Precedence | None]]
    #: The tables that yield to others, even if nothing has to be left out.
    yielding: set[RelationName]
    warnings: list[str]


def find_sources(
    catalog: CatalogView,
    schemas: Sequence[str],
    matchers: Sequence[LabelMatcher],
    describe: Callable[[str], Columns],
    *,
    is_exclusive: bool,
    rule_schema: str = "",
) -> FoundSources:
    """Return the sources in these schemas, or in the default ones, that can have series for the matchers.

    ``describe`` returns the columns of a view. With ``is_exclusive``, a table yields all its metrics to one that has
    any that the selector accepts. With ``rule_schema``, the tables that its rules do not trust are left out. Raises
    MissingPrivilege if the user could read no source at all.
    """
    check_may_read(catalog, schemas)
    stored = {source.table: (source, columns) for source, columns in _find_stored(catalog, schemas, matchers, describe)}
    measurements = find_measurements(catalog, schemas, matchers)
    found = FoundSources(sources=[], yielding=set(), warnings=_warn_of_closed_tables(catalog, schemas, matchers))
    if rule_schema:
        for table in catalog.state.look_up(list_untrusted, tuple(measurements), rule_schema):
            if describe_fields(catalog, table, measurements.pop(table), matchers):
                found.warnings.append(describe_untrusted(table))
    tables = list(dict.fromkeys((*stored, *measurements)))
    groups = [TableGroup(tables=tables, preferred=[])] if schemas else group_by_precedence(catalog, tables)
    for group in groups:
        preferred = group.preferred
        taken = {metric for other in preferred for metric in measurements.get(other, ())}
        queries = tuple(write_metric_query(other, stored[other][1], matchers) for other in preferred if other in stored)
        found.yielding.update(group.tables if preferred else ())
        for table in group.tables:
            is_unplaced = catalog.state.look_up(_has_unplaced_shard, table) if preferred else False
            if is_unplaced:
                found.warnings.append(f"The table {table} was left out, because one of its shards has never started")
                continue
            if table in stored:
                source, columns = stored[table]
                precedence = Precedence(
                    offered=write_metric_query(table, columns, matchers),
                    preferred=(*queries, tuple(sorted(taken))) if taken else queries,
                )
                found.sources.append((source, precedence if preferred else None))
            if metrics := measurements.get(table):
                kept = [] if is_exclusive and taken else [metric for metric in metrics if metric not in taken]
                if len(kept) < len(metrics) and describe_fields(catalog, table, metrics, matchers):
                    found.warnings.append(describe_omission(table.schema))
                for source in describe_fields(catalog, table, kept, matchers):
                    found.sources.append(
                        (source, Precedence(offered=(*source.fields,), preferred=queries) if queries else None)
                    )
    return replace(found, sources=_mark_shared_series(found.sources))


def _warn_of_closed_tables(catalog: CatalogView, schemas: Sequence[str], matchers: Sequence[LabelMatcher]) -> list[str]:
    closed = [name for table in _STORED for name in list_readable(catalog, schemas, table, are_closed=True)]
    closed += find_measurements(catalog, schemas, matchers, are_closed=True)
    return list(map(describe_closed, closed))


def describe_closed(table: RelationName) -> str:
    """Return the warning that a query leaves out a table that cannot be read at present."""
    return f"The table {table} was left out, because it is closed or blocked for reads"


def describe_untrusted(table: RelationName) -> str:
    """Return the warning that a rule leaves a table out."""
    return (
        f"{UNTRUSTED_WARNING} {table}, which other users may write. "
        "To read it, name its schema in the option 'sources' or in the setting promql.schema_order."
    )


def find_schemas_for_any_name(catalog: CatalogView, schemas: Sequence[str], metrics: Sequence[str]) -> Sequence[str]:
    """Return schemas in which a selector without a name has just the sources that each of these metrics has.

    ``schemas`` are those that the query has chosen. Return none if the sources depend on the names. Call this on
    the event loop.
    """
    # Each state gets a new version. The states themselves would stay in memory with their outdated answers.
    if _SCHEMAS_STATE[0] is not catalog.state:
        _SCHEMAS_STATE[:] = [catalog.state, object()]
    version = _SCHEMAS_STATE[1]
    chosen: Sequence[str] = ()
    for metric in metrics:
        # Each request asks this, and the answer takes a look at every table and partition.
        key = (catalog.access.user, metric, *schemas)
        known = _SCHEMAS.get(key, version)
        if known is None:
            known = _SCHEMAS.put(
                key, _find_schemas(catalog, schemas, metric), version, size=len(str(key)) + _ENTRY_CHARS
            )
        chosen = known
        if not chosen:
            break
    return chosen


def _find_schemas(catalog: CatalogView, schemas: Sequence[str], metric: str) -> Sequence[str]:
    if _warn_of_closed_tables(catalog, schemas, () if schemas else [LabelMatcher(NAME_LABEL, "=", metric)]):
        return ()  # A plan for any name would have other warnings.
    chosen = schemas
    if not schemas:
        stored = [name for table in _STORED for name in list_readable(catalog, (), table)]
        chosen = sorted({name.schema for name in stored})
        if not chosen or stored != [name for table in _STORED for name in list_readable(catalog, chosen, table)]:
            return ()
        # Named schemas are merged, in this order. That is right unless one of these tables yields to another.
        groups = list(group_by_precedence(catalog, stored))
        if any(group.preferred for group in groups) or [name for group in groups for name in group.tables] != stored:
            return ()
        if find_measurements(catalog, (), [LabelMatcher(NAME_LABEL, "=", metric)]):
            return ()
    return () if find_measurements(catalog, chosen, ()) else chosen


def _find_stored(
    catalog: CatalogView, schemas: Sequence[str], matchers: Sequence[LabelMatcher], describe: Callable[[str], Columns]
) -> Iterator[tuple[SampleSource, Columns]]:
    """Yield the sources whose rows hold the names of their metrics, each with the columns of its relation."""
    for table, needed in _STORED.items():
        for name in list_readable(catalog, schemas, table):
            if isinstance(found := catalog.find((name.schema, name.name)), TableDefinition):
                columns: Columns = {column.name: column.type for column in found.columns}
            else:
                columns = describe(quoted_name(name.schema, name.name))
            if table == "metrics":
                if columns.keys() >= NEEDED_COLUMNS:
                    yield (
                        describe_otlp_metrics(name, columns, catalog.state, has_ids=_has_series_ids(catalog, name)),
                        columns,
                    )
            elif columns.keys() >= {*_SERIES_COLUMNS, *needed} and columns["labels"].kind != TypeKind.ARRAY:
                yield describe_series_table(catalog, name, columns, matchers), columns


def _has_unplaced_shard(state: ClusterState, name: RelationName) -> bool:
    """Return True if a table has a new shard that no node takes, which its own settings can cause."""
    return any(
        not shard.in_sync and shard.opening is None and shard.primary is None
        for table in state.tables.values()
        if table.definition.name == name and not table.definition.is_hidden
        for shard in table.routing
    )


def _mark_shared_series(
    sources: Sequence[tuple[SampleSource, Precedence | None]],
) -> list[tuple[SampleSource, Precedence | None]]:
    """Mark the sources whose series may also be in another source, and so on another node."""
    written = Counter(source.is_histogram for source, _ in sources if not source.layout)
    fields = Counter(metric for source, _ in sources if source.layout == METRIC_FIELDS for metric in source.fields)
    samples = {source.table for source, _ in sources if not source.layout and not source.is_histogram}

    def may_repeat_samples(source: SampleSource, precedence: Precedence | None) -> bool:
        # Telegraf gives its metrics the same names and labels when it sends them by remote write.
        preferred = (
            {query.table for query in precedence.preferred if isinstance(query, MetricQuery)} if precedence else set()
        )
        return source.layout == METRIC_FIELDS and bool(samples - preferred)

    are_samples_repeated = any(may_repeat_samples(*pair) for pair in sources)

    def is_shared(source: SampleSource, precedence: Precedence | None) -> bool:
        if source.layout == METRIC_FIELDS:
            return may_repeat_samples(source, precedence) or any(fields[metric] > 1 for metric in source.fields)
        return written[source.is_histogram] > 1 or (are_samples_repeated and not source.is_histogram)

    return [
        (replace(source, has_unique_keys=False) if is_shared(source, precedence) else source, precedence)
        for source, precedence in sources
    ]


def check_may_read(catalog: CatalogView, schemas: Sequence[str]) -> None:
    """Raise MissingPrivilege if the user may read nothing in the schemas, or nothing at all if there are none.

    An alert rule must not stay silent for lack of a privilege. The error depends only on the user's privileges, so it
    does not tell which tables exist.
    """
    access = catalog.access
    if not (any(map(access.may_read_somewhere, schemas)) if schemas else access.may_read_somewhere()):
        place = f"the schema {', '.join(map(quote_literal, schemas))}" if schemas else "any table of metrics"
        raise MissingPrivilege(f"Missing 'DQL' privilege on {place} for user '{access.user}'")


def list_readable(
    catalog: CatalogView, schemas: Sequence[str], table: str, *, are_closed: bool = False
) -> list[RelationName]:
    """Return the relations with the name of an agent's table that the user may read, in the schemas or its default.

    With ``are_closed``, return those that are closed or blocked for reads instead of the others.
    """
    return [
        RelationName(schema, table)
        for schema in schemas or (_DEFAULT_SCHEMAS[table],)
        if catalog.access.may("DQL", schema, table) and (found := catalog.find((schema, table))) is not None
        if (isinstance(found, TableDefinition) and is_read_protected(found)) == are_closed
    ]


def describe_series_table(
    catalog: CatalogView, name: RelationName, columns: Columns, matchers: Sequence[LabelMatcher]
) -> SampleSource:
    """Return the source for a relation with the columns that remote write gives it."""
    labels, table = columns.get("labels", TEXT), catalog.find((name.schema, name.name))
    names = {matcher.name for matcher in matchers}
    is_open = labels.policy == "dynamic" and undeclared_key_type(labels) == TEXT
    # A subscript reads any label of a table that has reached its limit on columns.
    if not (is_open and isinstance(table, TableDefinition) and keeps_undeclared_keys(table)):
        names &= {field.name for field in labels.fields if field.type == TEXT}
    is_histogram = name.name == "histograms"
    return SampleSource(
        table=name,
        time='"time"',
        value=None if is_histogram else "value",
        is_stale="is_stale" if "is_stale" in columns else None,
        keys=("series_id",) if _has_series_ids(catalog, name) else ("metric", "labels"),
        name="metric",
        labels="labels",
        label_columns={**{label: f"labels[{quote_literal(label)}]" for label in sorted(names)}, NAME_LABEL: "metric"},
        is_histogram=is_histogram,
    )


def _has_series_ids(catalog: CatalogView, name: RelationName) -> bool:
    """Return True if ``series_id`` tells series apart.

    The query of a view may change the labels or make up the ids, and a user's own table may not fill them.
    """
    table = catalog.find((name.schema, name.name))
    return isinstance(table, TableDefinition) and "series_id" in table.primary_key
