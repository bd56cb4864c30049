"""Implements the functions by which values of any type become text or JSON as in PostgreSQL.

The analyzer passes the session's time zone and the display scales as constants (``sql.analyze.expression.outputs``).
The scales are the JSON text of :data:`cratepy.types.display_scales.Scales`.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from cratepy.functions.kernel_utils import PartialResult, leave_nulls
from cratepy.functions.scalar.cast_kernels import cast_elements
from cratepy.functions.scalar.json.building_kernels import find_writer
from cratepy.functions.scalar.json.json_documents import to_document
from cratepy.functions.scalar.text.format_kernels import fill_template
from cratepy.functions.scalar.text.java_format import java_format
from cratepy.functions.scalar.text.string_kernels import array_text_kernel
from cratepy.functions.scalar.value_texts import find_output_writer
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.sliced_kernels import in_slices
from cratepy.types.array_casts import Kernel
from cratepy.types.array_format import array_text
from cratepy.types.canonical_strings import document_text
from cratepy.types.data_types import BIGINT, BOOLEAN, INTEGER, TEXT, DataType, TypeKind, innermost
from cratepy.types.display_scales import with_display_scales
from cratepy.types.float_format import postgres_float_text
from cratepy.types.postgres_output import output_text
from cratepy.types.string_arrays import find_rows, null_rows
from cratepy.types.time_formatting import postgres_interval_text
from cratepy.types.time_zones import TimeZone, require_zone

#: The parsed lists of display scales for each row function. One call has the same list in every row.
DISPLAY_SCALES_CACHED_MAX: Final = 1
#: ``_output(value, zone, scales)`` gives text or JSON, or an array of them, as the type of the call says.
OUTPUT: Final = "_output"
#: ``_format_output(zone, scales, template, value, …)`` is PostgreSQL's ``format``.
FORMAT_OUTPUT: Final = "_format_output"


def make_text_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[[Any], str]:
    """Return the row function that casts a boolean, a float or an interval to text."""
    match arguments[0].kind:
        case TypeKind.BOOLEAN:
            return lambda truth: "true" if truth else "false"
        case TypeKind.INTERVAL:
            return postgres_interval_text
    return partial(postgres_float_text, is_single=arguments[0].kind == TypeKind.REAL)


def _text_sql(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
    is_boolean = arguments[0].kind == TypeKind.BOOLEAN
    return "arrow_cast({0}, 'Utf8View')" if is_boolean else None


def _scaled_types(types: tuple[DataType, ...]) -> Callable[[str], list[DataType]]:
    """Return a function that puts encoded display scales on the types. It parses them only once."""

    @functools.lru_cache(DISPLAY_SCALES_CACHED_MAX)
    def apply(encoded: str) -> list[DataType]:
        scales = ((digits, zero) for digits, zero in json.loads(encoded))
        return [with_display_scales(data_type, scales) for data_type in types]

    return apply


def _output_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[[Any, str, str], Any]:
    scaled = _scaled_types(arguments[:1])
    is_json = innermost(result).kind == TypeKind.JSON

    def write(value: Any, source: DataType, target: DataType, name: str) -> Any:
        if value is None:
            return None
        if source.element is not None and target.element is not None:
            return [write(item, source.element, target.element, name) for item in value]
        zone = require_zone(name)
        return document_text(to_document(value, source, zone)) if is_json else output_text(value, source, zone)

    return lambda value, name, scales: write(value, scaled(scales)[0], result, name)


def _format_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., str | None]:
    scaled = _scaled_types(arguments[3:])

    def fill(name: str, scales: str, template: str | None, *values: Any) -> str | None:
        if template is None:
            return None
        write = partial(output_text, zone=require_zone(name))
        return java_format(template, values, scaled(scales), is_postgres=True, write=write)

    return fill


def _output_arrow(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
    scaled = _scaled_types(arguments[:1])

    def find(source: DataType, target: DataType, zone: TimeZone | None) -> Kernel | None:
        if source.element is not None and target.element is not None:
            inner = find(source.element, target.element, zone)
            return inner and partial(cast_elements, inner)
        write = find_writer(source, target, zone) if target.kind == TypeKind.JSON else find_output_writer(source, zone)
        return None if write is None else lambda array: null_rows(write(array), find_rows(array.is_null()))

    def kernel(values: Any, zones: Any, scales: Any) -> PartialResult | None:
        write = find(scaled(scales[0].as_py())[0], result, require_zone(zones[0].as_py()))
        return None if write is None else leave_nulls(write(values), values)

    return in_slices(kernel) if find(arguments[0], result, None) else None


def _format_arrow(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    scaled = _scaled_types(arguments[3:])

    def kernel(zones: Any, scales: Any, *arrays: Any) -> PartialResult | None:
        find = partial(find_output_writer, zone=require_zone(zones[0].as_py()))
        return fill_template(scaled(scales[0].as_py()), *arrays, is_postgres=True, find_writer=find)

    return in_slices(kernel)


#: OUTPUT and FORMAT_OUTPUT have no signature, so that no statement can call them with constants that are not valid.
DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(name=OUTPUT, signatures=(), row_of=_output_row, arrow=_output_arrow),
    Declaration(name=FORMAT_OUTPUT, signatures=(), row_of=_format_row, arrow=_format_arrow, takes_null=True),
    Declaration(
        name="_postgres_text",
        signatures=signatures(*(f"{kind} -> text" for kind in ("boolean", "real", "double", "interval"))),
        row_of=make_text_row,
        sql=_text_sql,
        arrow=lambda arguments, _result: None if arguments[0] == BOOLEAN else find_output_writer(arguments[0], None),
        can_raise=False,
    ),
    Declaration(
        name="_array_text",
        signatures=signatures("E[] -> text"),
        row_of=lambda arguments, _result: partial(array_text, data_type=arguments[0]),
        arrow=lambda arguments, _result: array_text_kernel if arguments[0].element in (TEXT, INTEGER, BIGINT) else None,
    ),
)
