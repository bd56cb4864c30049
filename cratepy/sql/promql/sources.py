"""Finds the tables that may hold the samples of a selector.

==================================  ======================  =======================
Relation                            Default schemas         Described by
==================================  ======================  =======================
``samples`` and ``histograms``      ``prometheus``          this module
``metrics``                         ``otel``                ``otlp_sources``
a measurement of line protocol      all                     ``line_sources``
==================================  ======================  =======================

A relation that the user may not read is left out, so it shows neither in a result nor in an error. So is a table
that is closed to reads, because it would fail the queries for the metrics of all other tables.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from cratepy.errors import MissingPrivilege
from cratepy.model.catalog.kept_conflicts import keeps_undeclared_keys, undeclared_key_type
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.table_blocks import is_read_protected
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.promql.line_sources import find_line_sources
from cratepy.sql.promql.otlp_sources import NEEDED_COLUMNS, describe_otlp_metrics
from cratepy.sql.promql.sample_source import HISTOGRAM_FIELDS, SampleSource
from cratepy.types.data_types import TEXT, DataType, TypeKind

#: The schema in which agents create each of their tables unless they name another one.
_DEFAULT_SCHEMAS: Final = dict.fromkeys(("samples", "histograms", "exemplars", "metadata"), "prometheus") | {
    "metrics": "otel"
}
_SERIES_COLUMNS: Final = frozenset({"time", "metric", "labels"})

#: The types of a relation's columns by their names.
Columns = Mapping[str, DataType]


def find_sources(
    catalog: CatalogView, schemas: Sequence[str], matchers: Sequence[LabelMatcher], describe: Callable[[str], Columns]
) -> list[SampleSource]:
    """Return the sources in these schemas, or in the default ones, that can have series for the matchers.

    ``describe`` returns the columns of a view. Raises MissingPrivilege if the user could read no source at all.
    """
    check_may_read(catalog, schemas)

    def find(table: str) -> Iterator[tuple[RelationName, Columns]]:
        for name in list_readable(catalog, schemas, table):
            if isinstance(found := catalog.find((name.schema, name.name)), TableDefinition):
                yield name, {column.name: column.type for column in found.columns}
            else:
                yield name, describe(quoted_name(name.schema, name.name))

    sources = [
        describe_series_table(catalog, name, columns, matchers)
        for table, needed in (("samples", ("value",)), ("histograms", HISTOGRAM_FIELDS))
        for name, columns in find(table)
        if columns.keys() >= {*_SERIES_COLUMNS, *needed} and columns["labels"].kind != TypeKind.ARRAY
    ]
    sources = _mark_shared_series(sources)
    for name, columns in find("metrics"):
        if columns.keys() >= NEEDED_COLUMNS:
            sources.append(describe_otlp_metrics(name, columns, has_ids=_has_series_ids(catalog, name)))
    measurements = find_line_sources(catalog, schemas, matchers)
    if measurements and any(not one.is_histogram for one in sources):
        # Telegraf gives its metrics the same names and labels when it sends them by remote write.
        return [one if one.is_histogram else replace(one, has_unique_keys=False) for one in sources + measurements]
    return sources + measurements


def _mark_shared_series(sources: Sequence[SampleSource]) -> list[SampleSource]:
    """Mark the sources that are alike but for their schema. Each may have the same series, on another node."""
    counts = Counter(one.is_histogram for one in sources)
    return [replace(one, has_unique_keys=False) if counts[one.is_histogram] > 1 else one for one in sources]


def check_may_read(catalog: CatalogView, schemas: Sequence[str]) -> None:
    """Raise MissingPrivilege if the user may read nothing in the schemas, or nothing at all if there are none.

    An alert rule must not stay silent for lack of a privilege. The error depends only on the user's privileges, so it
    does not tell which tables exist.
    """
    access = catalog.access
    if not (any(map(access.may_read_somewhere, schemas)) if schemas else access.may_read_somewhere()):
        place = f"the schema {', '.join(map(quote_literal, schemas))}" if schemas else "any table of metrics"
        raise MissingPrivilege(f"Missing 'DQL' privilege on {place} for user '{access.user}'")


def list_readable(catalog: CatalogView, schemas: Sequence[str], table: str) -> list[RelationName]:
    """Return the relations with the name of an agent's table that the user may read, in the schemas or its default."""
    return [
        RelationName(schema, table)
        for schema in schemas or (_DEFAULT_SCHEMAS[table],)
        if catalog.access.may("DQL", schema, table) and (found := catalog.find((schema, table))) is not None
        if not (isinstance(found, TableDefinition) and is_read_protected(found))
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
        relation=quoted_name(name.schema, name.name),
        time='"time"',
        value=None if is_histogram else "value",
        is_stale="is_stale" if "is_stale" in columns else None,
        keys=("series_id",) if _has_series_ids(catalog, name) else ("metric", "labels"),
        name="metric",
        labels="labels",
        label_columns={**{one: f"labels[{quote_literal(one)}]" for one in sorted(names)}, NAME_LABEL: "metric"},
        is_histogram=is_histogram,
    )


def _has_series_ids(catalog: CatalogView, name: RelationName) -> bool:
    """Return True if ``series_id`` tells series apart.

    The query of a view may change the labels or make up the ids, and a user's own table may not fill them.
    """
    table = catalog.find((name.schema, name.name))
    return isinstance(table, TableDefinition) and "series_id" in table.primary_key
