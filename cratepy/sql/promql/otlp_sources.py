"""Describes the table of OpenTelemetry's metrics as the series that Prometheus would make of its points.

=========================  =======================================================================
``kind``                   Series
=========================  =======================================================================
gauge, sum                 ``name``
histogram                  ``name_sum``, ``name_count``, and ``name_bucket`` for each ``le``
summary                    ``name_sum``, ``name_count``, and ``name`` for each ``quantile``
exponential_histogram      ``name``, a native histogram
any                        ``target_info`` for the resource, which is 1 at the time of each point
=========================  =======================================================================

Several series of OTLP can be one here, such as those of a service before and after an upgrade.

A name depends on the stored unit and kind, so the conditions here only narrow the rows. The functions that start with
``_otlp`` are those of ``functions.time_series.otlp_metrics``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from cratepy import limits
from cratepy.functions.promql.matchers import list_accepted, select_values
from cratepy.functions.time_series.otlp_metrics import INSTANCE, RATIO, TOTAL, WORD_CHARACTERS, name_label, split_words
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher
from cratepy.sql.promql.sample_source import SampleSource
from cratepy.types.data_types import TEXT, DataType

#: The columns without which a relation is not one of OTLP's metrics.
NEEDED_COLUMNS: Final = frozenset({"time", "metric", "kind"})
#: The columns that a user's own table may lack, with their types.
_OPTIONAL: Final = {
    **dict.fromkeys(("unit", "description", "temporality", "service"), "text"),
    **dict.fromkeys(("attributes", "resource"), "object"),
    **dict.fromkeys(("value", "sum", "zero_threshold"), "double precision"),
    **dict.fromkeys(("count", "zero_count", "flags"), "bigint"),
    **dict.fromkeys(("scale", "positive_offset", "negative_offset"), "integer"),
    **dict.fromkeys(("bucket_bounds", "quantiles", "quantile_values"), "double precision[]"),
    **dict.fromkeys(("bucket_counts", "positive_counts", "negative_counts"), "bigint[]"),
    "is_monotonic": "boolean",
    "exemplars": "object[]",
}
_IDENTITY: Final = ("metric", "kind", "unit", "is_monotonic", "attributes", "resource")
_NAME: Final = "_otlp_name(metric, kind, unit, is_monotonic)"
_LABELS: Final = "_otlp_labels(attributes, resource)"
#: The flag of a point that has no recorded value, which is OTLP's staleness marker.
_IS_STALE: Final = "coalesce(flags % 2 = 1, false)"
_TARGET_INFO: Final = "target_info"
#: What may stand between the words that a metric and its name in Prometheus have in common.
_GAP: Final = f"(?:[^{WORD_CHARACTERS}]|{TOTAL}|{RATIO})*"


def describe_otlp_metrics(
    table: RelationName, columns: Mapping[str, DataType], matchers: Sequence[LabelMatcher]
) -> list[SampleSource]:
    """Return the sources in a relation of OTLP's metrics that can have series for the matchers."""
    if not columns.keys() >= NEEDED_COLUMNS:
        return []
    relation, keys = complete_relation(table, columns), ("series_id",) if "series_id" in columns else _IDENTITY
    names, sources = list_names(matchers), []

    def select(kinds: str, ending: str) -> str | None:
        """Return the condition for the points of some kinds whose series have this ending, or None if none can."""
        stems = None if names is None else [name.removesuffix(ending) for name in names if name.endswith(ending)]
        return None if stems == [] else f"kind IN ({kinds}) AND {narrow_points(columns, stems, matchers)}"

    def add(relation: str, value: str, ending: str, *, condition: str = "true", label: str = "") -> None:
        source = SampleSource(
            relation=relation,
            condition=condition,
            time='"time"',
            value=value,
            is_sparse=ending == "_sum",
            is_stale=_IS_STALE,
            keys=(*keys, "bound") if label else keys,
            name=f"{_NAME} || '{ending}'",
            labels=f"_otlp_labels(attributes, resource, '{label}', bound)" if label else _LABELS,
            has_unique_keys=False,
        )
        sources.append(source)

    def unnest(bounds: str, values: str, condition: str) -> str:
        """Return a relation with a row for each bucket or quantile."""
        outputs = ", ".join(dict.fromkeys((*keys, *_IDENTITY, "flags", '"count"', '"time"')))
        elements = f"unnest({bounds}) AS bound, unnest({values}) AS element"
        return f"(SELECT {outputs}, {elements} FROM {relation} WHERE {condition}) AS elements"

    if condition := select("'gauge', 'sum'", ""):
        add(relation, "value", "", condition=condition)
    for total in ("sum", "count"):
        if condition := select("'histogram', 'summary'", f"_{total}"):
            add(relation, f'"{total}"', f"_{total}", condition=condition)
    if condition := select("'histogram'", "_bucket"):
        bounds = "array_append(bucket_bounds, 'Infinity'::double precision)"
        value = """CASE WHEN bound = 'Infinity'::double precision THEN "count" ELSE element END"""
        rows = unnest(bounds, "_otlp_running_totals(bucket_counts)", condition)
        add(rows, value, "_bucket", condition="bound IS NOT NULL", label="le")
    if condition := select("'summary'", ""):
        add(unnest("quantiles", "quantile_values", condition), "element", "", label="quantile")
    if condition := select("'exponential_histogram'", ""):
        sources.append(_describe_exponential(relation, keys, condition))
    if select_values([matcher for matcher in matchers if matcher.name == NAME_LABEL], [_TARGET_INFO]):
        sources.append(_describe_targets(relation, narrow_points(columns, None, matchers, has_attributes=False)))
    return sources


