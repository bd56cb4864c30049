"""Leaves out of a PromQL list of series, names or values the shard copies that can add nothing to it.

Most days have the same series as the day before. Of the copies that lie wholly within the list's period and have equal
digests (:mod:`cratepy.storage.summary.series_digests`), only one is read, and the others stay idle.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import field
from typing import TYPE_CHECKING, Final

from cratepy.functions.promql.otlp_names import list_labels_of
from cratepy.model.catalog.subcolumns import is_subcolumn_source
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.promql import NAME_LABEL, list_selectors
from cratepy.model.plan.relations import OTLP_POINTS, SeriesEvaluation, SeriesInput
from cratepy.model.plan.walk import column_ids
from cratepy.resources.work_budget import spend_work
from cratepy.storage.series.selectors import SeriesSelector
from cratepy.storage.summary.series_digests import SeriesDigests
from cratepy.support.records import dataclass
from cratepy.types.arrow import stored_type

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: The rough time in nanoseconds for comparing the digest of a copy.
_COPY_NS: Final = 1_000


@dataclass(slots=True, kw_only=True)
class _Dependencies:
    """What a list depends on, besides which columns are NULL or false."""

    #: The text columns whose values count, and the object columns whose keys do.
    sources: set[str] = field(default_factory=set)
    #: The labels whose values count, or None for all.
    labels: set[str] | None
    #: For OTLP, the column of kinds, and the kinds whose series depend on arrays, which no digest covers.
    kind_source: str | None = None
    kinds_with_arrays: set[str] = field(default_factory=set)

    def choose_digest(self, digests: SeriesDigests) -> bytes | None:
        """Return the digest that covers all of this, or None if the copy has none."""
        if not self.sources <= digests.texts.keys() | digests.of_labels.keys():
            return None
        if self.kind_source is not None:
            kinds = digests.texts.get(self.kind_source)
            if kinds is None or not self.kinds_with_arrays.isdisjoint(kinds):
                return None
        if self.labels is None:
            return digests.of_series
        keys: set[tuple[str, str]] = set()
        for source, of_keys in digests.of_labels.items():
            if self.kind_source is None:
                keys.update((source, label) for label in self.labels)
            else:
                spend_work(_COPY_NS * len(of_keys))
                keys.update((source, key) for key in of_keys if not self.labels.isdisjoint(list_labels_of(key)))
        return digests.choose(keys)


def choose_listed_copies(
    operator: SeriesEvaluation, given: SeriesInput, selector: SeriesSelector, shards: Sequence[Shard]
) -> Sequence[Shard]:
    """Return the shards that a list has to read for one of its inputs, whose rows the selector chooses."""
    if selector.filters or not any(shard.summary for shard in shards):
        return shards  # A filter is, for example, the condition of a view.
    columns = selector.columns
    needs = _describe_list(operator, given, columns.sources)
    if needs is None:
        return shards
    time = (columns.sources[columns.time.id], str(stored_type(columns.time.type)))
    return _keep_distinct(shards, needs, time, range(selector.first_time, selector.last_time + 1))


def _describe_list(operator: SeriesEvaluation, given: SeriesInput, sources: Mapping[int, str]) -> _Dependencies | None:
    """Return what the list depends on, or None if a digest cannot cover that."""
    values = [item.expression for item in given.fields] + ([] if given.is_stale is None else [given.is_stale])
    if not all(isinstance(value, Column) and not is_subcolumn_source(sources[value.id]) for value in values):
        return None
    if any(column_ids(part) and not isinstance(part, Column) for part in (given.name, given.labels)):
        return None  # For example, a view computes the labels.
    needs = _Dependencies(labels=None)
    needs.sources.update(sources[column_id] for column_id in column_ids(given.name, given.labels))
    if operator.lists_names or operator.listed_label is not None:
        selector = next(found for found, _ in list_selectors(operator.expression) if found.number == given.selector)
        needs.labels = {matcher.name for matcher in selector.matchers} | {operator.listed_label or NAME_LABEL}
    if given.layout == OTLP_POINTS:
        fields = {item.name: sources[column_id] for item in given.fields for column_id in column_ids(item.expression)}
        needs.sources.update(fields[name] for name in ("metric", "unit", "attributes", "resource") if name in fields)
        needs.kind_source = fields["kind"]
        needs.kinds_with_arrays.add("summary")
        # A histogram's count is its bucket le="+Inf", so it has the name _bucket and the label le in any case.
        if "count" not in fields or needs.labels is None or "le" in needs.labels:
            needs.kinds_with_arrays.add("histogram")
    return needs


def _keep_distinct(shards: Sequence[Shard], needs: _Dependencies, time: tuple[str, str], period: range) -> list[Shard]:
    """Return the last of the shards with each digest, and all that have none for this time column and period."""
    spend_work(_COPY_NS * len(shards))
    kept = []
    covered: set[bytes] = set()
    # Copies with the same series have the same digest for any list, so it is chosen once for all of them.
    chosen: dict[bytes, bytes | None] = {}
    for shard in reversed(shards):
        summary = shard.summary
        digests = None if summary is None else summary.series
        if summary is None or digests is None or (digests.time_source, digests.time_type) != time:
            kept.append(shard)
            continue
        if digests.last_time < period.start or digests.first_time >= period.stop:
            continue
        if digests.of_series not in chosen:
            chosen[digests.of_series] = needs.choose_digest(digests)
        digest = chosen[digests.of_series]
        if digest in covered:
            continue
        is_whole = digests.first_time in period and digests.last_time in period
        # The copy stands for others, so a DELETE must not take rows from it before it is read.
        fixed = shard.fix_to_summary(summary) if is_whole and digest is not None else None
        if fixed is not None and digest is not None:
            covered.add(digest)
        kept.append(fixed or shard)
    return kept[::-1]
