"""Declares ``format`` and ``to_hex``. ``java_format`` fills in the templates of ``format``."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from cratepy.functions.scalar.text.format_kernels import fill_template
from cratepy.functions.scalar.text.java_format import java_format
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.sliced_kernels import in_slices
from cratepy.types.data_types import INTEGER, DataType

_FORMAT_SIGNATURES: Final = signatures("text,V... -> text") + signatures("text -> text", protocol_level=13)


def _format_row(arguments: tuple[DataType, ...], _result: DataType, *, is_postgres: bool = False) -> Callable[..., Any]:
    """Return the row function of ``format``, which fills in a Java-style template."""
    fill = partial(java_format, types=arguments[1:], is_postgres=is_postgres)
    return lambda template, *values: None if template is None else fill(template, values)


def _hex_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[[int], str]:
    """Return the row function of ``to_hex``, which writes a negative number as its two's complement."""
    modulus = 2**32 if arguments[0] == INTEGER else 2**64
    return lambda number: f"{number % modulus:x}"


def _hex_sql(arguments: tuple[DataType, ...], _result: DataType) -> str:
    number = "CAST({0} AS BIGINT) & 4294967295" if arguments[0] == INTEGER else "{0}"
    return f"arrow_cast(to_hex({number}), 'Utf8View')"


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="format",
        signatures=_FORMAT_SIGNATURES,
        row_of=_format_row,
        arrow=lambda arguments, _result: in_slices(partial(fill_template, arguments[1:])),
        takes_null=True,
    ),
    Declaration(
        name="_postgres_format",
        signatures=_FORMAT_SIGNATURES,
        row_of=partial(_format_row, is_postgres=True),
        arrow=lambda arguments, _result: in_slices(partial(fill_template, arguments[1:], is_postgres=True)),
        takes_null=True,
    ),
    Declaration(
        name="to_hex",
        signatures=signatures("integer -> text", "bigint -> text"),
        row_of=_hex_row,
        sql=_hex_sql,
        can_raise=False,
    ),
)