def list_names(matchers: Sequence[LabelMatcher]) -> Sequence[str] | None:
    """Return the only names that the matchers can accept, or None if they do not list any."""
    lists = (list_accepted(matcher) for matcher in matchers if matcher.name == NAME_LABEL)
    return next((names for names in lists if names is not None), None)


def complete_relation(table: RelationName, columns: Mapping[str, DataType]) -> str:
    """Return an item of FROM with the relation's rows, and with NULL for each column that it lacks."""
    name = quoted_name(table.schema, table.name)
    missing = [f'NULL::{kind} AS "{column}"' for column, kind in _OPTIONAL.items() if column not in columns]
    return f"(SELECT *, {', '.join(missing)} FROM {name}) AS points" if missing else name


def narrow_points(
    columns: Mapping[str, DataType],
    names: Sequence[str] | None,
    matchers: Sequence[LabelMatcher],
    *,
    has_attributes: bool = True,
) -> str:
    """Return a condition that keeps at least the points that have one of the names and satisfy the matchers.

    The names lack the endings of a histogram's series, and None stands for all.
    """
    conditions = ["true"]
    if names is not None and len(names) <= limits.PROMQL_OTLP_NAMES_MAX:
        conditions.append(f"metric ~ {quote_literal('|'.join(map(_write_pattern, names)))}")
    for matcher in matchers:
        if (values := list_accepted(matcher)) is None or "" in values or matcher.name == NAME_LABEL:
            continue
        if matcher.name == "job":
            # The service follows the namespace after a slash.
            ends = ((value, start) for value in values for start in range(len(value) + 1))
            column, values = (
                "service",
                [value[start:] for value, start in ends if value[start - 1 : start] in ("", "/")],
            )
        elif matcher.name == "instance":
            column = _find_key(columns, "resource", name_label(INSTANCE))
        else:
            is_own = matcher.name in ("le", "quantile")
            column = "" if is_own else _find_key(columns, "attributes" if has_attributes else "resource", matcher.name)
        if column:
            # A value of another type than its column's is NULL there, and a missing job may be an attribute.
            conditions.append(f"({column} IS NULL OR {column} IN ({', '.join(map(quote_literal, values))}))")
    return " AND ".join(conditions)


def _write_pattern(name: str) -> str:
    """Return a regular expression for the metrics that can have this name: their words begin it."""
    words = [word for word in split_words(name) if word not in (TOTAL, RATIO)]
    pattern = "(?s:.*)" if len(words) > limits.PROMQL_OTLP_WORDS_MAX else ""
    for word in reversed(words[: limits.PROMQL_OTLP_WORDS_MAX]):
        pattern = f"(?:{word}{_GAP}{pattern})?"
    return _GAP + pattern


def _find_key(columns: Mapping[str, DataType], column: str, label: str) -> str:
    """Return the sub-column of an object that is the only origin of a label and is text, or an empty string."""
    fields = [field for field in columns.get(column, TEXT).fields if name_label(field.name) == label]
    return f"{column}[{quote_literal(fields[0].name)}]" if len(fields) == 1 and fields[0].type == TEXT else ""


def _describe_exponential(relation: str, keys: tuple[str, ...], condition: str) -> SampleSource:
    """Return the source that has the exponential histograms in the columns of Prometheus' native ones."""
    outputs = [*dict.fromkeys((*keys, *_IDENTITY, '"time"')), f"{_IS_STALE} AS is_stale", "scale", "zero_threshold"]
    outputs += [f'coalesce("{total}"::double precision, 0) AS "{total}"' for total in ("count", "sum", "zero_count")]
    for side in ("positive", "negative"):
        outputs.append(f"_otlp_bucket_indexes({side}_offset, {side}_counts) AS {side}_indexes")
        outputs.append(f"{side}_counts::double precision[] AS {side}_counts")
    outputs.append("NULL::double precision[] AS custom_bounds")
    outputs.append("CASE WHEN temporality = 'delta' THEN 'gauge' ELSE 'unknown' END AS reset_hint")
    return SampleSource(
        relation=f"(SELECT {', '.join(outputs)} FROM {relation} WHERE {condition}) AS histograms",
        time='"time"',
        value=None,
        is_stale="is_stale",
        keys=keys,
        name=_NAME,
        labels=_LABELS,
        is_histogram=True,
        has_unique_keys=False,
    )


def _describe_targets(relation: str, condition: str) -> SampleSource:
    return SampleSource(
        relation=relation,
        condition=condition,
        time='"time"',
        value="1.0",
        keys=("resource",),
        name="_otlp_target_name(resource)",
        labels="_otlp_target_labels(resource)",
        has_unique_keys=False,
    )
