"""The contents of a file for COPY FROM: chunks of whole lines (or Parquet batches), unpacked and in UTF-8.

In: a :class:`~cratepy.execution.files.sources.SourceFile`. Out: an iterator of bounded chunks, to be read on a worker
thread::

    bytes ──gzip or zstd, if they begin so──► ──encoding──► ──skip, header (CSV)──► chunks that end where a record ends

A file that breaks off gives what is whole, and then raises.
"""

from __future__ import annotations

import contextlib
import io
import json
import re
import zlib
from collections.abc import Collection, Generator, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import chain, groupby
from types import SimpleNamespace
from typing import IO, Any, Final, cast

import pyarrow as pa

from cratepy import limits
from cratepy.errors import BadCopyFileFormat, BadRequest
from cratepy.execution.files.encodings import ENDS_TOO_EARLY, Encoding, as_utf8, encoding_of, line_ends
from cratepy.execution.files.header import HEADER_BYTES, Header, read_header
from cratepy.execution.files.options import CopyOptions
from cratepy.execution.files.parquet_rows import may_match
from cratepy.execution.files.parquet_sizes import choose_batch_rows, dictionary_columns
from cratepy.execution.files.records import behind_lines, csv_cut, last_line_end, misquoted_end
from cratepy.execution.files.sources import SourceFile
from cratepy.functions.result_sizes import reserve_for_parsing
from cratepy.records import dataclass
from cratepy.storage.operations import ColumnRange

_GZIP: Final = b"\x1f\x8b"
_ZSTD: Final = b"\x28\xb5\x2f\xfd"
_GZIP_WINDOW: Final = zlib.MAX_WBITS | 16
#: Compressed bytes that are read at once.
_PACKED_BYTES: Final = 64 * 1024
#: If the text that is in no chunk yet is as long as so many chunks, it begins with one very long record.
_LONG_LINE_CHUNKS: Final = 3
#: What other files begin with, and what to do with them.
_OTHERS: Final = (
    (b"PK\x03\x04", "a ZIP archive or an Excel workbook; unpack it, or save the sheet as CSV"),
    (b"\xd0\xcf\x11\xe0", "an old Excel workbook; save the sheet as CSV"),
    (b"PAR1", "a Parquet file; say format = 'parquet'"),
    (b"BZh", "compressed with bzip2; only gzip and Zstandard are unpacked"),
    (b"\xfd7zXZ", "compressed with xz; only gzip and Zstandard are unpacked"),
)


#: What is not between the items of a list.
_VALUE: Final = re.compile(r"[^\s,\[\]]")
#: An object that goes on in the next line, or a list in one long line.
_NO_JSON_LINES: Final = re.compile(rb"\s*(?:\[\s*)?\{[ \t]*[\r\n]|\[ *\{[^\r\n]{65536}")


@dataclass(frozen=True, slots=True)
class Chunk:
    """Whole records of a file: lines from ``first_line`` (counted from 1), or a batch of a Parquet file."""

    data: bytes | pa.RecordBatch
    first_line: int
    #: How far into the file this chunk reaches, in bytes on disk.
    bytes_done: int
    encoding: Encoding = Encoding()
    #: Of a CSV file.
    header: Header | None = None
    #: Whether any parser of CSV reads it right; see ``records``.
    is_regular: bool = True


def read_chunks(
    file: SourceFile, options: CopyOptions, wanted: Collection[str] | None = None, ranges: Sequence[ColumnRange] = ()
) -> Generator[Chunk, None, None]:
    """The chunks of a file, each read when asked for. Raises BadCopyFileFormat if the file turns out to be unreadable.

    Of a Parquet file only the ``wanted`` columns are read, and only the row groups that may have rows in the ``ranges``.
    """
    with opened(file) as raw:
        if file.format == "parquet":
            yield from _parquet_chunks(file, options, raw, wanted, ranges)
        else:
            yield from _text_chunks(file, options, raw)


def beginning(file: SourceFile, options: CopyOptions) -> bytes:
    """The first lines of a text file in UTF-8; of a Parquet file its mark."""
    with opened(file) as raw:
        if _first_bytes(raw).startswith(b"PAR1"):
            return b"PAR1"
        first = next(filter(None, _unpacked(raw, options)), b"")[:HEADER_BYTES]
        return next(filter(None, as_utf8(iter((first,)), encoding_of(first, options.encoding))), b"")


