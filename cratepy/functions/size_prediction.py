"""Predicts how much memory the result of a function takes, before the function runs.

``repeat('ab', 10000000)`` makes 20 MB from a few bytes, so a check afterwards would come too late. ``with_size_check``
wraps a row function, and first consults ``PREDICTIONS`` for the result and ``WORK_PREDICTIONS`` for temporary objects.

Most functions make at most a small multiple of what their arguments hold together, and need no entry here.
``tests/costs/test_function_sizes.py`` calls every function of the registry with large arguments, and fails if one
allocates more than these tables predict.

Regular expressions are measured on the private parse tree of the ``regex`` package, because wherever a scanner of our
own disagreed with that package, a pattern could bypass the limit.
"""

from __future__ import annotations

import itertools
import operator
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from cratepy import limits
from cratepy.errors import SQLParseError
from cratepy.types.data_types import DataType, TypeKind, innermost
from cratepy.types.memory_checks import check_result, nested_too_deeply
from cratepy.types.value_sizes import (
    ELEMENT_BYTES,
    OBJECT_BYTES,
    WIDE_CHARACTER_BYTES,
    count_leaves,
    has_variable_size,
    parsed_bytes,
    value_bytes,
)

#: The longest result of repeat, replace or regexp_replace. CrateDB crashes with OutOfMemoryError instead.
TEXT_RESULT_CHARS_MAX: Final = 64 * limits.MIB
#: A number, a time or an interval as text.
_SCALAR_TEXT_BYTES: Final = 24
#: The most characters that Unicode decomposes one character into.
_NORMALIZED_GROWTH_MAX: Final = 18
#: The width and the precision of a specifier of ``format``.
_FORMAT_SIZES: Final = re.compile(r"%(?:\d+\$)?[-#+ 0,(<]*+(\d{0,9})(?:\.(\d{1,9}))?")


def parses_json(name: str, arguments: tuple[DataType, ...]) -> bool:
    """Return True if the function may decode the text of a ``json`` or ``jsonb`` argument."""
    is_json_function = "json" in name or name.startswith("op_") or name in ("_map", "_whole_row", "to_tsvector")
    return is_json_function and any(
        innermost(argument).kind in (TypeKind.JSON, TypeKind.JSONB) for argument in arguments
    )


def aggregate_growth_bytes(name: str, constants: tuple[Any, ...], *, groups: int, values: int) -> int:
    """Predict how many bytes the constant arguments of an aggregate add to the values that it has gathered."""
    if name == "string_agg":
        return value_bytes(constants[0]) * values
    has_fractions = name in ("percentile", "percentile_cont", "percentile_disc")
    return value_bytes(constants[0]) * groups if has_fractions else 0


def check_text_length(name: str, characters: int) -> None:
    """Raise SQLParseError if a function such as ``repeat`` would make too many characters."""
    if characters > TEXT_RESULT_CHARS_MAX:
        raise SQLParseError(f"result of {name} exceeds the limit of {TEXT_RESULT_CHARS_MAX} characters")


def _predict_repeat(text: str, count: int) -> int:
    """Estimate the result bytes of ``repeat``, and raise if the string would be too long."""
    check_text_length("repeat", len(text) * count)
    return value_bytes(text) * count


def _predict_replace(text: str, old: str, new: str) -> int:
    """Estimate the result bytes of ``replace``, and raise if the replacements would be too long."""
    if not old or value_bytes(new) <= len(old):
        return value_bytes(text)
    count = text.count(old)
    if len(new) > len(old):
        check_text_length("replace", count * len(new))
    return value_bytes(text) + count * (value_bytes(new) - len(old))


def _predict_padding(text: str, length: int, fill: str = " ") -> int:
    """Predict the bytes of the result of lpad or rpad.

    The length is capped, because those functions reject larger ones.
    """
    is_ascii = text.isascii() and fill.isascii()
    return min(length, limits.PADDED_CHARS_MAX) * (1 if is_ascii else WIDE_CHARACTER_BYTES)


def _predict_filled_up(given: Any, length: int) -> int:
    """Predict the bytes of a string, or an array of strings, after padding each to ``length``."""
    return value_bytes(given) + count_leaves(given) * length


def _predict_concat_ws(separator: str | None, *texts: str | None) -> int:
    """Estimate the result bytes of ``concat_ws``."""
    present = [text for text in texts if text is not None]
    return sum(map(value_bytes, present)) + value_bytes(separator) * (len(present) - 1)


