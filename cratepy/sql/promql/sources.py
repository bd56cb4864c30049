"""Finds the tables that may hold the samples of a selector."""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.promql.sample_source import SampleSource
from cratepy.types.data_types import TEXT


def find_sources(catalog: CatalogView, schemas: Sequence[str], matchers: Sequence[LabelMatcher]) -> list[SampleSource]:
    """Return the sources in these schemas, or in the default ones, that can have series for the matchers."""
    tables = [catalog.find((schema, "samples")) for schema in schemas or ("prometheus",)]
    return [_describe_samples(table, matchers) for table in tables if isinstance(table, TableDefinition)]


def _describe_samples(table: TableDefinition, matchers: Sequence[LabelMatcher]) -> SampleSource:
    """Return the source for a table of remote write."""
    types = {column.name: column.type for column in table.columns}
    declared = {field.name for field in types.get("labels", TEXT).fields if field.type == TEXT}
    columns = {one.name: f"labels[{quote_literal(one.name)}]" for one in matchers if one.name in declared}
    return SampleSource(
        relation=quoted_name(table.name.schema, table.name.name),
        time='"time"',
        value="value",
        is_stale="is_stale" if "is_stale" in types else None,
        keys=("series_id",) if "series_id" in types else ("metric", "labels"),
        name="metric",
        labels="labels",
        label_columns={**columns, NAME_LABEL: "metric"},
    )
