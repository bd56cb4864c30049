"""Compares the implementations of ``field_text`` and ``_compare_field`` with each other, and in every kind of block."""

from __future__ import annotations

import json
import random
from pathlib import Path

import pyarrow as pa

from cratepy.functions.analysis.field_comparisons import compare_field, compare_fields
from cratepy.functions.analysis.field_texts import extract_element_texts, extract_field_texts, read_field_text
from cratepy.model.catalog.sql_text import quote_literal
from tests import effort
from tests.search.mixed_records import SHARED_KEYS, make_value
from tests.search.test_searches import run
from tests.simulation.nodes.scripts import LocalNode, run_local_script

_KEYS = (*SHARED_KEYS, 'a"b', "it's", "a/b", "name", "")
_NAMES = (*_KEYS, "http.*", "user.*", "user.name.*", "took.*")
_ODD_VALUES = (None, [], {}, "", 1e-7, 1e22, -0.0, 5.0, '{"name":1}', ',"took":1,')


def make_objects(chance: random.Random, keys: tuple[str, ...]) -> list[dict[str, object]]:
    return [
        {key: chance.choice([make_value(chance), chance.choice(_ODD_VALUES)]) for key in chance.sample(keys, 3)}
        for _ in range(400)
    ]


def test_the_kernel_reads_what_a_decoder_reads() -> None:
    chance = random.Random(effort.seed(1))
    objects = make_objects(chance, _KEYS)
    texts = [json.dumps(one, separators=chance.choice([(",", ":"), None]), ensure_ascii=False) for one in objects]
    for name in _NAMES:
        found = extract_field_texts(pa.array([None, *texts]), name).to_pylist()
        assert found == [None, *(read_field_text(one, name) for one in objects)], name
    assert read_field_text({"a.b": 1, "a": [{"b": {"c": "x"}}, {"b": None}]}, "a.b") == "1\fx"


def test_the_kernel_reads_arrays_of_objects_as_a_decoder_does() -> None:
    chance = random.Random(effort.seed(4))
    objects = make_objects(chance, _KEYS) + [None] * 40
    arrays = [chance.choice([None, chance.sample(objects, chance.randrange(5))]) for _ in range(300)]
    texts = [array and [element and json.dumps(element) for element in array] for array in arrays]
    column = pa.array(texts, pa.list_(pa.string_view()))
    for name in _NAMES:
        for rows in (slice(7, None), slice(0)):
            found = extract_element_texts(column[rows], name).to_pylist()
            assert found == [read_field_text(array, name) for array in arrays[rows]], name


def test_the_kernel_compares_like_the_row_function() -> None:
    chance = random.Random(effort.seed(2))
    pieces = [*"aAé5-+.*\\E\n\f", ".0", "e9", "e999", str(2**53), str(2**53 + 1)]
    texts = ["".join(chance.choices(pieces, k=chance.randint(0, 3))) for _ in range(150)]
    for operand in texts:
        for symbol in ("<", ">=", "=", "like", "ilike", "words"):
            found = compare_fields(pa.array([None, *texts]), symbol, operand).tolist()
            assert found == [False, *(compare_field(text, symbol, operand) for text in texts)], (symbol, operand)


def test_a_scan_reads_what_the_stored_object_has_without_reading_it(tmp_path: Path) -> None:
    first = {"status": 1, "took": 0.5, "user": {"name": "ann"}, "http": [{"code": 1}], "name": ["a"], "a/b": True}
    objects = [first, *make_objects(random.Random(effort.seed(3)), _KEYS[:-1])]

    async def script(node: LocalNode) -> None:
        settings = '"mapping.keep_conflicts" = true'
        await node.sql(f"CREATE TABLE t (id INT, body TEXT, o OBJECT) CLUSTERED INTO 1 SHARDS WITH ({settings})")
        rows = (f"({at}, {quote_literal(json.dumps(one))})" for at, one in enumerate(objects))
        assert await node.sql(f"INSERT INTO t (id, o) VALUES {', '.join(rows)}") == len(objects)
        for step in ("REFRESH TABLE t", "OPTIMIZE TABLE t", "DELETE FROM t WHERE id % 7 = 0"):
            await node.sql(step)
            await node.sql("REFRESH TABLE t")
            stored = await run(node, "SELECT o FROM t ORDER BY id")
            for name in _NAMES:
                found = await run(node, f"SELECT field_text(o, {quote_literal(name)}) FROM t ORDER BY id")
                assert found == [read_field_text(one, name) for one in stored], (step, name)
        plan = await run(node, "EXPLAIN ANALYZE SELECT count(*) FROM t WHERE search(body, 'status:502 OR took>1')")
        assert "term_tests: taken" in str(plan)

    run_local_script(script, tmp_path)
