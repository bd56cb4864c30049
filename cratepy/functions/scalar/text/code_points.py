"""Implements the functions of Unicode's code points and normal forms, such as ``chr`` and ``normalize``."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

import pyarrow as pa

from cratepy.errors import BadRequest, SQLParseError
from cratepy.functions.kernel_utils import PartialResult, as_large_string, constant_value_of, to_mask
from cratepy.functions.scalar.text.declaring import declare_string_function
from cratepy.functions.scalar.text.string_kernels import (
    chr_kernel,
)
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.normal_forms import normalize

NORMAL_FORMS: Final = ("NFC", "NFD", "NFKC", "NFKD")
_UNICODE_ESCAPE: Final = re.compile(
    r"\\(?:(\\)|u?([0-9a-fA-F]{4})|\+([0-9a-fA-F]{6})|U([0-9a-fA-F]{8}))?",
)


def _chr(code: int) -> str:
    if not 0 < code < 0x110000 or 0xD800 <= code < 0xE000:
        raise SQLParseError(f"requested character too large for encoding: {code}")
    return chr(code)


def _check_form(form: str) -> Any:
    """Return the name of a Unicode normal form as Python spells it. Raise BadRequest for any other name."""
    if form.upper() not in NORMAL_FORMS:
        raise BadRequest(f"invalid normalization form: {form[:100]}")
    return form.upper()


def _for_ascii(compute: Callable[[pa.Array], pa.Array]) -> Callable[..., PartialResult | None]:
    """Return a kernel that computes the rows in ASCII, which are in every normal form, and leaves the others."""

    def kernel(texts: pa.Array, forms: pa.Array | None = None) -> PartialResult | None:
        if forms is not None and str(constant_value_of(forms)).upper() not in NORMAL_FORMS:
            return None
        given = as_large_string(texts)
        return PartialResult(compute(given), to_mask(pc.invert(pc.string_is_ascii(given))))

    return kernel


def _unescape_unicode(text: str) -> str:
    """Implement ``unistr``. Two escapes that are a surrogate pair of UTF-16 stand for one character."""

    def unescape(escape: re.Match[str]) -> str:
        if escape.lastindex is None:
            raise SQLParseError(r"invalid Unicode escape: write \XXXX, \+XXXXXX, \uXXXX or \UXXXXXXXX")
        code = ord("\\") if escape[1] else int(escape[escape.lastindex], 16)
        if not 0 < code < 0x110000:
            raise BadRequest(f"invalid Unicode code point: {code:04X}")
        return chr(code)

    try:
        return _UNICODE_ESCAPE.sub(unescape, text).encode("utf-16", "surrogatepass").decode("utf-16")
    except UnicodeError:
        raise SQLParseError("invalid Unicode surrogate pair") from None


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    declare_string_function(
        "ascii",
        "text -> integer",
        lambda text: ord(text[0]) if text else 0,
        sql="CAST(ascii({0}) AS INT)",
        can_raise=False,
    ),
    declare_string_function("chr", "integer -> text", _chr, arrow=chr_kernel),
    Declaration(name="unistr", signatures=signatures("text -> text"), row=_unescape_unicode),
    Declaration(
        name="normalize",
        signatures=signatures("text -> text", "text,text -> text"),
        row=lambda text, form="NFC": normalize(_check_form(form), text),
        arrow=lambda _arguments, _result: _for_ascii(lambda texts: texts),
    ),
    Declaration(
        name="is_normalized",
        signatures=signatures("text -> boolean", "text,text -> boolean"),
        row=lambda text, form="NFC": normalize(_check_form(form), text) == text,
        arrow=lambda _arguments, _result: _for_ascii(pc.string_is_ascii),
    ),
)
