"""Says what a list of label names or values depends on, for the tables of OTLP and of line protocol.

Their names and labels are computed from rows, so a directory of series cannot list them. It can tell which series agree
in all that a list depends on, and :mod:`cratepy.storage.series.series_groups` then keeps one row for each such group.
For example, the metrics of a table ``net`` depend only on which fields are NULL::

    host   bytes   errors    metrics
    a      10      NULL      net_bytes                this row is read
    b      25      NULL      net_bytes                this one is not
    c      17      1         net_bytes, net_errors    this one is read
"""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.execution.promql.otlp_selection import Sources, list_label_objects
from cratepy.functions.promql import otlp_names
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher
from cratepy.model.plan.relations import SeriesEvaluation
from cratepy.storage.series.list_keys import LabelValues, ListKey, NullStates, PresentKeys, SeriesValue


def describe_field_list(operator: SeriesEvaluation, tags: str, fields: Sequence[str | None]) -> ListKey | None:
    """Return what a list depends on in a table of line protocol, or None if one of its fields is computed.

    ``tags`` and ``fields`` are the sources of the columns. The directory has already decided the matchers of the tags.
    """
    if None in fields:
        return None
    # A series has a metric for each field that is not NULL, and a series without any field has no labels either.
    key: ListKey = (NullStates(tuple(filter(None, fields))),)
    if operator.lists_names:
        key += (PresentKeys(tags),)
    elif operator.listed_label is not None:
        key += (LabelValues(tags, frozenset([operator.listed_label])),)
    return key


def describe_otlp_list(
    operator: SeriesEvaluation, sources: Sources, matchers: Sequence[LabelMatcher]
) -> ListKey | None:
    """Return what a list depends on in a table of OTLP, or None if such a column is computed."""
    # The matchers are tested again on the computed labels, so the series of a group have to agree in those too.
    labels = {matcher.name for matcher in matchers} | {operator.listed_label or NAME_LABEL}
    # The kind decides whether a series has ``le`` or ``quantile``, and the resource whether it has a ``target_info``.
    by_value = ["kind"]
    by_state = []
    by_keys = ["resource"]
    if NAME_LABEL in labels or operator.precedences:
        # For example, a monotonic sum "cpu" in "s" is cpu_seconds_total. A histogram whose sum is NULL has no _sum.
        by_value += ["metric", "unit"]
        by_state += ["sum", "is_monotonic"]
    if operator.lists_names:
        by_keys.append("attributes")
    if any(sources.get(field, "") is None for field in (*by_value, *by_state, "attributes", "resource")):
        return None

    # The quantiles and buckets can differ from row to row. But a histogram's count is its bucket le="+Inf", so with a
    # count it has the name _bucket and the label le in any case.
    kinds_with_lists = {"summary"}
    if "count" not in sources or "le" in labels:
        kinds_with_lists.add("histogram")

    def list_sources(fields: Sequence[str]) -> list[str]:
        return [source for field in fields if (source := sources.get(field))]

    kind, *other_columns = list_sources(by_value)
    key: ListKey = (SeriesValue(kind, frozenset(kinds_with_lists)), *map(SeriesValue, other_columns))
    key += tuple(map(PresentKeys, list_sources(by_keys)))
    for source in list_label_objects(sources):
        key += (LabelValues(source, frozenset(labels - {NAME_LABEL}), otlp_names.list_labels_of),)
    if nullable := list_sources(by_state):
        key += (NullStates(tuple(nullable)),)
    return key