def _first_bytes(raw: IO[bytes]) -> bytes:
    return cast(io.BufferedReader, raw).peek(8)


@contextlib.contextmanager
def opened(file: SourceFile) -> Iterator[IO[bytes]]:
    """The open file; what goes wrong while it is read is raised as a CrateError."""
    try:
        with file.open() as raw:
            yield raw
    except (OSError, pa.ArrowException) as error:
        # Arrow's own errors of reading have no number of the system.
        if isinstance(error, OSError) and error.errno is not None:
            raise BadRequest(f"the file cannot be read ({error.strerror})") from error
        raise BadCopyFileFormat(str(error)) from error


def parquet_file(file: SourceFile, raw: IO[bytes], **options: Any) -> Any:
    """Arrow's reader of the file."""
    # Ten megabytes of code that only nodes need that read such files.
    from pyarrow import parquet as pq

    if raw.read(4) == b"PAR1" and (raw.seek(-4, 2) < 8 or raw.read(4) != b"PAR1"):
        raise BadCopyFileFormat(f"{ENDS_TOO_EARLY}: a Parquet file has the place of its rows at its end")
    # Days of Spark and Hive go beyond the years that nanoseconds reach.
    return pq.ParquetFile(
        file.path or raw, coerce_int96_timestamp_unit="ms", arrow_extensions_enabled=True, pre_buffer=False, **options
    )


