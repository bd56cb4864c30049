"""Describes how the rows of a table are read as samples of series."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import Final

from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.support.records import dataclass

#: The columns of a native histogram.
HISTOGRAM_FIELDS: Final = (
    *("count", "sum", "scale", "zero_threshold", "zero_count", "positive_indexes", "positive_counts"),
    *("negative_indexes", "negative_counts", "custom_bounds", "reset_hint"),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class SampleSource:
    """Rows that may hold samples for one selector. All texts are SQL, which is analyzed with the user's privileges.

    Every matcher is tested on the finished label sets, so ``condition`` and ``label_columns`` only have to keep a
    superset. A plain table is read block by block if its time, value and keys are columns, and its condition has only
    equalities, lists and ranges. Anything else goes through the engine first.
    """

    table: RelationName
    condition: str = "true"
    time: str
    #: A number. A row with NULL is no sample. It is None if ``is_histogram`` or ``layout`` is set.
    value: str | None
    #: See :attr:`SeriesInput.layout`. With one, ``fields`` has the expressions for its fields by their names.
    layout: str = ""
    fields: Mapping[str, str] = field(default_factory=dict)
    #: See :attr:`SeriesInput.promoted`.
    promoted: tuple[str, ...] = ()
    is_stale: str | None = None
    #: Expressions that are cheap to read, and that together determine ``name`` and ``labels``.
    keys: tuple[str, ...]
    #: False if rows with different keys can have the same labels. The samples of a cluster then meet on one node.
    has_unique_keys: bool = True
    #: The names and the SQL of further fields, which only rates need.
    rate_fields: tuple[tuple[str, str], ...] = ()
    #: The metric's name, and an object or a JSON text with the other labels. Both are computed once for each series.
    name: str
    labels: str
    #: Text expressions that equal a label, by its name. Equalities and lists of values are pushed into the scan.
    label_columns: Mapping[str, str] = field(default_factory=dict)
    #: True if the rows are native histograms, with the columns that remote write gives them.
    is_histogram: bool = False

    @property
    def relation(self) -> str:
        """The item of FROM."""
        return quoted_name(self.table.schema, self.table.name)
