"""Lists the character sets in which a PostgreSQL client can exchange text, and converts text to and from them.

Text is always UTF-8 inside a node. The names and the errors follow PostgreSQL's manual, "Character Set Support". In
every client encoding, an ASCII character is its own single byte.
"""

from __future__ import annotations

import codecs
import re
from typing import Final, NamedTuple

from cratepy.errors import BadRequest, CrateError, NotUtf8, UnsupportedFeature, UntranslatableCharacter

#: Python's codec of this name gives two ASCII bytes to the yen sign and the overline. PostgreSQL keeps them ASCII.
_SHIFT_JIS_2004: Final = "shift_jis_2004"
_TO_JIS_ROMAN: Final = str.maketrans("\\~", "¥‾")
_FROM_JIS_ROMAN: Final = str.maketrans("¥‾", "\\~")


class Encoding(NamedTuple):
    """A character set other than UTF-8, with PostgreSQL's name for it and the name of Python's codec."""

    name: str
    codec: str
    #: True if every character takes one byte.
    is_single_byte: bool = False

    def encode(self, text: str, errors: str = "strict") -> bytes:
        """Encode text for the client. Raise UntranslatableCharacter, unless ``errors`` is ``replace``."""
        try:
            return (text.translate(_TO_JIS_ROMAN) if self.codec == _SHIFT_JIS_2004 else text).encode(self.codec, errors)
        except UnicodeEncodeError as error:
            character = error.object[error.start].encode(errors="surrogatepass")
            raise _untranslatable(character, source="UTF8", target=self.name) from None

    def decode(self, data: bytes, stream: codecs.IncrementalDecoder | None = None) -> str:
        """Decode the client's bytes. Raise NotUtf8 or UntranslatableCharacter if they stand for no character.

        ``stream`` is an incremental decoder of the codec. It keeps an incomplete last character for the next call.
        """
        try:
            text = data.decode(self.codec) if stream is None else stream.decode(data)
        except UnicodeDecodeError as error:
            raise self._undecodable(error) from None
        return text.translate(_FROM_JIS_ROMAN) if self.codec == _SHIFT_JIS_2004 else text

    def from_utf8(self, data: bytes) -> bytes:
        """Convert UTF-8 to this encoding. Raises UntranslatableCharacter."""
        return data if data.isascii() else self.encode(data.decode())

    def to_utf8(self, data: bytes) -> bytes:
        """Convert bytes of this encoding to UTF-8. Raises the errors of :meth:`decode`."""
        return data if data.isascii() else self.decode(data).encode()

    def _undecodable(self, error: UnicodeDecodeError) -> CrateError:
        if self.is_single_byte:
            return _untranslatable(error.object[error.start : error.end], source=self.name, target="UTF8")
        shown = _show_bytes(error.object[error.start : error.start + 2])
        return NotUtf8(f'invalid byte sequence for encoding "{self.name}": {shown}')


_ENCODINGS: Final = (
    *(
        Encoding(f"LATIN{number}", f"iso8859-{part}", is_single_byte=True)
        for number, part in enumerate((1, 2, 3, 4, 9, 10, 13, 14, 15, 16), 1)
    ),
    *(Encoding(f"ISO_8859_{part}", f"iso8859-{part}", is_single_byte=True) for part in (5, 6, 7, 8)),
    *(Encoding(f"WIN{page}", f"cp{page}", is_single_byte=True) for page in (866, 874, *range(1250, 1259))),
    Encoding("KOI8R", "koi8-r", is_single_byte=True),
    Encoding("KOI8U", "koi8-u", is_single_byte=True),
    Encoding("BIG5", "cp950"),
    Encoding("EUC_CN", "gb2312"),
    Encoding("EUC_JIS_2004", "euc_jis_2004"),
    Encoding("EUC_JP", "euc_jp"),
    Encoding("EUC_KR", "euc_kr"),
    Encoding("GB18030", "gb18030"),
    Encoding("GBK", "gbk"),
    Encoding("JOHAB", "johab"),
    Encoding("SHIFT_JIS_2004", _SHIFT_JIS_2004),
    Encoding("SJIS", "cp932"),
    Encoding("UHC", "cp949"),
)
#: Names are looked up in upper case and without punctuation.
_BY_NAME: Final = {
    re.sub(r"[\W_]", "", name.upper()): encoding
    for encoding in _ENCODINGS
    for name in (encoding.name, encoding.codec, encoding.name.replace("WIN", "WINDOWS"))
}
_ALIASES: Final = {
    "ALT": "WIN866", "WIN": "WIN1251", "KOI8": "KOI8R", "SHIFTJIS": "SJIS", "MSKANJI": "SJIS",
    **dict.fromkeys(("ABC", "TCVN", "TCVN5712", "VSCII"), "WIN1258"),
    **{f"{prefix}{page}": name for prefix in ("WIN", "WINDOWS") for page, name in
       ((932, "SJIS"), (936, "GBK"), (949, "UHC"), (950, "BIG5"))},
}  # fmt: skip
#: SQL_ASCII asks for no conversion. Python has no codec for the last two, so such a client is told to use UTF8.
_UNCONVERTED: Final = frozenset({"UTF8", "UNICODE", "SQLASCII", "EUCTW", "MULEINTERNAL"})


def is_sql_ascii(name: str) -> bool:
    return _normalize_name(name) == "SQLASCII"


def _normalize_name(name: str) -> str:
    return re.sub(r"[\W_]", "", name.upper())


def find_client_encoding(name: str) -> Encoding | None:
    """Return the encoding for a value of ``client_encoding``, or None if the client gets UTF-8.

    Raise BadRequest for an unknown name. Case and punctuation are ignored, including the quotes that asyncpg sends.
    """
    key = _normalize_name(name)
    if key in _UNCONVERTED:
        return None
    if (found := _BY_NAME.get(_ALIASES.get(key, key))) is None:
        raise BadRequest(f'invalid value for parameter "client_encoding": "{name}"')
    return found


def find_copy_encoding(name: str) -> Encoding | None:
    """Return the encoding for COPY's option ENCODING, or None for UTF-8. It also takes the names of Python's codecs.

    Raise LookupError for an unknown name, and UnsupportedFeature for an encoding in which a line end is not one byte.
    """
    key = _normalize_name(name)
    if key in ("UNICODE", "SQLASCII"):
        return None
    if (found := _BY_NAME.get(_ALIASES.get(key, key))) is not None:
        return found
    "\n".encode(name)  # This refuses the codecs that are not for text, such as base64.
    codec = codecs.lookup(name).name
    if codec.startswith(("utf-16", "utf-32", "utf-7")):
        raise UnsupportedFeature(f"COPY cannot read or write {name}: use UTF8")
    return None if codec == "utf-8" else Encoding(codec, codec)


def _untranslatable(character: bytes, *, source: str, target: str) -> UntranslatableCharacter:
    return UntranslatableCharacter(
        f'character with byte sequence {_show_bytes(character)} in encoding "{source}" '
        f'has no equivalent in encoding "{target}"'
    )


def _show_bytes(data: bytes) -> str:
    return " ".join(f"0x{byte:02x}" for byte in data)