def _parquet_chunks(
    file: SourceFile,
    options: CopyOptions,
    raw: IO[bytes],
    wanted: Collection[str] | None,
    ranges: Sequence[ColumnRange],
) -> Iterator[Chunk]:
    with parquet_file(file, raw) as parquet:
        done, total, schema = 0, max(1, parquet.metadata.num_rows), parquet.schema_arrow
        columns = None if wanted is None else [name for name in schema.names if name in wanted]
        coded = None
        # Reading the dictionaries of a large file twice would cost much, above all from another machine.
        if file.size_bytes <= limits.HTTP_BODY_BYTES_MAX and (file.path or file.is_upload):
            raw.seek(0)
            coded = parquet_file(
                file, raw, metadata=parquet.metadata, read_dictionary=dictionary_columns(parquet.metadata)
            )
        groups = map(parquet.metadata.row_group, range(parquet.num_row_groups))
        for is_read, run in groupby(enumerate(groups), lambda pair: may_match(pair[1], schema, ranges)):
            rows = {number: group.num_rows for number, group in run}
            if not is_read:
                done += sum(rows.values())
                continue
            count = choose_batch_rows(parquet, list(rows), columns, rows_max=options.bulk_rows, dictionaries=coded)
            for batch in parquet.iter_batches(count, list(rows), columns):
                first, done = done, done + batch.num_rows
                yield Chunk(batch, first + 1, file.size_bytes * done // total)


# --- text ------------------------------------------------------------------------------------------------------------


def _text_chunks(file: SourceFile, options: CopyOptions, raw: IO[bytes]) -> Iterator[Chunk]:
    packed = _unpacked(raw, options)
    first = next(packed, b"")
    encoding = encoding_of(first, options.encoding)
    text = _Text(
        raw=raw,
        encoding=encoding,
        delimiter=file.delimiter,
        has_header=options.has_header,
        skip_lines=options.skip_lines if file.format == "csv" else 0,
    )
    cut = text.csv_chunks if file.format == "csv" else text.line_chunks
    try:
        for piece in _gathered(as_utf8(chain((first,), packed), encoding)):
            text.rest += piece
            if len(text.rest) > min(_LONG_LINE_CHUNKS * limits.COPY_CHUNK_BYTES, limits.COPY_LINE_BYTES_MAX):
                text.check_long_line()
            yield from cut()
    except _BreaksOff as error:
        text.is_cut = True
        yield from cut()
        raise BadCopyFileFormat(f"{error.message}, in line {text.line + line_ends(text.rest)}") from error
    if text.rest[-1:] not in (b"\n", b""):
        text.rest += b"\n"
    text.is_all = True
    yield from cut()
    if text.header is not None and text.header.names and not text.has_given:
        yield Chunk(b"", text.line, raw.tell(), encoding, text.header)  # A file without rows has columns, too.


@dataclass(slots=True, kw_only=True)
class _Text:
    """Text that was read and is in no chunk yet."""

    raw: IO[bytes]
    encoding: Encoding
    delimiter: str | None
    has_header: bool
    skip_lines: int
    rest: bytes = b""
    #: Whether the file has no more.
    is_all: bool = False
    #: Whether it should have more, which cannot be read.
    is_cut: bool = False
    #: The line with which ``rest`` begins, from 1.
    line: int = 1
    header: Header | None = None
    #: JSON whose lines are not its objects.
    is_one_document: bool = False
    has_given: bool = False

    def check_long_line(self) -> None:
        """Raise BadCopyFileFormat if the first line never ends, and CircuitBreaking if the node cannot parse it."""
        is_too_long = len(self.rest) > limits.COPY_LINE_BYTES_MAX and not self.is_one_document
        if is_too_long and not last_line_end(self.rest):
            raise BadCopyFileFormat(f"a line is longer than {limits.COPY_LINE_BYTES_MAX} bytes")
        delimiter = self.header.delimiter if self.header is not None else self.delimiter or ","
        reserve_for_parsing(f"line {self.line} of the file", self.rest, f'{delimiter},[{{"'.encode())

    def line_chunks(self) -> Iterator[Chunk]:
        """Chunks that end at a line end."""
        self.is_one_document = self.is_one_document or (self.line == 1 and bool(_NO_JSON_LINES.match(self.rest)))
        if self.is_one_document:
            yield from self._document_chunks()
            return
        end = last_line_end(self.rest)
        if end:
            yield self._take(end)

    def _document_chunks(self) -> Iterator[Chunk]:
        """Objects that go over several lines, each put into the line in which it begins."""
        text, place, decoder = self.rest.decode("latin-1"), 0, json.JSONDecoder()
        lines: dict[int, list[str]] = {}
        line, failure = 0, None
        while found := _VALUE.search(text, place):
            try:
                end = decoder.raw_decode(text, found.start())[1]
            except (ValueError, RecursionError) as error:
                failure = f"{getattr(error, 'msg', error)}, in line {self.line + line_ends(text[: getattr(error, 'pos', place)])}"
                break
            value = text[found.start() : end]
            line += line_ends(text[place : found.start()])
            lines.setdefault(line, []).append(value.replace("\r", "").replace("\n", ""))
            line, place = line + line_ends(value), end
        if lines:
            data = "".join(f"[{','.join(lines[n])}]\n" if n in lines else "\n" for n in range(line + 1))
            yield replace(self._take(place), data=data.encode("latin-1"))
        if failure and self.is_all:
            raise BadCopyFileFormat(f"JSON parser error: {failure}")
        if len(self.rest) > limits.COPY_LINE_BYTES_MAX:
            raise BadCopyFileFormat(f"no object ends within {limits.COPY_LINE_BYTES_MAX} bytes ({failure})")

    def csv_chunks(self) -> Iterator[Chunk]:
        """Chunks that end where a record ends; the first lines are the header."""
        if not self._is_begun():
            return
        assert self.header is not None
        delimiter = self.header.delimiter
        size = len(self.rest)
        while self.rest:
            end, is_regular = csv_cut(self.rest[:size], delimiter)
            if end:
                yield self._take(end, is_regular=is_regular)
            elif size < len(self.rest):
                size *= 2
                continue
            elif self.is_all or size > limits.COPY_LINE_BYTES_MAX:
                # A quote that never closes has taken everything behind it: its line goes alone, the others follow.
                yield self._take(misquoted_end(self.rest, delimiter), is_regular=False)
            else:
                return
            size = limits.COPY_CHUNK_BYTES

    def _is_begun(self) -> bool:
        """Whether the lines above the rows are read."""
        if self.skip_lines:
            self.skip_lines -= self._pass(self.skip_lines)
            if self.skip_lines:
                return False
        if self.header is None and self._has_header():
            self.header, lines = read_header(
                self.rest, self.line, self.delimiter, self.encoding, has_header=self.has_header
            )
            self._pass(lines)
        return self.header is not None

    def _has_header(self) -> bool:
        """Whether enough was read to look for the header."""
        size = len(self.rest)
        if self.is_all or size > limits.COPY_LINE_BYTES_MAX:
            return size > 0
        return (self.is_cut or size >= HEADER_BYTES) and last_line_end(self.rest) > 0

    def _pass(self, lines: int) -> int:
        """Go on behind so many lines; how many there were."""
        end = behind_lines(self.rest, lines)
        passed = line_ends(self.rest[:end])
        self.rest = self.rest[end:]
        self.line += passed
        return passed

    def _take(self, end: int, *, is_regular: bool = True) -> Chunk:
        data, self.rest = self.rest[:end], self.rest[end:]
        chunk = Chunk(data, self.line, self.raw.tell(), self.encoding, self.header, is_regular)
        self.line += line_ends(data)
        self.has_given = True
        return chunk


def _unpacked(raw: IO[bytes], options: CopyOptions) -> Iterator[bytes]:
    """The bytes of the file, as they are or out of gzip, whatever its name says."""
    start = _first_bytes(raw)
    if start.startswith(_GZIP):
        yield from _inflated(raw)
        return
    if options.is_gzip:
        raise BadCopyFileFormat("the file is not compressed with gzip")
    if start.startswith(_ZSTD):
        yield from _out_of_zstd(raw)
        return
    for mark, what in _OTHERS:
        if start.startswith(mark):
            raise BadCopyFileFormat(f"the file is {what}")
    while piece := raw.read(limits.COPY_CHUNK_BYTES):
        yield piece


def _out_of_zstd(raw: IO[bytes]) -> Iterator[bytes]:
    # Arrow closes what it reads from, but the file is still asked how far it is read.
    borrowed = SimpleNamespace(read=raw.read, closed=False, close=lambda: None)
    try:
        with pa.CompressedInputStream(pa.PythonFile(borrowed, mode="r"), "zstd") as stream:
            while piece := stream.read(limits.COPY_CHUNK_BYTES):
                yield piece
    except OSError as error:
        raise BadCopyFileFormat(f"the file is damaged or cut off ({error})") from error


def _inflated(raw: IO[bytes]) -> Iterator[bytes]:
    """The members of a gzip file, one after the other (RFC 1952, 2.2); zeros may fill it up."""
    inflater = zlib.decompressobj(wbits=_GZIP_WINDOW)
    while packed := inflater.unused_data.lstrip(b"\0") or raw.read(_PACKED_BYTES):
        if inflater.eof:
            packed = packed.lstrip(b"\0")
            if not packed:
                continue
            inflater = zlib.decompressobj(wbits=_GZIP_WINDOW)
        try:
            # A few kilobytes can inflate to a thousand times as much, so the output is taken in pieces.
            while piece := inflater.decompress(packed, limits.COPY_CHUNK_BYTES):
                yield piece
                if inflater.eof:
                    break
                packed = inflater.unconsumed_tail
        except zlib.error as error:
            raise BadCopyFileFormat(f"the file is damaged ({error})") from error
    if not inflater.eof:
        raise BadCopyFileFormat(ENDS_TOO_EARLY)


class _BreaksOff(BadCopyFileFormat):
    """The rest of a file cannot be read."""


def _gathered(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """The same in pieces of at least ``COPY_CHUNK_BYTES``, and none between a CR and its LF.

    If the pieces break off with an error, what was there before comes first, and then _BreaksOff.
    """
    held: list[bytes] = []
    failure: BadCopyFileFormat | None = None
    try:
        for piece in pieces:
            held.append(piece)
            if sum(map(len, held)) >= limits.COPY_CHUNK_BYTES:
                data = b"".join(held) if len(held) > 1 else piece
                held = [b"\r"] if data.endswith(b"\r") else []
                yield data[:-1] if held else data
    except BadCopyFileFormat as error:
        failure = error
    if data := b"".join(held):
        yield data
    if failure is not None:
        raise _BreaksOff(failure.message) from failure