def _predict_array_to_string(array: list[Any] | None, separator: str | None, null: str | None = None) -> int:
    """Estimate the result bytes of ``array_to_string``."""
    if not array or separator is None:
        return 0
    nulls = array.count(None)
    parts = len(array) - (nulls if null is None else 0)
    return value_bytes(array) + value_bytes(separator) * (parts - 1) + value_bytes(null) * nulls


def _predict_string_to_array(text: str | None, delimiter: str | None, _null: str | None = None) -> int:
    """Estimate the result bytes of ``string_to_array``."""
    if not text:
        return 0
    parts = len(text) if delimiter is None else text.count(delimiter) + 1 if delimiter else 1
    return value_bytes(text) + ELEMENT_BYTES * parts


def _predict_format(template: str | None, *values: Any) -> int:
    """Predict the bytes of the result of ``format``.

    Each specifier with an index or ``<`` may repeat the largest value.
    """
    if template is None:
        return 0
    sizes = [value_bytes(value) + _SCALAR_TEXT_BYTES for value in values]
    repeats = min(template.count("%"), template.count("$") + template.count("<"))
    widths = 0
    for specifier in _FORMAT_SIZES.finditer(template):
        widths += min(max(int(specifier[1] or 0), int(specifier[2] or 0)), limits.PADDED_CHARS_MAX)
        if widths > limits.VALUE_BYTES_MAX:
            break
    return value_bytes(template) + sum(sizes) + repeats * max(sizes, default=0) + widths


def _predict_array_set(array: list[Any] | None, index: Any, value: Any) -> int:
    """Predict the bytes of the result of array_set. The index is capped, because array_set rejects larger ones."""
    last = max(filter(None, index), default=0) if isinstance(index, list) else index or 0
    return value_bytes(array) + value_bytes(value) + ELEMENT_BYTES * min(last, limits.ARRAY_SET_INDEX_MAX)


def _predict_array_fill(value: Any, lengths: list[int | None] | None, *_lower: Any) -> int:
    """Predict the bytes of the result of array_fill. Each array of a dimension is an element of the one before."""
    if not lengths or not all(length and length > 0 for length in lengths) or len(lengths) > limits.ARRAY_DEPTH_MAX:
        return 0
    counts = list(itertools.accumulate(filter(None, lengths), operator.mul))
    return ELEMENT_BYTES * sum(counts) + value_bytes(value) * counts[-1]


def _predict_array_replace(array: list[Any] | None, old: Any, new: Any) -> int:
    """Predict the bytes of the result of array_replace, for the case that it replaces every element."""
    return value_bytes(array) + len(array or ()) * max(value_bytes(new) - value_bytes(old), 0)


def _predict_pretty_json(text: str) -> int:
    """Predict the bytes of the result of jsonb_pretty, which puts each value on a line indented by four spaces per
    level.
    """
    lines = sum(map(text.count, ",[]{}"))
    if lines * limits.JSONB_DEPTH_MAX < limits.LARGE_VALUE_BYTES * 16:
        return value_bytes(text) + 4 * lines * min(lines, limits.JSONB_DEPTH_MAX)
    depth = deepest = 0
    for bracket in re.finditer(r'"(?>[^"\\]++|\\.)*+"|([\[{])|([\]}])', text):
        depth += (bracket.lastindex == 1) - (bracket.lastindex == 2)
        deepest = max(deepest, depth)
    return value_bytes(text) + lines * (1 + 4 * deepest)


#: Maps a function to the bytes of its result, if that can be much more than its arguments hold together.
#: ``regexp_replace`` cannot be predicted without matching, so it checks its result while it grows.
PREDICTIONS: Final[Mapping[str, Callable[..., int]]] = {
    "repeat": _predict_repeat,
    "replace": _predict_replace,
    "lpad": _predict_padding,
    "rpad": _predict_padding,
    "_filled_up": _predict_filled_up,
    "concat_ws": _predict_concat_ws,
    "array_to_string": _predict_array_to_string,
    "string_to_array": _predict_string_to_array,
    "format": _predict_format,
    "_postgres_format": _predict_format,
    "array_set": _predict_array_set,
    "array_fill": _predict_array_fill,
    "array_replace": _predict_array_replace,
    "normalize": lambda text, *_: value_bytes(text) * (1 if text.isascii() else _NORMALIZED_GROWTH_MAX),
    "jsonb_pretty": _predict_pretty_json,
}


def _objects_per_item(place: int, bytes_each: int = OBJECT_BYTES) -> Callable[..., int]:
    """Return a predictor of the temporary bytes of a function that makes a Python object per character or element of
    the argument at ``place``.
    """
    return lambda *values: bytes_each * len(values[place] or ())


