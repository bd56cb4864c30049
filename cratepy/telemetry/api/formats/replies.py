"""Builds the JSON replies of Prometheus' HTTP API, as "HTTP API" in its documentation describes them."""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

import orjson

from cratepy.limits import KIB
from cratepy.types import lazy_compute as pc
from cratepy.types.string_arrays import string_offsets

if TYPE_CHECKING:
    import pyarrow as pa

#: A shorter reply is not compressed.
PROMQL_API_GZIP_BYTES_MIN: Final = KIB

TRUNCATED: Final = "results truncated due to limit"
#: An annotation with this beginning is not a warning.
INFO_PREFIX: Final = "PromQL info"
_GZIP: Final = re.compile(r"(?:^|,) *gzip *(?:,|$|; *q=(?:1|0\.0*[1-9]))", re.IGNORECASE)
#: A body is held as pieces, as a whole, and in the buffer of its connection.
_COPIES: Final = 3


class ListReply:
    """A successful reply whose data is a list, or the result of a query if ``result_type`` is given.

    With ``is_object``, the data is an object and the items are its members. It keeps the first ``limit`` items, or all
    for 0. ``reserve`` is told the memory that it needs, and may raise.
    """

    def __init__(
        self, *, limit: int, reserve: Callable[[int], None], result_type: str = "", is_object: bool = False
    ) -> None:
        self._brackets = (b"{", b"}") if is_object else (b"[", b"]")
        self._limit, self._reserve, self._result_type = limit, reserve, result_type
        self._pieces: list[bytes] = []
        self._count = 0
        self.size_bytes = 0

    @property
    def is_truncated(self) -> bool:
        """True once an item has been left out."""
        return 0 < self._limit < self._count

    def extend(self, items: Sequence[bytes]) -> None:
        """Add items, which are JSON texts."""
        if kept := self._count_items(len(items)):
            self._add_piece(b",".join(items[:kept]))

    def extend_strings(self, items: pa.Array) -> None:
        """Add items, which are JSON texts in an array of the type ``string``."""
        if kept := self._count_items(len(items)):
            texts = pc.binary_join_element_wise(items[:kept], "", ",")
            self._add_piece(texts.buffers()[2][: int(string_offsets(texts)[-1]) - 1].to_pybytes())

    def _count_items(self, count: int) -> int:
        """Count further items, and return how many of them are kept."""
        kept = min(count, max(self._limit - self._count, 0)) if self._limit else count
        self._count += count
        return kept

    def _add_piece(self, piece: bytes) -> None:
        self._reserve(_COPIES * len(piece))
        self._pieces += (b"," if self._pieces else b"", piece)
        self.size_bytes += len(piece)

    def encode(self, annotations: Iterable[str] = ()) -> bytes:
        """Return the body of the reply, and forget the items."""
        head, tail = self._brackets
        if self._result_type:
            head, tail = b'{"resultType":"%b","result":[' % self._result_type.encode(), b"]}"
        pieces, self._pieces = self._pieces, []
        return _wrap((head, *pieces, tail), [*annotations, *[TRUNCATED] * self.is_truncated])


def encode_data(data: Any, annotations: Iterable[str] = ()) -> bytes:
    """Return the body of a successful reply with a small value."""
    return _wrap((orjson.dumps(data),), list(annotations))


def encode_error(error_type: str, message: str) -> bytes:
    """Return the body of a reply that reports an error."""
    return orjson.dumps(
        {"status": "error", "errorType": error_type, "error": message.encode(errors="replace").decode()}
    )


def print_seconds(time_ms: int) -> int | float:
    """Return a time as a reply has it."""
    return time_ms / 1000 if time_ms % 1000 else time_ms // 1000


def compress(body: bytes, accept_encoding: str) -> tuple[bytes, str]:
    """Return the body in the encoding that suits it and the client, and the header lines that say so."""
    if len(body) < PROMQL_API_GZIP_BYTES_MIN or not _GZIP.search(accept_encoding):
        return body, ""
    return zlib.compress(body, 1, wbits=31), "content-encoding: gzip\r\nvary: accept-encoding\r\n"


def _wrap(data: Sequence[bytes], annotations: Sequence[str]) -> bytes:
    notes = b""
    for key, is_info in ((b"warnings", False), (b"infos", True)):
        if texts := [text for text in dict.fromkeys(annotations) if text.startswith(INFO_PREFIX) == is_info]:
            notes += b',"%b":%b' % (key, orjson.dumps(texts))
    return b"".join((b'{"status":"success","data":', *data, notes, b"}"))
