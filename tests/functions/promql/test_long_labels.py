"""Tests that megabytes of long label sets are grouped and printed as Python would do it."""

import json
import random

import pytest

from cratepy.functions.promql.label_json import print_label_sets
from cratepy.functions.promql.labels import from_dicts, group


@pytest.mark.parametrize("distinct_ids", [1, 7, 599, 600])
def test_long_label_sets_are_grouped_and_printed(distinct_ids):
    choose = random.Random(distinct_ids).choice
    sets = [
        {"id": str(row % distinct_ids), "note": choose('ab"') * 4000, **choose([{}, {"z": "1"}])} for row in range(600)
    ]
    texts = [json.dumps(label_set, separators=(",", ":")) for label_set in sets]
    distinct = list(dict.fromkeys(texts))
    labels = from_dicts(sets)
    ids, firsts = group(labels)
    assert ids.tolist() == [distinct.index(text) for text in texts]
    assert firsts.tolist() == [texts.index(text) for text in distinct]
    assert print_label_sets(labels).to_pylist() == texts
