"""Compares the label sets of a few series, which are held as dictionaries, with the same ones as columns."""

import random

import numpy as np
import pyarrow as pa

from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.label_json import print_label_sets
from cratepy.functions.promql.matchers import match_labels
from cratepy.model.plan.promql import LabelMatcher

_NAMES = ("__name__", "A", "a", "ab", "é")
_VALUES = ("", "x", "xy", 'q"', "ÿ", "😀")


def _observe(sets, seed):
    """Apply some random operations, and return all that can be seen of the label sets after each."""
    chance = random.Random(seed)
    labels = label_sets.from_dicts(sets)
    operations = [
        lambda: label_sets.take(labels, np.array(chance.choices(range(labels.count), k=chance.choice((1, 3, 40))))),
        lambda: label_sets.keep(labels, chance.sample(_NAMES, 3)),
        lambda: label_sets.drop(labels, chance.sample(_NAMES, 1)),
        lambda: label_sets.concat([labels, label_sets.from_dicts(sets[:2])]),
        lambda: label_sets.with_column(
            labels, chance.choice(_NAMES), pa.array(chance.choices(_VALUES, k=labels.count))
        ),
        lambda: label_sets.sort_distinct(labels)[1],
    ]
    seen = []
    for operation in chance.choices(operations, k=6):
        labels = operation()
        matches = match_labels(labels, [LabelMatcher(chance.choice(_NAMES), "=", chance.choice(_VALUES))])
        arrays = (*label_sets.group(labels), label_sets.order(labels), label_sets.sort_distinct(labels)[0], matches)
        seen.append([array.tolist() for array in arrays])
        seen.append([print_label_sets(labels).to_pylist(), *(labels.column(name).to_pylist() for name in _NAMES)])
    return seen


def test_dictionaries_and_columns_give_the_same_results(monkeypatch):
    for seed in range(60):
        chance = random.Random(seed)
        sets = [
            {name: chance.choice(_VALUES) for name in chance.sample(_NAMES, chance.randrange(4))}
            for _ in range(chance.choice((1, 2, 9, 32)))
        ]
        as_dictionaries = _observe(sets, seed)
        with monkeypatch.context() as patch:
            patch.setattr(label_sets, "FEW_SERIES", 0)
            assert as_dictionaries == _observe(sets, seed), seed