def _objects_per_character(count: int) -> Callable[..., int]:
    """Return a predictor for a function that makes ``count`` Python objects per character of all its strings."""
    return lambda *values: count * OBJECT_BYTES * sum(len(value) for value in values if isinstance(value, str))


def _predict_array_objects(*values: Any) -> int:
    """Predict the temporary bytes of a function that makes Python objects for the elements of all its
    array arguments.
    """
    return sum(3 * (OBJECT_BYTES * len(v) + value_bytes(v)) for v in values if isinstance(v, list))


def _predict_parts(text: str | None, delimiter: str | None, _null: str | None = None) -> int:
    """Predict the temporary bytes of the Python strings that string_to_array makes."""
    return (_predict_string_to_array(text, delimiter) - value_bytes(text)) // ELEMENT_BYTES * OBJECT_BYTES


#: Maps a function that makes a Python object for each character, word or element to the bytes of these objects.
WORK_PREDICTIONS: Final[Mapping[str, Callable[..., int]]] = {
    **dict.fromkeys(
        ("initcap", "parse_ident", "parse_uri", "parse_url", "_parse_url_with_nulls", "format", "_postgres_format"),
        _objects_per_item(0),
    ),
    **dict.fromkeys(("array_unique", "array_difference", "array_overlap", "array_to_string"), _predict_array_objects),
    **dict.fromkeys(("_array_op_@>", "_array_op_<@"), _predict_array_objects),
    "date_format": _objects_per_character(1),
    "is_normalized": lambda text, form="": 0 if text.isascii() else len(text) * (128 if "K" in form.upper() else 24),
    "to_number": _objects_per_item(1),
    "translate": _objects_per_item(1, 8),
    "decode": lambda text, form: 4 * len(text) + 2 * OBJECT_BYTES * text.count("\\"),
    "string_to_array": _predict_parts,
    "_postgres_split_part": lambda text, delimiter, _index: _predict_parts(text, delimiter),
    "unistr": lambda text: 4 * len(text) + OBJECT_BYTES * text.count("\\"),
}

#: Functions that return one of their arguments, a piece of one, or something as small.
NON_GROWING_FUNCTIONS: Final = frozenset(
    {
        *("coalesce", "nullif", "greatest", "least", "if", "case", "subscript", "_with_blanks"),
        *("substring", "left", "right", "trim", "btrim", "ltrim", "rtrim", "split_part"),
        *("trim_array", "regexp_substr", "_postgres_split_part"),
        *("array_slice", "array_remove", "array_min", "array_max", "pg_typeof", "md5", "sha1", "blake3"),
    }
)

#: Engine built-ins that copy their string arguments. The other built-ins return views or numbers.
COPYING_IN_ENGINE: Final = frozenset({"op_||", "concat", "lower", "upper", "reverse", "translate", "split_part"})


def with_size_check(
    name: str, compute: Callable[..., Any], arguments: tuple[DataType, ...], result: DataType
) -> Callable[..., Any]:
    """Wrap a row function so that it refuses results that are too large, and values that are nested too deeply.

    A function that this module does not list is taken to make about as much as its arguments hold together. ``compute``
    is returned unwrapped if its result cannot grow and it needs no notable working memory.
    """
    is_parsing = parses_json(name, arguments)
    predict_work = WORK_PREDICTIONS.get(name)
    if not (is_parsing or predict_work) and (name in NON_GROWING_FUNCTIONS or not has_variable_size(result)):
        return compute
    predict = PREDICTIONS.get(name)
    large_bytes = limits.LARGE_VALUE_BYTES
    is_shrinking = name in NON_GROWING_FUNCTIONS or not has_variable_size(result)

    def checked(*values: Any) -> Any:
        given = largest = 0
        for value in values:
            size = len(value) if type(value) is str and value.isascii() else value_bytes(value)
            given += size
            if size > largest:
                largest = size
        expected = 0 if is_shrinking else given if predict is None else predict(*values)
        if expected >= large_bytes or given >= large_bytes:
            work = sum(map(parsed_bytes, values)) if is_parsing else 0
            work += predict_work(*values) if predict_work else 0
            check_result(name, expected, largest_argument=largest, work_bytes=work)
        try:
            made = compute(*values)
        except RecursionError:
            raise nested_too_deeply(name) from None
        # Quoting and escaping grow a value by a small factor that is not predicted. It must not compound in nested
        # calls.
        if given >= large_bytes and not is_shrinking and (size := value_bytes(made)) > expected:
            check_result(name, size, largest_argument=largest)
        return made

    return checked
