"""Computes the label set of each series once, and keeps those of stored rows for later queries."""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from typing import Any, Final

import msgspec
import numpy as np
import xxhash

from cratepy import limits
from cratepy.caches import Cache, CacheName
from cratepy.errors import PromqlEvaluationError
from cratepy.execution.promql.sample_rows import Runs, read_values
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.promql import NAME_LABEL
from cratepy.model.plan.relations import SeriesInput
from cratepy.model.plan.walk import subexpressions, substitute
from cratepy.types.data_types import TypeKind
from cratepy.work_budget import spend_bytes, spend_work

LabelSet = Mapping[str, str]

#: The memory of a cached label set, and of each label in it, apart from the characters.
_SET_BYTES, _LABEL_BYTES = 400, 130
#: The key is a segment, the expressions that were computed, and the key of the series.
_LABEL_SETS: Final[Cache[tuple[Hashable, int, Hashable], LabelSet]] = Cache(
    CacheName.PROMQL_LABELS, limits.PROMQL_LABEL_CACHE_BYTES
)


class SeriesNumbers:
    """Numbers the series of one input in the order in which they are found, and appends their labels to a list."""

    def __init__(
        self, given: SeriesInput, sources: Mapping[int, str], context: StatementContext, label_sets: list[LabelSet]
    ) -> None:
        """The keys of ``given`` are columns. ``sources`` has the names of stored columns by their ids."""
        self._given, self._context, self._label_sets = given, context, label_sets
        self._keys = [key for key in given.keys if isinstance(key, Column)]
        parts = (part for one in (given.name, given.labels) for part in subexpressions(one))
        self._columns = {part.id: part for part in parts if isinstance(part, Column)}
        self._numbers: dict[Hashable, int] = {}
        #: Series share most of their values, and each is kept once.
        self._texts: dict[str, str] = {}
        stored = {
            one.id: Column(0, sources.get(one.id, ""), one.type) for one in (*self._columns.values(), *self._keys)
        }
        computed = [substitute(one, stored) for one in (given.name, given.labels, *given.keys)]
        self._signature = xxhash.xxh3_128_intdigest(msgspec.msgpack.encode(computed))

    def number_runs(self, runs: Runs) -> list[int]:
        """Return the number of each run's series."""
        spend_work(5_000 * len(runs.starts))
        firsts, numbers = runs.first_positions, self._numbers
        keys = read_keys(runs, self._keys)
        if new := {key: index for index, key in enumerate(keys) if key not in numbers}:
            numbers.update(zip(new, range(len(self._label_sets), len(self._label_sets) + len(new)), strict=True))
            self._label_sets += self._find_labels(runs, new, firsts)
        return [numbers[key] for key in keys]

    def _find_labels(self, runs: Runs, wanted: Mapping[Hashable, int], firsts: np.ndarray) -> list[LabelSet]:
        """Return the labels of some series, each of which is given by its key and the index of one of its runs."""
        origin, signature = runs.rows.origin, self._signature
        found = {key: None if origin is None else _LABEL_SETS.get((origin, signature, key)) for key in wanted}
        if missing := [key for key, labels in found.items() if labels is None]:
            spend_bytes(40_000 * len(missing))
            positions = firsts[[wanted[key] for key in missing]]
            columns = {one.id: read_values(runs.rows, one, positions) for one in self._columns.values()}
            for index, key in enumerate(missing):
                found[key] = labels = self._compute_labels({id_: values[index] for id_, values in columns.items()})
                if origin is not None:
                    size = _SET_BYTES + sum([_LABEL_BYTES + len(name) + len(text) for name, text in labels.items()])
                    _LABEL_SETS.put((origin, signature, key), labels, size=size)
        return [labels for labels in found.values() if labels is not None]

    def _compute_labels(self, row: Mapping[int, Any]) -> LabelSet:
        given = evaluate_expression(self._given.labels, row, self._context)
        try:
            given = msgspec.json.decode(given) if isinstance(given, str) else given
        except (msgspec.DecodeError, RecursionError):
            raise PromqlEvaluationError("The labels of a series must be an object, or a text with its JSON") from None
        pairs = given.items() if isinstance(given, dict) else ()
        share = self._texts.setdefault
        labels = {name: share(text := _to_text(value), text) for name, value in pairs if value is not None}
        labels[NAME_LABEL] = evaluate_expression(self._given.name, row, self._context) or ""
        return labels


def read_keys(runs: Runs, keys: Sequence[Column]) -> list[Hashable]:
    """Return the key of each run's series."""
    if runs.keys is not None:
        return runs.keys
    columns = [_as_hashable(read_values(runs.rows, key, runs.first_positions), key) for key in keys]
    return columns[0] if len(columns) == 1 else list(zip(*columns, strict=True)) or [()]


def _as_hashable(values: list[Any], column: Column) -> list[Any]:
    is_nested = column.type.kind in (TypeKind.OBJECT, TypeKind.ARRAY)
    return list(map(msgspec.json.encode, values)) if is_nested else values


def _to_text(value: Any) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()
