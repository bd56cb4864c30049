"""Tests that a column keeps its type in a plan, and that the tests would notice if it did not."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cratepy.execution.engine.constants import fold
from cratepy.model.plan.expressions import Column, Expression
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression import coercion, operand_types
from cratepy.sql.compiler import compile_text
from cratepy.sql.session_view import SessionView
from cratepy.types.data_types import DataType
from tests.sql.analyze.helpers import plan_of, with_tables

TABLES = with_tables("create table depots (label text)", "create table parcels (depot varchar(12))")
JOIN = "select count(*) from depots join parcels on label = depot"


def compile_join() -> None:
    compile_text(
        JOIN, parameter_types=(), session=SessionView(), state=TABLES, handler_id="n1", fold=fold, new_id=lambda: "new"
    )


def test_a_varchar_is_compared_with_a_text_without_a_cast() -> None:
    assert "::" not in plan_of(JOIN, TABLES)


def test_a_reference_with_another_type_than_its_scan_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    def relabel(context: Context, value: Expression, target: DataType) -> Expression:
        return replace(value, type=target) if isinstance(value, Column) else coercion.cast_to(context, value, target)

    compile_join()
    monkeypatch.setattr(operand_types, "cast_to", relabel)
    with pytest.raises(AssertionError, match="Join reads the column depot as"):
        compile_join()
