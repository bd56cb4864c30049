"""Writes the values of parameters into a table definition, such as ``CREATE TABLE t (state text DEFAULT ?)``.

The schema keeps defaults, generation expressions and checks as SQL text, which outlives the parameters. So each value
becomes a constant in the statement's text, at the place where the parser found its parameter, and the statement is
compiled again. A constant is one operand whatever its value, so it cannot change the statement around it.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any, Final

from cratepy import limits
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.table_text import type_text
from cratepy.model.plan.plans import CompiledStatement
from cratepy.sql.parse.parser import statement_too_long
from cratepy.types.casts import cast_to_text
from cratepy.types.data_types import BIGINT, DOUBLE, INTEGER, TEXT, UNDEFINED, DataType, TypeKind
from cratepy.types.input_casts import convert_parameter
from cratepy.types.postgres_output import output_text

#: The escapes for an E string. In stored SQL, comments such as ``/* revised rules */`` select the rules by which it is
#: read. The asterisk is therefore escaped, so that no value looks like such a comment.
_ESCAPES: Final = str.maketrans({"\\": "\\\\", "*": "\\u002a"})


def write_constants(compiled: CompiledStatement, parameters: Sequence[Any]) -> str:
    """Return the text of a statement with a constant in each of its ``parameter_places``.

    Raise ConversionError if a value does not fit its parameter's type, and an error if the text gets too long.
    """
    pieces: list[str] = []
    copied_to = length = 0
    for start, end, index in compiled.parameter_places:
        data_type = compiled.parameter_types[index]
        constant = _format_constant(convert_parameter(parameters[index], data_type), data_type)
        length += len(constant)
        if length > limits.STATEMENT_CHARS_MAX:
            raise statement_too_long(length, limits.STATEMENT_CHARS_MAX)
        before, after = compiled.text[copied_to:start], compiled.text[end : end + 1]
        # Spaces keep the constant from merging with the tokens beside it.
        space_before = "" if before[-1:] in " ([" else " "
        space_after = "" if after in " )]," else " "
        pieces += (before, space_before, constant, space_after)
        copied_to = end
    return "".join(pieces) + compiled.text[copied_to:]


def _format_constant(value: Any, data_type: DataType) -> str:
    """Return the SQL for a value. A string gets no cast, so that it takes the type that its place needs."""
    if value is None:
        return "NULL"
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, list) and data_type.element is not None:
        return f"[{', '.join(_format_constant(item, data_type.element) for item in value)}]"
    if data_type in (INTEGER, BIGINT) or (data_type == DOUBLE and math.isfinite(value)):
        return f"({value})" if str(value).startswith("-") else str(value)
    if data_type in (TEXT, UNDEFINED):
        return _quote(cast_to_text(value, data_type))
    if data_type.kind == TypeKind.OBJECT:
        return f"CAST({_quote(cast_to_text(value, data_type))} AS OBJECT)"
    # Any other value is cast from its text. A timestamp with microseconds has to name that precision.
    precision = "(6)" * data_type.has_micros
    name = type_text(data_type, 0, "", {}, {}).replace("TIMESTAMP ", f"TIMESTAMP{precision} ")
    return f"CAST({_quote(output_text(value, data_type, None))} AS {name})"


def _quote(text: str) -> str:
    return f"E{quote_literal(text.translate(_ESCAPES))}" if "/*" in text else quote_literal(text)
