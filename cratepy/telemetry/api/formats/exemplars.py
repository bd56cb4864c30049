"""Groups exemplars by their series, and prints them as the data of ``/api/v1/query_exemplars``.

An *exemplar* is one observation with labels of its own, usually a trace's id. An entry of the reply looks like
``{"seriesLabels":{…},"exemplars":[{"labels":{"trace_id":"a1"},"value":"0.3","timestamp":1.5}]}``.

Python works once for each series. The exemplars stay in arrays, unless their labels need more than copying.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import compress
from typing import Any, Final

import msgspec
import numpy as np
import orjson
import pyarrow as pa
import pyarrow.compute as pc

from cratepy.functions.promql.label_json import join_strings
from cratepy.functions.promql.matchers import select_values
from cratepy.functions.promql.otlp_names import print_attribute
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher
from cratepy.protocols.promql.numbers import print_plainly, print_values
from cratepy.support.records import dataclass
from cratepy.telemetry.api.formats.replies import ListReply
from cratepy.telemetry.api.formats.sorted_rows import SortedRows, find_changes, join_groups, slice_rows

#: The labels of an exemplar's series, its time in milliseconds, its value and its own labels.
Exemplar = tuple[Mapping[str, Any], int, float, Mapping[str, Any]]

#: A JSON object that a reply can have as it is: its values are strings that are not empty, and it has no escapes.
_PLAIN_LABELS: Final = r'^\{("[^"\\]*":"[^"\\]+",?)*\}$'
#: The memory of a series apart from its characters, and the copies of those while the series are sorted.
_SERIES_BYTES, _TEXT_COPIES = 300, 3
#: The number of a series that the matchers reject.
_REJECTED: Final = -1


@dataclass(frozen=True, slots=True)
class Wanted:
    """Selects the series that satisfy all matchers and, if there is a test of names, pass that too."""

    matchers: Sequence[LabelMatcher]
    is_supplied: Callable[[pa.Array], pa.Array] | None = None


class ExemplarList:
    """The distinct exemplars of one reply. ``reserve`` is as for SortedRows. One thread may use it at a time."""

    def __init__(self, reserve: Callable[[int], None]) -> None:
        self._reserve = reserve
        #: The number of each series, by the JSON text of its labels.
        self._series: dict[bytes, int] = {}
        #: The number of the series, the time, the text of the value, and the JSON text of the labels.
        self._rows = SortedRows([pa.int64(), pa.int64(), pa.string(), pa.string()], reserve)
        #: The exemplars that were given, including the rejected and the repeated ones.
        self.offered = 0

    @property
    def count(self) -> int:
        """The number of exemplars. It includes repeated ones until :meth:`remove_repeated` is called."""
        return self._rows.count

    def add_written(self, batch: pa.RecordBatch, *, wanted: Wanted) -> None:
        """Add the exemplars whose series match, from the metric, labels, time, value and own labels of remote write."""
        metrics, labels, exemplar_labels = (batch.column(index).cast(pa.string()) for index in (0, 1, 4))
        # JSON has no line break, so the first one ends the labels.
        keys = join_strings(labels.fill_null("{}"), "\n", metrics.fill_null("")).dictionary_encode()
        pairs = (key.split("\n", 1) for key in keys.dictionary.to_pylist())
        series = [{**(msgspec.json.decode(text) or {}), NAME_LABEL: metric} for text, metric in pairs]
        numbers = self._number_series(series, wanted)[keys.indices.to_numpy()]
        exemplar_labels = exemplar_labels.fill_null("{}")
        if (needs_cleaning := pc.invert(pc.match_substring_regex(exemplar_labels, _PLAIN_LABELS))).true_count:
            cleaned = [
                orjson.dumps(_clean(msgspec.json.decode(text) or {}))
                for text in exemplar_labels.filter(needs_cleaning).to_pylist()
            ]
            exemplar_labels = pc.replace_with_mask(exemplar_labels, needs_cleaning, pa.array(cleaned, pa.string()))
        self._add(numbers, batch.column(2), batch.column(3).to_numpy(), exemplar_labels)

    def add_values(self, exemplars: Sequence[Exemplar], *, wanted: Wanted) -> None:
        """Add the exemplars whose series match. At least one must be given."""
        series, times, values, exemplar_labels = zip(*exemplars, strict=True)
        texts = pa.array([orjson.dumps(_clean(labels)) for labels in exemplar_labels], pa.string())
        self._add(self._number_series(series, wanted), pa.array(times, pa.int64()), np.array(values), texts)

    def remove_repeated(self) -> None:
        """Keep each exemplar once, however many selectors have found it."""
        self._rows.sort()

    def print_into(self, reply: ListReply) -> None:
        """Add each series with its exemplars to the reply, ordered by labels and then by time."""
        texts = sorted(self._series, key=_to_sort_key)
        ranks = np.argsort(np.array([self._series[text] for text in texts], np.int64))
        rows = self._rows.finish()
        ranked = ranks[rows.column(0).to_numpy()]
        rows = rows.set_column(0, "0", pa.array(ranked)).take(pa.array(ranked.argsort(kind="stable")))
        for part in slice_rows(rows, np.flatnonzero(find_changes(rows.column(0)))):
            numbers, times, values, exemplar_labels = part.columns
            seconds = pa.array(print_plainly(times.to_numpy() / 1000).split(b","), pa.string())
            exemplars = join_strings(
                '{"labels":', exemplar_labels, ',"value":"', values, '","timestamp":', seconds, "}"
            )
            firsts = np.flatnonzero(find_changes(numbers))
            series = pa.array([texts[rank] for rank in numbers.take(firsts).to_pylist()], pa.string())
            lists = join_groups(exemplars, firsts)
            reply.extend_strings(join_strings('{"seriesLabels":', series, ',"exemplars":[', lists, "]}"))

    def _add(self, numbers: np.ndarray, times: pa.Array, values: np.ndarray, exemplar_labels: pa.Array) -> None:
        self.offered += len(numbers)
        columns = (pa.array(numbers), times, pa.array(print_values(values), pa.string()), exemplar_labels)
        is_kept = pa.array(numbers != _REJECTED)
        self._rows.add(*(column.filter(is_kept) for column in columns))

    def _number_series(self, given: Sequence[Mapping[str, Any]], wanted: Wanted) -> np.ndarray:
        """Return the number of each series, which may be a new one, or ``_REJECTED``."""
        series = dict(enumerate(map(_clean, given)))
        for matcher in wanted.matchers:
            accepted = set(
                select_values([matcher], list({label_set.get(matcher.name, "") for label_set in series.values()}))
            )
            series = {
                index: label_set for index, label_set in series.items() if label_set.get(matcher.name, "") in accepted
            }
        if wanted.is_supplied is not None:
            mask = wanted.is_supplied(
                pa.array([label_set.get(NAME_LABEL, "") for label_set in series.values()], pa.string())
            )
            series = dict(compress(series.items(), mask.to_pylist()))
        numbers: np.ndarray = np.full(len(given), _REJECTED, np.int64)
        for index, labels in series.items():
            # The result of orjson keeps a buffer of at least a kilobyte.
            if (text := msgspec.json.encode(labels)) not in self._series:
                self._reserve(_SERIES_BYTES + _TEXT_COPIES * len(text))
                self._series[text] = len(self._series)
            numbers[index] = self._series[text]
        return numbers


def _clean(labels: Mapping[str, Any]) -> dict[str, str]:
    """Return the labels that have a value, as strings and in order."""
    return {name: print_attribute(value) for name, value in sorted(labels.items()) if value not in (None, "")}


def _to_sort_key(text: bytes) -> str:
    """Return a string that sorts like the pairs of names and values of a label set."""
    return "\0".join([f"{name}\0{value}" for name, value in orjson.loads(text).items()])
