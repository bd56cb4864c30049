"""Converts the bytes of a text file from its encoding to UTF-8.

A byte-order mark determines the encoding (Unicode Standard, 23.8) and overrides the ``encoding`` option. Without
either, the file is taken as UTF-8 and passed through. Bytes that are invalid in the encoding are passed on as invalid
UTF-8, so that only the lines containing them fail; `invalid_character_error` builds their error.
"""

from __future__ import annotations

import codecs
import re
from array import array
from collections.abc import Iterable, Iterator
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.errors import BadCopyFileFormat, CrateError, NotUtf8, SQLParseError
from cratepy.support.records import dataclass

#: Longer byte-order marks come first, because that of UTF-32 begins like that of UTF-16.
_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
ENDS_TOO_EARLY: Final = "the file ends too early"
#: Codecs that are replaced by a superset, as in the Encoding Standard. For example, files labelled Latin-1 are read as
#: windows-1252, because they contain euro signs and curly quotes rather than control characters.
_CODEC_ALIASES: Final = {
    "ascii": "utf-8", "utf-8-sig": "utf-8", "utf-16": "utf-16-le", "utf-32": "utf-32-le", "iso8859-1": "cp1252",
    "iso8859-9": "cp1254", "gb2312": "gb18030", "gbk": "gb18030", "shift_jis": "cp932", "euc_kr": "cp949",
}  # fmt: skip
#: Python codecs that map text to other text and are not file encodings.
_NON_FILE_CODECS: Final = frozenset({"idna", "punycode", "undefined", "unicode-escape", "raw-unicode-escape", "utf-7"})
_DECODED_BYTES: Final = 64 * 1024
_ESCAPED: Final = re.compile("[\udc80-\udcff]")
_SURROGATE: Final = re.compile("[\ud800-\udfff]")


@dataclass(frozen=True, slots=True)
class Encoding:
    """The encoding of a file: Python's codec name, and the length of its byte-order mark."""

    name: str = "utf-8"
    mark_bytes: int = 0


def codec_name(name: str) -> str:
    """Return the Python codec name for a value of the ``encoding`` option. Raises SQLParseError if there is none."""
    try:
        # PostgreSQL writes WIN1252.
        codec = codecs.lookup(re.sub(r"^win(?=\d)", "cp", name.strip().lower())).name
        "".encode(codec)
    except LookupError, ValueError:
        codec = "undefined"
    if codec in _NON_FILE_CODECS:
        raise SQLParseError(
            f"Invalid value for argument 'encoding': {name}; it is a name like 'latin1', 'windows-1252' or 'utf-16-le'"
        )
    return _CODEC_ALIASES.get(codec, codec)


def detect_encoding(start: bytes, chosen: str | None) -> Encoding:
    """Return a file's encoding from the byte-order mark in its first bytes, or else from the option ``chosen``, or else
    UTF-8.

    Raises BadCopyFileFormat if the file looks like UTF-16 and has neither a mark nor the option.
    """
    for mark, name in _MARKS:
        if start.startswith(mark):
            return Encoding(name, len(mark))
    if chosen is not None:
        return Encoding(chosen)
    if start[1:2] == b"\0" and start[:1] != b"\0":
        raise BadCopyFileFormat("the file looks like UTF-16 without a byte-order mark; say encoding = 'utf-16-le'")
    if start[:1] == b"\0" and start[1:2] != b"\0":
        raise BadCopyFileFormat("the file looks like UTF-16 without a byte-order mark; say encoding = 'utf-16-be'")
    return Encoding()


def transcode_to_utf8(pieces: Iterable[bytes], encoding: Encoding) -> Iterator[bytes]:
    """Yield the pieces as UTF-8 without a byte order mark.

    UTF-8 passes unchecked. For other encodings, raise BadCopyFileFormat if the last character is cut off.
    """
    mark_bytes = encoding.mark_bytes
    # A lone surrogate is not valid text, but it still occupies two bytes of UTF-16.
    errors = "surrogatepass" if encoding.name.startswith("utf-") else "surrogateescape"
    decoder = None if encoding.name == "utf-8" else codecs.getincrementaldecoder(encoding.name)(errors)
    for piece in pieces:
        text, mark_bytes = piece[mark_bytes:], max(0, mark_bytes - len(piece))
        if decoder is None:
            yield text
            continue
        # Decode in small steps, because decoding holds the GIL.
        for start in range(0, len(text), _DECODED_BYTES):
            yield _transcode_piece(decoder, text[start : start + _DECODED_BYTES], encoding)
    if decoder is not None:
        yield _transcode_piece(decoder, b"", encoding, is_end=True)


