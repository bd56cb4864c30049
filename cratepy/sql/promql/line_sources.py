"""Lets PromQL read the tables that InfluxDB's line protocol writes, with one metric for each numeric or boolean field.

The line ``cpu,host=a idle=90`` has the *measurement* (table) ``cpu``, the *tag* ``host`` and the *field* (column)
``idle``. PromQL sees it as ``cpu_idle{host="a"}``. If a user has declared the table without the column ``tags``, the
labels are the columns of its primary key other than the time.

``find_measurements`` finds the tables for a selector, and ``describe_fields`` gives the SQL expressions that read them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final
from urllib.parse import unquote

from cratepy.functions.promql.matchers import matches_missing_label, select_values
from cratepy.model.catalog.kept_conflicts import keeps_undeclared_keys
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.table_blocks import is_read_protected
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher
from cratepy.model.plan.relations import METRIC_FIELDS
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.promql.sample_source import SampleSource
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, NUMERIC_KINDS, TEXT, TIMESTAMP_KINDS, TypeKind

#: The schema to which Telegraf writes by default.
_TELEGRAF: Final = "telegraf"
_TAGS, _SERIES, _NANOS = "tags", "series_id", "time_nanos"


def find_measurements(
    catalog: CatalogView, schemas: Sequence[str], matchers: Sequence[LabelMatcher], *, are_closed: bool = False
) -> dict[RelationName, list[str]]:
    """Return the tables that the user may read, each with those of its metrics that the selector's name accepts.

    With ``are_closed``, return those that are closed or blocked for reads instead of the others.
    """
    of_names = tuple(matcher for matcher in matchers if matcher.name == NAME_LABEL and matcher.parameter is None)
    # The plan is kept for as long as this answer stays the same, whichever other tables change.
    return {
        name: select_values(of_names, list(_name_fields(_get_table(catalog, name))))
        for name in catalog.state.look_up(_list_measurements, tuple(schemas), of_names, are_closed)
        if catalog.access.may("DQL", name.schema, name.name)
    }


def _get_table(catalog: CatalogView, name: RelationName) -> TableDefinition:
    table = catalog.find((name.schema, name.name))
    assert isinstance(table, TableDefinition)
    return table


def _list_measurements(
    state: ClusterState, schemas: tuple[str, ...], matchers: tuple[LabelMatcher, ...], are_closed: bool
) -> tuple[RelationName, ...]:
    """Return the tables that have a field whose metric satisfies the matchers."""
    metric = next((matcher.value for matcher in matchers if matcher.operator == "="), None)
    found = []
    for table in (entry.definition for entry in state.tables.values() if entry.definition.is_relation):
        if (schemas and table.name.schema not in schemas) or not _is_measurement(
            table, metric, is_chosen=bool(schemas)
        ):
            continue
        if is_read_protected(table) == are_closed and select_values(matchers, list(_name_fields(table))):
            found.append(table.name)
    return tuple(sorted(found, key=lambda name: (name.schema, name.name)))


def _is_measurement(table: TableDefinition, metric: str | None, *, is_chosen: bool) -> bool:
    """Return True if the table holds series, and may have the metric.

    Outside the chosen schemas and Telegraf's, only a table that line protocol has created counts.
    """
    if metric is not None and not metric.startswith(f"{unquote(table.name.name)}_"):
        return False
    if not (is_chosen or table.name.schema == _TELEGRAF):
        return _find_tags(table) is not None and _find_time(table) is not None and table.column(_SERIES) is not None
    if (time := _find_time(table)) is None:
        return False
    # The tables of the other agents have ids instead of tags in their keys.
    has_ids = bool({_SERIES, "span_id"} & set(table.primary_key))
    return _find_tags(table) is not None or (time.name in table.primary_key and not has_ids)


def _find_time(table: TableDefinition) -> ColumnDefinition | None:
    """Return the column to which line protocol writes the time."""
    times = [column for column in table.columns if column.type.kind in TIMESTAMP_KINDS]
    return next((column for column in times if column.name == "time"), next(iter(times), None))


def _find_tags(table: TableDefinition) -> ColumnDefinition | None:
    tags = table.column(_TAGS)
    return tags if tags is not None and tags.type.kind == TypeKind.OBJECT else None


def _name_fields(table: TableDefinition) -> dict[str, ColumnDefinition]:
    """Return the columns that hold samples, by the names of their metrics."""
    measurement = unquote(table.name.name)
    return {
        f"{measurement}_{unquote(column.name)}": column
        for column in table.columns
        if column.type.kind in NUMERIC_KINDS or column.type == BOOLEAN
        if column.name not in (_SERIES, _NANOS, *table.primary_key, *table.partitioned_by)
    }


def describe_fields(
    catalog: CatalogView, relation: RelationName, metrics: Sequence[str], matchers: Sequence[LabelMatcher]
) -> list[SampleSource]:
    """Return the sources for some metrics of a measurement, or none if its tags cannot satisfy the matchers."""
    table = _get_table(catalog, relation)
    time, tags, fields = _find_time(table), _find_tags(table), _name_fields(table)
    assert time is not None
    keys: tuple[str, ...]
    if tags is None:
        in_key = [column for column in table.columns if column.name in table.primary_key]
        columns = [column for column in in_key if column.type.kind not in TIMESTAMP_KINDS and column.name != _NANOS]
        known = {unquote(column.name): (quoted_name(column.name), column.type) for column in columns}
        keys = tuple(text for text, _ in known.values()) or ("0",)
        labels = "{" + ", ".join(f"{quoted_name(name)} = {text}" for name, (text, _) in known.items()) + "}"
    else:
        known = {field.name: (f"{_TAGS}[{quote_literal(field.name)}]", field.type) for field in tags.type.fields}
        keys, labels = (_SERIES if _SERIES in table.primary_key else _TAGS,), _TAGS
    has_undeclared_tags = tags is not None and (tags.type.policy == "ignored" or keeps_undeclared_keys(table))
    of_missing = [matcher for matcher in matchers if matcher.name != NAME_LABEL and matcher.name not in known]
    if not has_undeclared_tags and not all(matches_missing_label(matcher) for matcher in of_missing):
        return []
    # The columns that are read as they are stored get a scan of their own, so that the others do not slow it down.
    stored, converted = {}, {}
    for metric in metrics:
        name, kind = quoted_name(fields[metric].name), fields[metric].type
        if kind in (DOUBLE, BIGINT):
            stored[metric] = name
        else:
            converted[metric] = f"{name}::integer::bigint" if kind == BOOLEAN else f"{name}::double precision"
    return [
        SampleSource(
            table=table.name,
            time=quoted_name(time.name),
            value=None,
            layout=METRIC_FIELDS,
            fields=field_group,
            keys=keys,
            name="''",
            labels=labels,
            label_columns={name: text for name, (text, kind) in known.items() if kind == TEXT and name != NAME_LABEL},
        )
        for field_group in (stored, converted)
        if field_group
    ]
