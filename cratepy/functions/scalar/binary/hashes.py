"""Implements the hash functions of strings and of bytes: MD5, SHA and BLAKE3."""

from __future__ import annotations

import hashlib
from functools import partial
from typing import Final

from cratepy.functions.scalar.binary import binary_kernels as kernels
from cratepy.functions.scalar.decoded_values import declare_on_decoded_values
from cratepy.functions.scalar.text.declaring import as_view, declare_string_function
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.sliced_kernels import in_slices


def _declare_hash(name: str) -> Declaration:
    return declare_on_decoded_values(
        name, "bytea -> bytea", lambda data: hashlib.new(name, data).digest(), kernel=partial(kernels.hash_bytea, name)
    )


def _blake3(text: str) -> str:
    """Return the BLAKE3 hash of the UTF-8 text in hexadecimal."""
    import blake3

    return blake3.blake3(text.encode()).hexdigest()


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    declare_string_function(
        "md5", "text -> text", lambda text: hashlib.md5(text.encode()).hexdigest(), sql=as_view("md5({0})")
    ),
    declare_string_function(
        "sha1",
        "text -> text",
        lambda text: hashlib.sha1(text.encode()).hexdigest(),
        arrow=in_slices(partial(kernels.hash_strings, "sha1")),
    ),
    Declaration(
        name="blake3",
        signatures=signatures("text -> text"),
        row=_blake3,
        library="blake3",
        sql=as_view("encode(digest({0}, 'blake3'), 'hex')"),
        is_costly=True,
    ),
    declare_on_decoded_values(
        "_bytea_md5",
        "bytea -> text",
        lambda data: hashlib.md5(data, usedforsecurity=False).hexdigest(),
        kernel=partial(kernels.hash_bytea, "md5"),
    ),
    *map(_declare_hash, ("sha224", "sha256", "sha384", "sha512")),
)
