"""Declares ``hashtext``, with which applications turn a name into the key of an advisory lock.

It is PostgreSQL's variant of Bob Jenkins's lookup3, as little-endian machines compute it.

Each block of twelve bytes is added to three 32-bit words, which are then mixed. The seed and the distances of the
rotations are part of that algorithm, so any other value would give other keys than PostgreSQL's.
"""

from __future__ import annotations

import struct
from typing import Final

from cratepy.functions.signatures import Declaration, signatures

_MASK: Final = 0xFFFFFFFF
_BLOCK: Final = struct.Struct("<3I")


def _hash_text(text: str) -> int:
    data = text.encode()
    a = b = c = (0x9E3779B9 + len(data) + 3923095) & _MASK
    end = len(data) - len(data) % _BLOCK.size
    for x, y, z in _BLOCK.iter_unpack(data[:end]):
        a, b, c = a + x, b + y, c + z
        # This is lookup3's mix(). Its six steps differ only in the roles of the words, so each passes them on.
        for bits in (4, 6, 8, 16, 19, 4):
            a, b, c = b, (c + b) & _MASK, ((a - c) ^ _rotate(c, bits)) & _MASK
    # The remaining bytes are padded with zeros, and go through lookup3's final().
    x, y, z = _BLOCK.unpack(data[end:].ljust(_BLOCK.size, b"\0"))
    # PostgreSQL's variant leaves the lowest byte of the last word free.
    a, b, c = a + x, b + y, c + (z << 8)
    for bits in (14, 11, 25, 16, 4, 14, 24):
        a, b, c = b, ((c ^ b) - _rotate(b, bits)) & _MASK, a
    # After seven steps, lookup3's result c is in the variable b. It is returned as a signed integer.
    return b - 2**32 if b >= 2**31 else b


def _rotate(word: int, bits: int) -> int:
    word &= _MASK
    return (word << bits | word >> (32 - bits)) & _MASK


DECLARATIONS: Final = (
    Declaration(
        name="hashtext",
        signatures=signatures("text -> integer", protocol_level=31),
        row=_hash_text,
        can_raise=False,
        is_costly=True,
    ),
)
