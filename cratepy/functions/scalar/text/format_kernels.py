"""Fills a constant template of ``format`` for whole arrays, and quotes their strings.

The kernel knows ``%s``, ``%d``, ``%f``, ``%I`` and ``%L`` with positions and widths. ``java_format`` defines them all.

The template is parsed once. ``'%s has %3d'`` becomes the first column as texts, the constant `` has ``, and the second
column padded to three characters, and Arrow joins these parts row by row.

A *kernel* computes a function for whole columns. It returns None, or NULL in single rows, for what it leaves to the
*row function*, which computes one row in Python. A *writer* turns an array of some type into texts.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, constant_value_of, leave_nulls
from cratepy.functions.scalar.cast_kernels import find_column_cast
from cratepy.functions.scalar.text.java_format import SPECIFIER, argument_index
from cratepy.functions.scalar.value_texts import find_text_writer
from cratepy.model.catalog.keywords import QUOTED_WORDS
from cratepy.types import lazy_compute as pc
from cratepy.types.array_casts import Kernel
from cratepy.types.data_types import BOOLEAN, DOUBLE, DataType, TypeKind, numeric
from cratepy.types.string_arrays import change_rows, concatenate, find_rows, null_matches, null_rows

#: These bound how much larger than its arguments a result can be.
_SPECIFIERS_MAX: Final = 32
_WIDTH_MAX: Final = 100
#: The most places of ``%f``, which are also its default. With more, Arrow would write some decimals with an exponent.
_PLACES_MAX: Final = 6


def fill_template(
    types: Sequence[DataType],
    templates: pa.Array,
    *arrays: pa.Array,
    is_postgres: bool = False,
    find_writer: Callable[[DataType], Kernel | None] = find_text_writer,
) -> PartialResult | None:
    """Compute ``format`` for a slice, or return None if the template needs the row function."""
    template = constant_value_of(templates)
    # The template must be constant, and each % in it must belong to a valid specifier.
    if template is None or template.count("%") > _SPECIFIERS_MAX or "%" in SPECIFIER.sub("", template):
        return None
    parts = [pa.repeat("", len(templates))]  # This gives the result its length, even if the template has no specifier.
    end = 0
    # argument_index keeps here which argument comes next, and which was used last, for the flag "<".
    state = {"next": 0, "last": 0}
    for specifier in SPECIFIER.finditer(template):
        index, flags, width, places, conversion = specifier.groups()
        parts.append(template[end : specifier.start()])
        end = specifier.end()
        if specifier[0] in ("%%", "%n"):
            parts.append("%" if conversion == "%" else "\n")
            continue
        position = argument_index(state, index, flags)
        # The known flags are "-" (align left), "0" (pad with zeros) and "<" (repeat the last argument).
        if not 0 <= position < len(arrays) or flags.strip("-0<") or int(width or 0) > _WIDTH_MAX:
            return None
        array, source = arrays[position], types[position]
        if conversion == "f":
            texts = _write_fixed(array, source, int(places or _PLACES_MAX))
        else:
            texts = None if places else _write(array, source, conversion, find_writer(source), is_postgres=is_postgres)
        if texts is None:
            return None
        # This is the text for a NULL argument. %I has none, so the row function gets such a row.
        for_null = {"I": None, "L": "NULL", "s": "" if is_postgres else "null"}.get(conversion, "null")
        texts = pc.if_else(array.is_null(), for_null, texts) if array.null_count else texts
        if "-" in flags:
            pad = pc.utf8_rpad
        elif "0" in flags:
            pad = pc.utf8_zero_fill
        else:
            pad = pc.utf8_lpad
        parts.append(pad(texts, int(width)) if width else texts)
    return leave_nulls(concatenate(*parts, template[end:]))


def _write(
    array: pa.Array, source: DataType, conversion: str, write: Kernel | None, *, is_postgres: bool
) -> pa.Array | None:
    if (conversion == "d" and source.is_integer) or (conversion == "s" and source == BOOLEAN and not is_postgres):
        return array.cast(pa.string())
    if write is None or conversion not in ("s", "I", "L"):
        return None
    texts = write(array)
    if conversion == "s":
        return texts
    return quote_names(texts) if conversion == "I" else quote_literals(texts)


def _write_fixed(array: pa.Array, source: DataType, places: int) -> pa.Array | None:
    """Write numbers as ``%f`` does, or return None if their type or so many places need the row function."""
    if places > _PLACES_MAX or not (source == DOUBLE or source.kind == TypeKind.NUMERIC):
        return None
    # The cast does the rounding. 38 is the most digits of Arrow's 128-bit decimals.
    cast, write = find_column_cast(source, numeric(38, places)), find_text_writer(source)
    if cast is None or write is None:
        return None
    texts = cast(array).cast(pa.string())
    # A negative number keeps its sign even if it is rounded to zero, so the row function has to write it.
    zeros = find_rows(pc.equal(texts, f"{0:.{places}f}"))
    is_negative = null_matches(write(array.take(zeros)), "^-").is_null()
    return null_rows(texts, zeros[find_rows(is_negative)])


def quote_literals(texts: pa.Array) -> pa.Array:
    """Compute ``quote_literal``."""
    quoted = concatenate("'", pc.replace_substring(texts, "'", "''"), "'")
    # A text with a backslash becomes an escape string, E'...', in which backslashes are doubled.
    escaped = find_rows(pc.match_substring(texts, "\\"))
    return change_rows(quoted, escaped, lambda some: concatenate("E", pc.replace_substring(some, "\\", "\\\\")))


def quote_names(texts: pa.Array) -> pa.Array:
    """Compute ``quote_ident``."""
    is_word = pc.match_substring_regex(texts, "^[a-z_][a-z0-9_]*$")
    is_plain = pc.and_not(is_word, pc.is_in(texts, pa.array(sorted(QUOTED_WORDS), pa.string())))
    return pc.if_else(is_plain, texts, concatenate('"', pc.replace_substring(texts, '"', '""'), '"'))
