"""LIKE with a constant ESCAPE runs in the engine, and means what its row function does."""

from __future__ import annotations

import itertools

import pytest

from cratepy.errors import SQLParseError
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.rendering import kernel_calls
from cratepy.model.plan.relations import Project
from cratepy.types.data_types import TEXT
from tests.execution.engine.evaluation import expected
from tests.execution.engine.tables import TABLES, Table, call, item, lit, rows


@pytest.mark.parametrize(
    ("name", "escape"), [("op_like", "/"), ("op_like", "\\"), ("op_like", ""), ("op_like", "%"), ("op_ilike", "a")]
)
def test_short_patterns(engine: Engine, monkeypatch: pytest.MonkeyPatch, name: str, escape: str) -> None:
    texts = ["".join(parts) for size in range(4) for parts in itertools.product("a%_/\\", repeat=size)]
    monkeypatch.setitem(TABLES, 99, table := Table(99, 1, (TEXT,), [(text,) for text in (*texts, "A\n", None)]))
    tests = [call(name, table[0], lit(pattern, TEXT), lit(escape, TEXT)) for pattern in texts]
    if escape:
        with pytest.raises(SQLParseError, match="must not end with escape"):
            rows(engine, Project(table.leaf, (item(50, tests[texts.index(escape)]),)))
    tests = [test for test in tests if expected(test, {1: ""}) is not SQLParseError]
    monkeypatch.delattr(kernel_calls, "row_kernel")
    found = rows(engine, Project(table.leaf, tuple(itertools.starmap(item, enumerate(tests, 50)))))
    assert found == [tuple(expected(test, {1: text}) for test in tests) for (text,) in table.rows]
