"""Implements CrateDB's string functions. Positions count code points and start at 1.

CrateDB counts UTF-16 units, but here a character outside the basic plane is one character, as in PostgreSQL. A NULL
argument gives NULL, except in concat, concat_ws and format.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from cratepy import limits
from cratepy.errors import SQLParseError
from cratepy.functions.scalar.text.java_format import java_format
from cratepy.functions.scalar.text.pattern_kernels import regex_substring_kernel
from cratepy.functions.scalar.text.patterns import regexp_matches
from cratepy.functions.scalar.text.string_kernels import (
    array_text_kernel,
    array_to_string_kernel,
    concat_ws_kernel,
    make_pad_kernel,
    replace_kernel,
    string_to_array_kernel,
)
from cratepy.functions.signatures import Declaration, TemplateChooser, signatures
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.sql_text import quote_escaped
from cratepy.model.plan.expressions import Call, Literal
from cratepy.types.array_format import array_text
from cratepy.types.casts import cast_to_text
from cratepy.types.data_types import BIGINT, INTEGER, TEXT, DataType, TypeKind

_WORD: Final = re.compile(r"[^\W_]+")
_TRIMMED: Final = " "
_BASE64: Final = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/=")


def substring(text: str, start: int, length: int | None = None) -> str:
    """Return ``length`` characters from the 1-based position ``start``. A start below 1 counts as 1."""
    begin = max(start - 1, 0)
    if length is None:
        return text[begin:]
    if length < 0:
        raise SQLParseError("negative substring length not allowed")
    return text[begin : begin + length]


def _substring_by_pattern(text: str, pattern: str) -> str | None:
    """Return the first group of the first match, or the whole match if the pattern has no group.

    None means no match.
    """
    found = regexp_matches(text, pattern)
    return found[0][0] if found else None


def _substring_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function of ``substring``, by regular expression or by position."""
    return _substring_by_pattern if arguments[1].kind == TypeKind.TEXT and len(arguments) == 2 else substring


def _left(text: str, count: int) -> str:
    """Return the first ``count`` characters, or all but the last ``-count`` if it is negative."""
    return text[:count] if count >= 0 else text[: max(len(text) + count, 0)]


def _right(text: str, count: int) -> str:
    """Return the last ``count`` characters, or all but the first ``-count`` if it is negative."""
    if count >= 0:
        return text[max(len(text) - count, 0) :]
    return text[-count:]


