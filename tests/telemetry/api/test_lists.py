"""Tests the lists that Arrow prints against references that convert one value at a time."""

import json
import random

import pyarrow as pa
import pytest

from cratepy.functions.promql.label_json import print_label_sets, split_label_sets
from cratepy.functions.promql.labels import from_dicts
from cratepy.model.plan.promql import LabelMatcher
from cratepy.protocols.promql.numbers import print_value
from cratepy.telemetry.api.formats.exemplars import ExemplarList, Wanted
from cratepy.telemetry.api.formats.replies import ListReply
from tests.named_limits import limits


def make_text(chance):
    return "".join(chance.choices('ab"\\,:{}\n\x01\x02ü ' if chance.random() < 0.4 else "abc", k=chance.randint(1, 4)))


def make_labels(chance, names):
    return {name: make_text(chance) for name in sorted(names) if chance.random() < 0.6}


@pytest.mark.parametrize("seed", range(10))
def test_label_sets_are_printed_and_split_like_json(seed):
    chance = random.Random(seed)
    names = {make_text(chance) for _ in range(chance.randint(1, 6))}
    sets = [make_labels(chance, names) for _ in range(chance.choice([1, 70, 300]))]
    texts = print_label_sets(from_dicts(sets))
    assert texts.to_pylist() == [json.dumps(one, ensure_ascii=False, separators=(",", ":")) for one in sets]
    found = zip(*(column.to_pylist() for column in split_label_sets(texts)), strict=True)
    assert list(found) == [pair for one in sets for pair in one.items()]


@pytest.mark.parametrize("seed", range(10))
def test_exemplars_are_listed_once_by_series_and_time(seed, monkeypatch):
    monkeypatch.setattr(limits, "PROMQL_API_SLICE_BYTES", 500)
    chance, reserved = random.Random(seed), []
    series = [(chance.choice(["m", "m\n", "other"]), make_labels(chance, "ab")) for _ in range(12)]
    owns = [None, {}, {"id": ""}, {"id": 7, "x": None}, *({"id": make_text(chance)} for _ in range(5))]
    rows = [
        (*chance.choice(series), time_ms, chance.choice([0.0, 0.25, 1e30, float("nan")]), chance.choice(owns))
        for time_ms in chance.sample(range(-2000, 10**6, 250), 150)
    ]
    found, expected = ExemplarList(reserved.append), {}
    for part in (rows[:100], rows[50:]):
        metrics, labels, times, values, own = zip(*part, strict=True)
        texts = [[None if one is None else json.dumps(one, separators=(",", ":")) for one in c] for c in (labels, own)]
        batch = pa.record_batch([metrics, texts[0], times, values, texts[1]], list("abcde"))
        found.add_written(batch, wanted=Wanted([LabelMatcher("__name__", "!=", "other")]))
    for metric, labels, time_ms, value, own in sorted(rows, key=lambda row: row[2]):
        shown = {name: str(text) for name, text in (own or {}).items() if text}
        exemplar = {"labels": shown, "value": print_value(value), "timestamp": time_ms / 1000}
        expected.setdefault((("__name__", metric), *labels.items()), []).append(exemplar)
    reply = ListReply(limit=0, reserve=reserved.append)
    found.print_into(reply)
    body = reply.encode()
    assert json.loads(body)["data"] == [
        {"seriesLabels": dict(key), "exemplars": own} for key, own in sorted(expected.items()) if key[0][1] != "other"
    ]
    assert sum(reserved) > 2 * len(body)