def _transcode_piece(
    decoder: codecs.IncrementalDecoder, data: bytes, encoding: Encoding, *, is_end: bool = False
) -> bytes:
    """Decode the next bytes of a file and return them as UTF-8.

    Raise BadCopyFileFormat if the decoder fails. Invalid input that its error handler turns into lone surrogates is
    passed on, as invalid UTF-8.
    """
    try:
        return decoder.decode(data, is_end).encode("utf-8", "surrogatepass")
    except UnicodeDecodeError as error:
        raise BadCopyFileFormat(ENDS_TOO_EARLY if is_end else f"the file is not {display_name(encoding)}") from error


def display_name(encoding: Encoding) -> str:
    """Return the conventional spelling of an encoding's name, for messages."""
    return encoding.name.replace("cp12", "windows-12").replace("utf", "UTF")


def decode_leniently(data: bytes) -> str:
    """Decode a UTF-8 chunk, turning invalid bytes into lone surrogates that `invalid_character_error` can locate."""
    return data.decode("utf-8", "surrogateescape")


def count_line_ends(text: str | bytes) -> int:
    """Return the number of line endings (LF, CRLF or CR) in the text."""
    if isinstance(text, str):
        return text.count("\n") + (text.count("\r") - text.count("\r\n") if "\r" in text else 0)
    octets = np.frombuffer(text, dtype=np.uint8)
    count = int(np.count_nonzero(octets == ord("\n")))
    return count + (int(np.count_nonzero(octets == ord("\r"))) - count_pairs(text, b"\r\n") if b"\r" in text else 0)


def count_pairs(data: bytes, pair: bytes) -> int:
    """Return ``data.count(pair)`` for a pair of two different bytes, five times faster and without holding the GIL."""
    number = int.from_bytes(pair, "little")
    even = np.frombuffer(data, dtype="<u2", count=len(data) // 2)
    odd = np.frombuffer(data, dtype="<u2", count=(len(data) - 1) // 2, offset=1) if len(data) > 2 else even[:0]
    return int(np.count_nonzero(even == number) + np.count_nonzero(odd == number))


def is_utf8(data: bytes) -> bool:
    """Return True if the bytes are valid UTF-8. Arrow validates them without holding the GIL."""
    if data.isascii():
        return True
    offsets = pa.py_buffer(array("i", [0, len(data)]))
    try:
        pa.Array.from_buffers(pa.binary(), 1, [None, offsets, pa.py_buffer(data)]).cast(pa.string())
    except pa.ArrowInvalid:
        return False
    return True


def has_only_valid_characters(text: str) -> bool:
    """Return True if a string from `decode_leniently` has no lone surrogates, meaning that all its bytes were valid."""
    return text.isascii() or _SURROGATE.search(text) is None


def invalid_character_error(text: str, line: int, encoding: Encoding) -> CrateError:
    """Return an error that locates the first invalid character in a string from `decode_leniently`.

    ``line`` is the line number in the file at which the string begins.
    """
    found = _SURROGATE.search(text)
    assert found is not None, "the text has no invalid character"
    offset = found.start()
    start = max(text.rfind("\n", 0, offset), text.rfind("\r", 0, offset)) + 1
    line += count_line_ends(text[:start])
    if encoding.name != "utf-8":
        return NotUtf8(f"Character {offset - start + 1} of line {line} is not {display_name(encoding)}")
    byte = len(text[start:offset].encode("utf-8", "surrogateescape")) + 1 + (encoding.mark_bytes if line == 1 else 0)
    # Where windows-1252 has quotes, dashes and the euro sign, Latin-1 has only control characters.
    likely = "windows-1252" if any(escaped < "\udca0" for escaped in _ESCAPED.findall(text, offset)) else "latin1"
    return NotUtf8(
        f"Byte {byte} of line {line} (0x{ord(found.group()) - 0xDC00:02X}) is not UTF-8; "
        f"say encoding = '{likely}', or which one it is"
    )