def _pad(text: str, length: int, fill: str, *, left: bool) -> str:
    """Pad the text with ``fill`` to ``length`` characters, or truncate it if it is longer."""
    if length > limits.PADDED_CHARS_MAX:
        raise SQLParseError(f"len argument exceeds predefined limit of {limits.PADDED_CHARS_MAX}")
    if length <= len(text):
        return text[: max(length, 0)]
    if not fill:
        return text
    missing = length - len(text)
    padding = (fill * (missing // len(fill) + 1))[:missing]
    return padding + text if left else text + padding


def _repeat(text: str, count: int) -> str:
    return text * count


def _replace(text: str, old: str, new: str) -> str:
    """Replace every occurrence of ``old`` with ``new``. An empty ``old`` leaves the text unchanged."""
    return text.replace(old, new) if old else text


def _translate(text: str, source: str, target: str) -> str:
    """Replace each character of ``source`` with its counterpart in ``target``, or drop it if there is none."""
    mapping: dict[int, str | None] = {}
    for index, character in enumerate(source):
        mapping.setdefault(ord(character), target[index] if index < len(target) else None)
    return text.translate(mapping)


def _trim(text: str, characters: str = _TRIMMED, mode: str = "BOTH") -> str:
    mode = mode.upper()
    if mode == "LEADING":
        return text.lstrip(characters) if characters else text
    if mode == "TRAILING":
        return text.rstrip(characters) if characters else text
    return text.strip(characters) if characters else text


def _initcap(text: str) -> str:
    """Capitalize the first letter of each word and lowercase the rest."""
    return _WORD.sub(lambda word: _upper_one(word.group()[0]) + word.group()[1:].lower(), text)


def _upper_one(character: str) -> str:
    """Uppercase a character, unless that would give several characters, as it does for a ligature."""
    upper = character.upper()
    return upper if len(upper) == 1 else character


def _split_part(text: str, delimiter: str, index: int) -> str:
    """Return the field at the 1-based ``index``, or an empty string if there are fewer fields."""
    if index < 1:
        raise SQLParseError("index in split_part must be greater than zero")
    parts = text.split(delimiter, index) if delimiter else [text]
    return parts[index - 1] if index <= len(parts) else ""


def is_native_split_part(call: Call) -> bool:
    """Return True if the call is a split_part that the engine's built-in can compute: constant delimiter, positive
    index.

    The built-in counts a negative index from the end, which is an error here.
    """
    match call:
        case Call("split_part", (_, Literal(str() as delimiter), Literal(int() as number))):
            return bool(delimiter) and number > 0
    return False


def string_to_array(text: str | None, delimiter: str | None, null: str | None = None) -> list[str | None] | None:
    """Split the text at the delimiter, or into characters if it is None. Fields equal to ``null`` are NULL."""
    if text is None:
        return None
    if not text:
        return []
    parts = list(text) if delimiter is None else text.split(delimiter) if delimiter else [text]
    return [None if null is not None and part == null else part for part in parts]


def _chr(code: int) -> str:
    if not 0 < code < 0x110000 or 0xD800 <= code < 0xE000:
        raise SQLParseError(f"requested character too large for encoding: {code}")
    return chr(code)


#: The formats of ``encode``.
ENCODERS: Final[dict[str, Callable[[bytes], str]]] = {
    "hex": bytes.hex,
    "base64": lambda data: base64.b64encode(data).decode(),
    "escape": lambda data: data.decode("latin-1").translate(_ESCAPED_BYTES),
}


def _encode(text: str, form: str) -> str:
    """Encode a binary string in the format ``form``: hex, base64 or escape.

    A string with a backslash-x prefix is read as hexadecimal bytes, and any other as UTF-8.
    """
    data = _bytes_of(text)
    if form not in ENCODERS:
        raise SQLParseError(f"Encoding format '{form}' is not supported")
    return ENCODERS[form](data)


def _bytes_of(text: str) -> bytes:
    """Return the bytes that a string stands for: hexadecimal digits after a backslash-x prefix, or else its UTF-8
    encoding.
    """
    if not text.startswith("\\x"):
        return text.encode("utf-8")
    return _unhex(text[2:])


def _unhex(digits: str) -> bytes:
    if len(digits) % 2:
        raise SQLParseError("Odd number of characters")
    for index, digit in enumerate(digits):
        if digit not in "0123456789abcdefABCDEF":
            raise SQLParseError(f"Illegal hexadecimal character {digit} at index {index}")
    return bytes.fromhex(digits)


def _escape_byte(byte: int) -> str:
    """Return one byte in PostgreSQL's ``escape`` format."""
    if byte == 0x5C:
        return "\\\\"
    return chr(byte) if 0 < byte < 128 else f"\\{byte:03o}"


_ESCAPED_BYTES: Final[list[str]] = [_escape_byte(byte) for byte in range(256)]


def _decode(text: str, form: str) -> str:
    """Decode hex, base64 or escape text, and return the bytes in PostgreSQL's hex format for bytea."""
    match form:
        case "hex":
            return "\\x" + _unhex(text).hex()
        case "base64":
            try:
                return "\\x" + base64.b64decode(text + "=" * (-len(text) % 4), validate=True).hex()
            except (binascii.Error, ValueError) as error:
                raise SQLParseError(f"Illegal base64 character{_describe_invalid_base64(text)}") from error
        case "escape":
            data = re.sub(rb"\\([0-7]{3})|\\\\", _unescape_byte, text.encode("utf-8"))
            return "\\x" + data.hex()
    raise SQLParseError(f"Encoding format '{form}' is not supported")


def _describe_invalid_base64(text: str) -> str:
    """Return a space and the first byte that is not valid base64, in signed hexadecimal as Java prints it, or ""."""
    for byte in text.encode():
        if byte not in _BASE64:
            return f" {byte if byte < 0x80 else byte - 0x100:x}"
    return ""


def _unescape_byte(match: re.Match[bytes]) -> bytes:
    """Return the byte for a matched octal escape or doubled backslash."""
    return bytes([int(match.group(1), 8) & 0xFF]) if match.group(1) else b"\\"


_IDENTIFIER: Final = re.compile(r'\s*(?:"((?:[^"]|"")+)"|([A-Za-z_\x80-\U0010ffff][A-Za-z0-9_$\x80-\U0010ffff]*))\s*')


def _parse_ident(text: str, is_strict: bool = True) -> list[str]:
    """Split a qualified identifier into its names. Trailing text is an error if ``is_strict`` is set."""
    parts: list[str] = []
    position = 0
    while True:
        match = _IDENTIFIER.match(text, position)
        if match is None:
            raise SQLParseError(f'String is not a valid identifier: "{text}"')
        quoted, plain = match.groups()
        parts.append(quoted.replace('""', '"') if quoted is not None else plain.encode().lower().decode())
        position = match.end()
        if position < len(text) and text[position] == ".":
            position += 1
            continue
        if position < len(text) and is_strict:
            raise SQLParseError(f'String is not a valid identifier: "{text}"')
        return parts


def _concat_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    """Return the row function of ``concat`` for arrays, objects or strings, which skips NULL arguments."""
    if result.kind == TypeKind.ARRAY:
        return lambda *arrays: [item for array in arrays for item in array or ()]
    if result.kind == TypeKind.OBJECT:
        return lambda left, right: {**(left or {}), **(right or {})}
    return lambda *texts: "".join(text for text in texts if text is not None)


def _concat_ws(separator: str | None, *texts: str | None) -> str | None:
    """Join the non-NULL strings with the separator, or return None if the separator is NULL."""
    return None if separator is None else separator.join(text for text in texts if text is not None)


def _pad_to_char_length(given: Any, length: int) -> Any:
    """Pad a string, or each string of an array, to ``character(length)``. Only trailing spaces are ever cut off."""
    if isinstance(given, list):
        return [None if item is None else _pad_to_char_length(item, length) for item in given]
    return given.rstrip(" ").ljust(length)


def _format_row(arguments: tuple[DataType, ...], _result: DataType, *, is_postgres: bool = False) -> Callable[..., Any]:
    """Return the row function of ``format``, which fills in a Java-style template."""
    fill = partial(java_format, types=arguments[1:], is_postgres=is_postgres)
    return lambda template, *values: None if template is None else fill(template, values)


def _array_to_string_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that joins an array's elements, skipping or replacing NULLs."""
    element = arguments[0].element
    assert element is not None

    def array_to_string(array: list[Any] | None, separator: str | None, null: str | None = None) -> str | None:
        if array is None or separator is None:
            return None
        texts = [null if item is None else cast_to_text(item, element) for item in array]
        return separator.join(text for text in texts if text is not None)

    return array_to_string


def _declare(
    name: str,
    types: str | tuple[str, ...],
    row: Callable[..., Any],
    *,
    sql: str | TemplateChooser | None = None,
    arrow: Callable[..., Any] | None = None,
    aliases: tuple[str, ...] = (),
    can_raise: bool = True,
) -> Declaration:
    """Build the declaration of a string function."""
    texts = (types,) if isinstance(types, str) else types
    maker = None if arrow is None else lambda _arguments, _result: arrow
    return Declaration(
        name=name,
        aliases=aliases,
        signatures=signatures(*texts),
        row=row,
        sql=sql,
        arrow=maker,
        can_raise=can_raise,
    )


def _as_view(sql: str) -> str:
    """Wrap engine SQL in a cast to ``Utf8View``.

    The engine's functions return either string type, but a column has one.
    """
    return f"arrow_cast({sql}, 'Utf8View')"


def _substring_sql(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
    """Return the engine SQL template of ``substring`` by position, or None for the pattern form.

    A start below 1 counts as 1.
    """
    if arguments[1].kind == TypeKind.TEXT:
        return None
    length = ", {2}" if len(arguments) == 3 else ""
    return _as_view(f"substr({{0}}, CASE WHEN {{1}} < 1 THEN 1 ELSE {{1}} END{length})")


#: The operands in one chain of ``||``. The engine's parser allows only a few hundred levels.
_CHAIN_MAX: Final = 16


def _concat_sql(arguments: tuple[DataType, ...], result: DataType) -> str | None:
    """Return the engine SQL template for ``concat`` of strings as a chain of ``||``, or None for other types.

    The engine's own concat drops arguments that it knows to be NULL, and then fails if none are left.
    """
    if result.kind != TypeKind.TEXT:
        return None
    parts = [f"coalesce({{{place}}}, '')" for place in range(len(arguments))]
    while len(parts) > 1:
        chains = (parts[start : start + _CHAIN_MAX] for start in range(0, len(parts), _CHAIN_MAX))
        parts = [f"({' || '.join(chain)})" for chain in chains]
    return _as_view(parts[0])


def _blake3(text: str) -> str:
    """Return the BLAKE3 hash of the UTF-8 text in hexadecimal."""
    import blake3

    return blake3.blake3(text.encode()).hexdigest()


def _substring_can_raise(call: Call) -> bool:
    """Return True if the call may have a negative length or a malformed pattern."""
    last = call.arguments[-1]
    if not last.type.is_integer:
        return True
    is_valid_length = isinstance(last, Literal) and isinstance(last.value, int) and last.value >= 0
    return len(call.arguments) != 2 and not is_valid_length


_FORMAT_SIGNATURES: Final = signatures("text,V... -> text") + signatures("text -> text", protocol_level=13)

DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare(
        "char_length",
        "text -> integer",
        len,
        sql="CAST(character_length({0}) AS INT)",
        aliases=("length",),
        can_raise=False,
    ),
    _declare(
        "octet_length",
        "text -> integer",
        lambda text: len(text.encode("utf-8")),
        sql="CAST(octet_length({0}) AS INT)",
        can_raise=False,
    ),
    _declare(
        "bit_length",
        "text -> integer",
        lambda text: 8 * len(text.encode("utf-8")),
        sql="CAST(bit_length({0}) AS INT)",
        can_raise=False,
    ),
    _declare("lower", "text -> text", str.lower, sql=_as_view("lower({0})"), can_raise=False),
    _declare("upper", "text -> text", str.upper, sql=_as_view("upper({0})"), can_raise=False),
    _declare("initcap", "text -> text", _initcap),
    _declare("reverse", "text -> text", lambda text: text[::-1], sql=_as_view("reverse({0})"), can_raise=False),
    _declare(
        "ascii",
        "text -> integer",
        lambda text: ord(text[0]) if text else 0,
        sql="CAST(ascii({0}) AS INT)",
        can_raise=False,
    ),
    _declare("chr", "integer -> text", _chr),
    Declaration(
        name="substring",
        aliases=("substr",),
        signatures=signatures("text,integer -> text", "text,integer,integer -> text", "text,text -> text"),
        row_of=_substring_row,
        sql=_substring_sql,
        arrow=lambda arguments, _result: regex_substring_kernel if arguments[1].kind == TypeKind.TEXT else None,
        can_raise=_substring_can_raise,
    ),
    _declare("left", "text,integer -> text", _left, sql=_as_view("left({0}, {1})"), can_raise=False),
    _declare("right", "text,integer -> text", _right, sql=_as_view("right({0}, {1})"), can_raise=False),
    _declare(
        "lpad",
        ("text,integer -> text", "text,integer,text -> text"),
        lambda t, n, fill=" ": _pad(t, n, fill, left=True),
        arrow=make_pad_kernel("lpad", limits.PADDED_CHARS_MAX),
    ),
    _declare(
        "rpad",
        ("text,integer -> text", "text,integer,text -> text"),
        lambda t, n, fill=" ": _pad(t, n, fill, left=False),
        arrow=make_pad_kernel("rpad", limits.PADDED_CHARS_MAX),
    ),
    _declare("repeat", "text,integer -> text", _repeat),
    Declaration(
        name="replace",
        signatures=signatures("text,text,text -> text"),
        row=_replace,
        # The engine's replace does not limit the size of its result.
        arrow=lambda _arguments, _result: replace_kernel,
    ),
    _declare("translate", "text,text,text -> text", _translate, sql=_as_view("translate({0}, {1}, {2})")),
    _declare(
        "trim",
        ("text -> text", "text,text -> text", "text,text,text -> text"),
        _trim,
        sql=lambda arguments, _result: _as_view("btrim({args})") if len(arguments) < 3 else None,
    ),
    _declare("btrim", ("text -> text", "text,text -> text"), _trim, sql=_as_view("btrim({args})"), can_raise=False),
    _declare(
        "ltrim",
        ("text -> text", "text,text -> text"),
        lambda text, c=_TRIMMED: _trim(text, c, "LEADING"),
        sql=_as_view("ltrim({args})"),
        can_raise=False,
    ),
    _declare(
        "rtrim",
        ("text -> text", "text,text -> text"),
        lambda text, c=_TRIMMED: _trim(text, c, "TRAILING"),
        sql=_as_view("rtrim({args})"),
        can_raise=False,
    ),
    _declare(
        "strpos",
        "text,text -> integer",
        lambda text, part: text.find(part) + 1,
        sql="CAST(strpos({0}, {1}) AS INT)",
        can_raise=False,
    ),
    _declare(
        "position",
        "text,text -> integer",
        lambda part, text: text.find(part) + 1,
        sql="CAST(strpos({1}, {0}) AS INT)",
        can_raise=False,
    ),
    _declare("starts_with", "text,text -> boolean", str.startswith, sql="starts_with({0}, {1})", can_raise=False),
    _declare("split_part", "text,text,integer -> text", _split_part),
    Declaration(
        name="string_to_array",
        signatures=signatures("text,text -> text[]", "text,text,text -> text[]"),
        row=string_to_array,
        arrow=lambda arguments, _result: string_to_array_kernel if len(arguments) == 2 else None,
        takes_null=True,
    ),
    _declare("quote_ident", "text -> text", format_identifier),
    _declare("quote_literal", "text -> text", lambda text: quote_escaped(text).lstrip()),
    Declaration(
        name="quote_nullable",
        signatures=signatures("text -> text"),
        row=lambda text: "NULL" if text is None else quote_escaped(text).lstrip(),
        takes_null=True,
    ),
    _declare("parse_ident", ("text -> text[]", "text,boolean -> text[]"), _parse_ident),
    _declare("md5", "text -> text", lambda text: hashlib.md5(text.encode()).hexdigest(), sql=_as_view("md5({0})")),
    _declare("sha1", "text -> text", lambda text: hashlib.sha1(text.encode()).hexdigest()),
    Declaration(
        name="blake3",
        signatures=signatures("text -> text"),
        row=_blake3,
        library="blake3",
        sql=_as_view("encode(digest({0}, 'blake3'), 'hex')"),
        is_costly=True,
    ),
    _declare("encode", "text,text -> text", _encode),
    _declare("decode", "text,text -> text", _decode),
    Declaration(
        name="concat",
        signatures=signatures("text,text -> text", "text... -> text", "E[],E[] -> E[]", "object,object -> object"),
        row_of=_concat_row,
        sql=_concat_sql,
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="_filled_up",
        signatures=signatures("text,integer -> char", "text[],integer -> char[]"),
        row=_pad_to_char_length,
    ),
    Declaration(name="_with_blanks", signatures=signatures("char -> text"), row=lambda text: text, sql="{0}"),
    Declaration(
        name="concat_ws",
        signatures=signatures("text... -> text"),
        row=_concat_ws,
        arrow=lambda _arguments, _result: concat_ws_kernel,
        takes_null=True,
        can_raise=False,
    ),
    Declaration(name="format", signatures=_FORMAT_SIGNATURES, row_of=_format_row, takes_null=True),
    Declaration(
        name="_postgres_format",
        signatures=_FORMAT_SIGNATURES,
        row_of=partial(_format_row, is_postgres=True),
        takes_null=True,
    ),
    Declaration(
        name="_array_text",
        signatures=signatures("E[] -> text"),
        row_of=lambda arguments, _result: partial(array_text, data_type=arguments[0]),
        arrow=lambda arguments, _result: array_text_kernel if arguments[0].element in (TEXT, INTEGER, BIGINT) else None,
    ),
    Declaration(
        name="array_to_string",
        signatures=signatures("E[],text -> text", "E[],text,text -> text"),
        row_of=_array_to_string_row,
        arrow=lambda arguments, _result: array_to_string_kernel if arguments[0].element == TEXT else None,
        takes_null=True,
    ),
)
