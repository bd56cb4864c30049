"""Defines an alerting or recording rule, and the options of a group of rules."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

#: The schema in which remote write stores samples unless the sender names another one.
METRICS_SCHEMA: Final = "prometheus"
#: The column of a SQL rule that is no label.
VALUE_COLUMN: Final = "value"


class Rule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A query whose rows become alerts, or samples of the metric ``name``. An alert's texts are templates."""

    name: str
    kind: Literal["alerting", "recording"]
    language: Literal["promql", "sql"]
    query: str
    for_ms: int = 0
    keep_firing_for_ms: int = 0
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}


class GroupOptions(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The options of a group. Their names in SQL lack the suffix ``_ms``."""

    interval_ms: int = 60_000
    #: Without an offset, a rule over metrics runs a little behind the clock, so that it reads only whole scrapes.
    query_offset_ms: int | None = None
    #: The most alerts or series of each rule, or 0 for the node's own limits.
    limit: int = 0
    labels: dict[str, str] = {}
    #: The schemas that PromQL reads, and the one that gets the recorded series.
    sources: tuple[str, ...] = ()
    series_schema: str = ""
    #: The schemas in which SQL looks for names. It is empty if the group has no SQL.
    search_path: tuple[str, ...] = ()
    #: The names of receivers in the group's schema, or None for all of them.
    receivers: tuple[str, ...] | None = None
    file: str = ""
    enabled: bool = True
