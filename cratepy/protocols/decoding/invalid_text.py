"""Repairs text that is not Unicode, so that it can be stored and the original can still be told.

A byte that is not UTF-8 becomes U+FFFD followed by its two hexadecimal digits. A lone surrogate in a JSON escape
becomes U+FFFD followed by its four. U+FFFD alone would make one series of two whose labels differ only in such bytes.
"""

from __future__ import annotations

import codecs
import re
from typing import Final

from cratepy import limits
from cratepy.protocols.decoding.allowances import Allowance

REPAIR_WARNING: Final = "Text that is not UTF-8 was stored with U+FFFD and the hexadecimal code for each invalid part"

_STEP_BYTES: Final = 64 * limits.KIB
_REPLACEMENTS: Final = {0xDC00 + byte: f"\ufffd{byte:02X}" for byte in range(0x80, 0x100)}
_SURROGATE: Final = re.compile(rb"\\u[dD][89a-fA-F]")
#: An escaped backslash, a pair of surrogates, or a lone one, whose digits are the group.
_ESCAPE: Final = re.compile(rb"\\(?:\\|ud[89ab][0-9a-f]{2}\\ud[c-f][0-9a-f]{2}|u(d[89a-f][0-9a-f]{2}))", re.IGNORECASE)


def repair_utf8(data: bytes, allowance: Allowance) -> bytes:
    """Return the bytes as valid UTF-8. The result is the same object if they are valid."""
    if data.isascii():
        return data
    decoder, pieces, is_valid = codecs.getincrementaldecoder("utf-8")("surrogateescape"), [], True
    with allowance.borrow(2 * len(data)):
        for start in range(0, len(data), _STEP_BYTES):
            text = decoder.decode(data[start : start + _STEP_BYTES], start + _STEP_BYTES >= len(data))
            try:
                pieces.append(text.encode())
            except UnicodeEncodeError:
                pieces.append(text.translate(_REPLACEMENTS).encode())
                allowance.take(3 * len(pieces[-1]))
                is_valid = False
        return data if is_valid else b"".join(pieces)


def repair_json(data: bytes, allowance: Allowance) -> bytes:
    """Return a JSON text whose strings are valid Unicode. The result is the same object if they are valid."""
    data = repair_utf8(data, allowance)
    if not _SURROGATE.search(data):
        return data
    repaired, end = bytearray(), 0
    with allowance.borrow(len(data)):
        for found in _ESCAPE.finditer(data):
            if found[1]:
                repaired += data[end : found.start()] + "\ufffd".encode() + found[1].upper()
                end = found.end()
        if not end:
            return data
        allowance.take(2 * len(data))
        return b"".join((repaired, memoryview(data)[end:]))
