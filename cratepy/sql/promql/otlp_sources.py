"""Describes the table of OpenTelemetry's metrics, whose rows ``execution.promql.otlp_series`` reads as series.

A name depends on the stored unit and kind, so no matcher becomes a condition of the scan.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.relations import OTLP_POINTS
from cratepy.model.settings.cluster_settings import PROMOTED_ATTRIBUTES
from cratepy.sql.promql.sample_source import SampleSource
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE, INTEGER, TEXT, DataType, TypeKind, array_of, object_of

#: The columns without which a relation is not one of OTLP's metrics.
NEEDED_COLUMNS: Final = frozenset({"time", "metric", "kind"})
_OBJECT: Final = object_of((), "ignored")
#: The columns that are read, with their types and how SQL spells those. A user's own table may lack some.
_TYPES: Final[Mapping[str, tuple[DataType, str]]] = {
    **dict.fromkeys(("metric", "kind", "unit", "temporality"), (TEXT, "text")),
    **dict.fromkeys(("attributes", "resource"), (_OBJECT, "object")),
    **dict.fromkeys(("value", "sum", "zero_threshold"), (DOUBLE, "double precision")),
    **dict.fromkeys(("count", "zero_count", "flags"), (BIGINT, "bigint")),
    **dict.fromkeys(("scale", "positive_offset", "negative_offset"), (INTEGER, "integer")),
    **dict.fromkeys(("bucket_bounds", "quantiles", "quantile_values"), (array_of(DOUBLE), "double precision[]")),
    **dict.fromkeys(("bucket_counts", "positive_counts", "negative_counts"), (array_of(BIGINT), "bigint[]")),
    "is_monotonic": (BOOLEAN, "boolean"),
}
_IDENTITY: Final = ("metric", "kind", "unit", "is_monotonic", "attributes", "resource", "temporality")


def describe_otlp_metrics(
    table: RelationName, columns: Mapping[str, DataType], state: ClusterState, *, has_ids: bool
) -> SampleSource:
    """Return the source for a relation with the NEEDED_COLUMNS. ``has_ids`` says that ``series_id`` is reliable."""
    fields = {name: select_column(name, columns) for name in _TYPES if name in columns}
    keys = [] if has_ids else [fields[name] for name in _IDENTITY if name in fields]
    if has_ids or columns.get("series_id") == BIGINT:
        # Even in a view that changes the labels, the id tells senders apart.
        keys.append("series_id")
    has_starts = "start_time" in columns and columns["start_time"].is_timestamp
    return SampleSource(
        table=table,
        time='"time"',
        value=None,
        layout=OTLP_POINTS,
        fields=fields,
        promoted=list_promoted_attributes(state),
        keys=tuple(keys),
        rate_fields=(("start_time", "start_time"),) if has_starts else (),
        name="''",
        labels="''",
        # Several stored series can have the same labels, such as those of a service before and after an upgrade.
        has_unique_keys=False,
    )


def list_promoted_attributes(state: ClusterState) -> tuple[str, ...]:
    """Return the attributes of resources that the cluster's setting makes labels."""
    return tuple(filter(None, map(str.strip, str(state.setting(PROMOTED_ATTRIBUTES) or "").split(","))))


def select_column(name: str, columns: Mapping[str, DataType]) -> str:
    """Return the SQL for a column with the type that OTLP gives it, which is NULL if the relation lacks the column."""
    (wanted, spelled), found = _TYPES.get(name, (TEXT, "text")), columns.get(name)
    if found is None:
        return f"NULL::{spelled}"
    is_right = found == wanted or found.kind == wanted.kind == TypeKind.OBJECT
    return quoted_name(name) if is_right else f"{quoted_name(name)}::{spelled}"
