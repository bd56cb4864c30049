"""Implements the functions by which values become text or JSON as in PostgreSQL, and those of a numeric's scale.

The analyzer passes the session's time zone and the display scales as constants (``sql.analyze.expression.outputs``).
The scales are the JSON text of :data:`cratepy.types.display_scales.Scales`.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from cratepy.functions.kernel_utils import as_large_string, constant_value_of
from cratepy.functions.scalar.json_documents import to_document
from cratepy.functions.scalar.text.java_format import java_format
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.canonical_strings import document_text
from cratepy.types.data_types import DataType, TypeKind, innermost
from cratepy.types.display_scales import pad_number, pad_numbers, with_display_scales
from cratepy.types.postgres_output import output_text
from cratepy.types.time_zones import require_zone

#: ``_output(value, zone, scales)`` gives text or JSON, or an array of them, as the type of the call says.
OUTPUT: Final = "_output"
#: ``_format_output(zone, scales, template, value, …)`` is PostgreSQL's ``format``.
FORMAT_OUTPUT: Final = "_format_output"
#: ``_pad_number(text, digits, digits of zero)`` appends zeros to the text of a numeric.
PAD_NUMBER: Final = "_pad_number"


def _scaled_types(types: tuple[DataType, ...]) -> Callable[[str], list[DataType]]:
    """Return a function that puts encoded display scales on the types. It parses them only once."""

    @functools.lru_cache(1)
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


def _pad_kernel(texts: Any, digits: Any, zero_digits: Any) -> Any:
    scale = constant_value_of(digits), constant_value_of(zero_digits)
    return None if None in scale else pad_numbers(as_large_string(texts), scale)


def _count_digits(text: str) -> int:
    """Return the digits after the point of a numeric, without trailing zeros."""
    return len(text.partition(".")[2].rstrip("0"))


#: The internal functions have no signature, so that no statement can call them with constants that are not valid.
DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(name=OUTPUT, signatures=(), row_of=_output_row),
    Declaration(name=FORMAT_OUTPUT, signatures=(), row_of=_format_row, takes_null=True),
    Declaration(
        name=PAD_NUMBER,
        signatures=(),
        row=lambda text, *scale: pad_number(text, (scale[0], scale[1])),
        arrow=lambda _arguments, _result: _pad_kernel,
    ),
    Declaration(
        name="scale",
        signatures=signatures("numeric -> integer"),
        row_of=lambda arguments, _result: lambda text: arguments[0].scale or _count_digits(text),
    ),
    Declaration(name="min_scale", signatures=signatures("numeric -> integer"), row=_count_digits),
    Declaration(
        name="trim_scale",
        signatures=signatures("numeric -> numeric"),
        row=lambda text: text.rstrip("0").rstrip(".") if "." in text else text,
    ),
)
