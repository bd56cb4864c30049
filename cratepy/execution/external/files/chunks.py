"""Reads a file as bounded chunks of whole records (or Parquet batches), decompressed and converted to UTF-8.

The iterator blocks, so consume it on a worker thread. Text files pass through these stages:

  bytes ──► gzip or zstd (by magic number) ──► encoding ──► skip, header (CSV) ──► chunks of whole records

A truncated file yields its complete records and then raises an error.
"""

from __future__ import annotations

import contextlib
import io
import re
import zlib
from collections.abc import Collection, Generator, Iterable, Iterator, Sequence
from dataclasses import field, replace
from itertools import chain, groupby
from types import SimpleNamespace
from typing import IO, Any, Final, cast

import pyarrow as pa

from cratepy import limits
from cratepy.errors import BadCopyFileFormat, BadRequest
from cratepy.execution.external.files.encodings import (
    ENDS_TOO_EARLY,
    Encoding,
    count_line_ends,
    detect_encoding,
    transcode_to_utf8,
)
from cratepy.execution.external.files.formats.csv_dialect import CsvDialect, detect_dialect
from cratepy.execution.external.files.formats.csv_header import HEADER_BYTES, Header, number_repeated_names, read_header
from cratepy.execution.external.files.formats.csv_records import (
    find_chunk_end,
    last_line_end,
    misquoted_end,
    offset_after_lines,
)
from cratepy.execution.external.files.formats.csv_rewriting import CsvRewriter
from cratepy.execution.external.files.formats.json_splitting import JsonSplitter
from cratepy.execution.external.files.formats.line_records import (
    LineFormat,
    detect_line_format,
    find_last_record,
    find_records_end,
)
from cratepy.execution.external.files.formats.parquet_rows import may_match
from cratepy.execution.external.files.formats.parquet_sizes import choose_batch_rows, dictionary_columns
from cratepy.execution.external.files.formats.parsed_block import Chunk
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.external.files.sources import SourceFile
from cratepy.storage.operations import ColumnRange
from cratepy.support.records import dataclass
from cratepy.types.memory_checks import reserve_for_parsing
from cratepy.types.temporal import MICROS

_GZIP: Final = b"\x1f\x8b"
_ZSTD: Final = b"\x28\xb5\x2f\xfd"
_GZIP_WINDOW: Final = zlib.MAX_WBITS | 16
#: The number of compressed bytes per read.
_COMPRESSED_READ_BYTES: Final = 64 * 1024
#: If the buffered text is as long as this many chunks, it must begin with one very long record.
_LONG_LINE_CHUNKS: Final = 3
#: The magic numbers of unsupported formats, each with advice for the error message.
_UNSUPPORTED_FORMATS: Final = (
    (b"PK\x03\x04", "a ZIP archive or an Excel workbook; unpack it, or save the sheet as CSV"),
    (b"\xd0\xcf\x11\xe0", "an old Excel workbook; save the sheet as CSV"),
    (b"PAR1", "a Parquet file; say format = 'parquet'"),
    (b"BZh", "compressed with bzip2; only gzip and Zstandard are unpacked"),
    (b"\xfd7zXZ", "compressed with xz; only gzip and Zstandard are unpacked"),
)


def read_chunks(
    file: SourceFile,
    options: CopyOptions,
    wanted: Collection[str] | None = None,
    ranges: Sequence[ColumnRange] = (),
    *,
    row_groups: range | None = None,
) -> Generator[Chunk]:
    """Yield the chunks of a file, reading each on demand. Raises BadCopyFileFormat if the file is unreadable.

    From a Parquet file, only the ``wanted`` columns and those ``row_groups`` that may match ``ranges`` are read.
    """
    with open_source_file(file) as raw:
        if file.format == "parquet":
            yield from _parquet_chunks(file, options, raw, wanted, ranges, row_groups)
        else:
            yield from _text_chunks(file, options, raw)


def read_beginning(file: SourceFile, options: CopyOptions) -> bytes:
    """Return the first bytes of a text file, decompressed and in UTF-8, or ``b"PAR1"`` for a Parquet file."""
    with open_source_file(file) as raw:
        if _first_bytes(raw).startswith(b"PAR1"):
            return b"PAR1"
        first = next(filter(None, _decompress(raw, options)), b"")[:HEADER_BYTES]
        return next(filter(None, transcode_to_utf8(iter((first,)), detect_encoding(first, options.encoding))), b"")


def _first_bytes(raw: IO[bytes]) -> bytes:
    """Return at least the first few bytes of the file, if it has any, without consuming them."""
    return cast(io.BufferedReader, raw).peek(8)


@contextlib.contextmanager
def open_source_file(file: SourceFile) -> Iterator[IO[bytes]]:
    """Open a file for the duration of the block, converting I/O and Arrow errors to CrateError."""
    try:
        with file.open() as raw:
            yield raw
    except (OSError, pa.ArrowException) as error:
        # Arrow's own read errors have no errno.
        if isinstance(error, OSError) and error.errno is not None:
            raise BadRequest(f"the file cannot be read ({error.strerror})") from error
        raise BadCopyFileFormat(str(error)) from error


def open_parquet(file: SourceFile, raw: IO[bytes], **options: Any) -> Any:
    """Open a Parquet file with Arrow's reader. Raises BadCopyFileFormat if its footer is missing."""
    # Imported lazily: it is ten megabytes of code that only nodes reading Parquet need.
    from pyarrow import parquet as pq

    if raw.read(4) == b"PAR1" and (raw.seek(-4, 2) < 8 or raw.read(4) != b"PAR1"):
        raise BadCopyFileFormat(f"{ENDS_TOO_EARLY}: its Parquet footer is missing")
    # The INT96 timestamps of Spark and Hive exceed the range of nanosecond timestamps.
    return pq.ParquetFile(
        file.path or raw,
        coerce_int96_timestamp_unit=MICROS.arrow.unit,
        arrow_extensions_enabled=True,
        pre_buffer=False,
        **options,
    )


def _parquet_chunks(
    file: SourceFile,
    options: CopyOptions,
    raw: IO[bytes],
    wanted: Collection[str] | None,
    ranges: Sequence[ColumnRange],
    row_groups: range | None,
) -> Iterator[Chunk]:
    """Yield the batches of a Parquet file as chunks, skipping row groups that cannot match ``ranges``.

    Only the ``wanted`` columns are read, or all if it is None. If the file repeats a column name, the names are
    numbered, and ``wanted`` and ``ranges`` are ignored.
    """
    with open_parquet(file, raw) as parquet:
        done, total, schema = 0, max(1, parquet.metadata.num_rows), parquet.schema_arrow
        names = list(number_repeated_names(schema.names))
        has_repeated_names = names != schema.names
        columns = None if wanted is None or has_repeated_names else [name for name in names if name in wanted]
        ranges = () if has_repeated_names else ranges
        coded = None
        # Reading the dictionaries of a large file twice would be expensive, especially over the network.
        if file.size_bytes <= limits.HTTP_BODY_BYTES_MAX and (file.path or file.is_upload):
            raw.seek(0)
            coded = open_parquet(
                file, raw, metadata=parquet.metadata, read_dictionary=dictionary_columns(parquet.metadata)
            )
        groups = map(parquet.metadata.row_group, range(parquet.num_row_groups))
        numbers = range(parquet.num_row_groups) if row_groups is None else row_groups
        for is_read, run in groupby(
            enumerate(groups), lambda pair: pair[0] in numbers and may_match(pair[1], schema, ranges)
        ):
            rows = {number: group.num_rows for number, group in run}
            if not is_read:
                done += sum(rows.values())
                continue
            count = choose_batch_rows(parquet, list(rows), columns, rows_max=options.bulk_rows, dictionaries=coded)
            # Each of Arrow's own threads would keep about 20 MiB of freed memory, which only that thread can release.
            for batch in parquet.iter_batches(count, list(rows), columns, use_threads=False):
                first, done = done, done + batch.num_rows
                named = batch.rename_columns(names) if has_repeated_names else batch
                yield Chunk(named, first + 1, file.size_bytes * done // total)


# --- text ------------------------------------------------------------------------------------------------------------


def _text_chunks(file: SourceFile, options: CopyOptions, raw: IO[bytes]) -> Iterator[Chunk]:
    """Yield a text file as chunks of whole records, decompressed and converted to UTF-8."""
    packed = _decompress(raw, options)
    first = next(packed, b"")
    encoding = detect_encoding(first, options.encoding)
    text = _TextChunker(
        raw=raw,
        encoding=encoding,
        delimiter=file.delimiter,
        options=options,
        skip_lines=options.skip_lines if file.format != "json" else 0,
    )
    cut = {"csv": text.csv_chunks, "lines": text.line_chunks}.get(file.format, text.json_chunks)
    try:
        for piece in _coalesce_pieces(transcode_to_utf8(chain((first,), packed), encoding)):
            text.append(piece)
            if len(text.rest) > min(_LONG_LINE_CHUNKS * limits.COPY_CHUNK_BYTES, limits.COPY_LINE_BYTES_MAX):
                text.check_long_line()
            yield from cut()
    except _TruncatedFile as error:
        text.is_truncated = True
        yield from cut()
        raise BadCopyFileFormat(f"{error.message}, in line {text.line + count_line_ends(text.rest)}") from error
    text.finish()
    yield from cut()
    if text.header is not None and text.header.names and not text.has_yielded:
        yield Chunk(b"", text.line, raw.tell(), encoding, text.header)  # An empty file still has columns.


@dataclass(slots=True, kw_only=True)
class _TextChunker:
    """Buffers the decoded text of a file and cuts it into chunks of whole records."""

    raw: IO[bytes]
    encoding: Encoding
    delimiter: str | None
    options: CopyOptions
    skip_lines: int
    rest: bytes = b""
    #: True once the end of the file has been reached.
    is_eof: bool = False
    #: True if the file is truncated or damaged, so that the rest cannot be read.
    is_truncated: bool = False
    #: The line number of the start of ``rest``, counted from 1.
    line: int = 1
    header: Header | None = None
    dialect: CsvDialect | None = None
    rewriter: CsvRewriter | None = None
    line_format: LineFormat | None = None
    record_before: str = ""
    splitter: JsonSplitter = field(default_factory=JsonSplitter)
    #: The size of ``rest`` when it last held no complete JSON row.
    incomplete_bytes: int = 0
    #: True if the last byte read was a line feed.
    ends_line: bool = True
    has_yielded: bool = False

    def append(self, piece: bytes) -> None:
        """Add bytes to the pending text, passing them through the CSV rewriter if there is one."""
        self.ends_line = piece.endswith(b"\n") if piece else self.ends_line
        self.rest += piece if self.rewriter is None else self.rewriter.rewrite(piece, is_last=self.is_eof)

    def finish(self) -> None:
        """Mark the end of the file, and terminate its last line if necessary."""
        self.is_eof = True
        self.append(b"" if self.ends_line else b"\n")

    def check_long_line(self) -> None:
        """Raise BadCopyFileFormat if the first buffered line is too long, or CircuitBreaking if there is no memory to
        parse it.
        """
        is_too_long = len(self.rest) > limits.COPY_LINE_BYTES_MAX and not self.splitter.is_in_array
        if is_too_long and not last_line_end(self.rest):
            raise BadCopyFileFormat(f"a line is longer than {limits.COPY_LINE_BYTES_MAX} bytes")
        delimiter = self.header.delimiter if self.header is not None else self.delimiter or ","
        separators = "\n" if self.options.format == "lines" else f'{delimiter},[{{"'
        reserve_for_parsing(f"line {self.line} of the file", self.rest, separators.encode())

    def line_chunks(self) -> Iterator[Chunk]:
        """Consume the complete records of a file of plain lines, and yield them as a chunk whose lines end in LF."""
        is_final = self.is_eof or self.is_truncated
        if self.line_format is None:
            if len(self.rest) < HEADER_BYTES and not is_final:
                return
            self.line_format = detect_line_format(self.rest[:HEADER_BYTES], self.options)
        if self.line_format.ends_in_returns:
            self.ends_line |= self.rest.endswith(b"\r")
            self.rest = self.rest.replace(b"\r\n", b"\n").replace(b"\r", b"\n")
        if self.skip_lines:
            *skipped, self.rest = self.rest.split(b"\n", min(self.skip_lines, len(self.rest)))
            self.skip_lines, self.line = self.skip_lines - len(skipped), self.line + len(skipped)
        if end := find_records_end(self.rest, self.line_format, is_last=is_final):
            data, self.rest = self.rest[:end], self.rest[end:]
            yield Chunk(
                data,
                self.line,
                self.raw.tell(),
                self.encoding,
                line_format=self.line_format,
                record_before=self.record_before,
            )
            if self.options.reads_log_records and not is_final:
                self.record_before = find_last_record(data) or self.record_before
            self.line += data.count(b"\n")
        if len(self.rest) > limits.COPY_LINE_BYTES_MAX and b"\n" not in self.rest:
            raise BadCopyFileFormat(f"line {self.line} is longer than {limits.COPY_LINE_BYTES_MAX} bytes")

    def json_chunks(self) -> Iterator[Chunk]:
        """Consume the complete JSON rows in the buffer and yield them as chunks of JSON Lines.

        This may wait for more text and yield nothing. Raise the splitter's error for malformed text after the rows
        before it, and BadCopyFileFormat if one row exceeds ``COPY_LINE_BYTES_MAX``.
        """
        is_final = self.is_eof or self.is_truncated
        # A long row is scanned again only when its text has doubled, which keeps the total time linear.
        if not is_final and len(self.rest) < min(2 * self.incomplete_bytes, limits.COPY_LINE_BYTES_MAX):
            return
        is_unclosed = self.rest.startswith(b"{") and b"}" not in self.rest
        if is_unclosed and not is_final and len(self.rest) <= limits.COPY_LINE_BYTES_MAX:
            return  # No row can be complete, and decoding the unfinished one would take many times its size.
        self.incomplete_bytes = 0
        if end := self.splitter.find_json_lines_end(self.rest, is_last=self.is_eof):
            yield self._take_chunk(end)
            if not is_final:
                return
        rows = self.splitter.split(self.rest, self.line, is_last=self.is_eof)
        chunk = self._take_chunk(rows.end)
        if rows.texts:
            yield replace(chunk, data=rows.join(), row_lines=rows.lines, faults=rows.faults)
        if rows.failure is not None:
            raise rows.failure
        self.incomplete_bytes = len(self.rest)
        if len(self.rest) > limits.COPY_LINE_BYTES_MAX:
            raise BadCopyFileFormat(
                f"no object ends within {limits.COPY_LINE_BYTES_MAX} bytes of line {self.line}, the limit for one "
                "row; write the rows as an array or as one object on each line"
            )

    def csv_chunks(self) -> Iterator[Chunk]:
        """Yield chunks of the complete CSV records in the buffer, once the header has been read."""
        if not self._read_preamble():
            return
        assert self.header is not None
        delimiter = self.header.delimiter
        size = len(self.rest)
        while self.rest:
            end, is_regular = find_chunk_end(self.rest[:size], delimiter)
            if end:
                yield self._take_chunk(end, is_regular=is_regular)
            elif size < len(self.rest):
                size *= 2
                continue
            elif self.is_eof or size > limits.COPY_LINE_BYTES_MAX:
                # An unclosed quote has swallowed the rest. Yield its line alone, and continue with the next.
                yield self._take_chunk(misquoted_end(self.rest, delimiter), is_regular=False)
            else:
                return
            size = limits.COPY_CHUNK_BYTES

    def _read_preamble(self) -> bool:
        """Consume the skipped lines, detect the dialect and read the header, as far as the buffer allows.

        Return True once the header is known, and False if more text is needed.
        """
        if self.skip_lines:
            self.skip_lines -= self._skip_lines(self.skip_lines)
            if self.skip_lines:
                return False
        if self.dialect is None:
            # With this option an empty line is a row, if the file has a single column.
            if self.options.has_header or not self.options.unquoted_empty_as_null:
                self._skip_leading_lines()
            if not self._can_read_header():
                return False
            self.dialect = self._detect_dialect()
            self._skip_lines(self.dialect.lines_above)
            self.rewriter = self.dialect.make_rewriter()
            if self.rewriter is not None:
                self.rest = self.rewriter.rewrite(self.rest, is_last=self.is_eof)
        while self.header is None and self._can_read_header():
            header, lines = read_header(
                self.rest, self.line, self.dialect.delimiter, self.encoding, has_header=self.options.has_header
            )
            if header is not None and self.options.has_header and self.options.unquoted_empty_as_null:
                lines = header.line - self.line + 1 + sum(map(count_line_ends, header.names))
            self.header = header and replace(header, notices=self.dialect.notices + header.notices)
            if not self._skip_lines(lines):
                break
        return self.header is not None

    def _skip_leading_lines(self) -> None:
        """Skip leading empty lines and declared comments, which may be longer than the sample used to detect the
        dialect.
        """
        comment = b"(?:%s[^\r\n]*+)?" % re.escape(self.options.comment.encode()) if self.options.comment else b""
        leading = re.match(b"(?>%s[\r\n])*+" % comment, self.rest)
        assert leading is not None, "the pattern also matches the empty string"
        self._skip_lines(count_line_ends(leading.group()))

    def _detect_dialect(self) -> CsvDialect:
        """Detect the CSV dialect from the first lines of the pending text."""
        sample = self.rest[: last_line_end(self.rest, HEADER_BYTES) or HEADER_BYTES]
        return detect_dialect(
            sample.decode("latin-1"),
            self.line,
            self.options,
            usual_delimiter=self.delimiter,
            is_whole_file=len(self.rest) < HEADER_BYTES,
        )

    def _can_read_header(self) -> bool:
        """Return True if enough text is buffered to look for the header."""
        size = len(self.rest)
        if self.is_eof or size > limits.COPY_LINE_BYTES_MAX:
            return size > 0
        return (self.is_truncated or size >= HEADER_BYTES) and last_line_end(self.rest) > 0

    def _skip_lines(self, lines: int) -> int:
        """Discard up to ``lines`` lines from the buffer, and return the number discarded."""
        end = offset_after_lines(self.rest, lines)
        passed = count_line_ends(self.rest[:end])
        self.rest = self.rest[end:]
        self.line += passed
        return passed

    def _take_chunk(self, end: int, *, is_regular: bool = True) -> Chunk:
        """Remove the first ``end`` bytes from the buffer and return them as a chunk."""
        data, self.rest = self.rest[:end], self.rest[end:]
        chunk = Chunk(data, self.line, self.raw.tell(), self.encoding, self.header, is_regular)
        self.line += count_line_ends(data)
        self.has_yielded = True
        return chunk


def _decompress(raw: IO[bytes], options: CopyOptions) -> Iterator[bytes]:
    """Yield the bytes of a file, decompressing gzip and zstd.

    The format is detected from the content, not the file name. Raise BadCopyFileFormat if the file is damaged, is in a
    known unsupported format, or is not gzip although the options say so.
    """
    start = _first_bytes(raw)
    if start.startswith(_GZIP):
        yield from _decompress_gzip(raw)
        return
    if options.is_gzip:
        raise BadCopyFileFormat("the file is not compressed with gzip")
    if start.startswith(_ZSTD):
        yield from _decompress_zstd(raw)
        return
    for mark, what in _UNSUPPORTED_FORMATS:
        if start.startswith(mark):
            raise BadCopyFileFormat(f"the file is {what}")
    while piece := raw.read(limits.COPY_CHUNK_BYTES):
        yield piece


def _decompress_zstd(raw: IO[bytes]) -> Iterator[bytes]:
    # Arrow closes its input, but the file's position is still needed afterwards.
    borrowed = SimpleNamespace(read=raw.read, closed=False, close=lambda: None)
    try:
        with pa.CompressedInputStream(pa.PythonFile(borrowed, mode="r"), "zstd") as stream:
            while piece := stream.read(limits.COPY_CHUNK_BYTES):
                yield piece
    except OSError as error:
        raise BadCopyFileFormat(f"the file is damaged or cut off ({error})") from error


def _decompress_gzip(raw: IO[bytes]) -> Iterator[bytes]:
    """Yield the decompressed bytes of all members of a gzip file (RFC 1952, 2.2), ignoring zero padding."""
    inflater = zlib.decompressobj(wbits=_GZIP_WINDOW)
    while packed := inflater.unused_data.lstrip(b"\0") or raw.read(_COMPRESSED_READ_BYTES):
        if inflater.eof:
            packed = packed.lstrip(b"\0")
            if not packed:
                continue
            inflater = zlib.decompressobj(wbits=_GZIP_WINDOW)
        try:
            # A few kilobytes can inflate a thousandfold, so the output is taken in bounded pieces.
            while piece := inflater.decompress(packed, limits.COPY_CHUNK_BYTES):
                yield piece
                if inflater.eof:
                    break
                packed = inflater.unconsumed_tail
        except zlib.error as error:
            raise BadCopyFileFormat(f"the file is damaged ({error})") from error
    if not inflater.eof:
        raise BadCopyFileFormat(ENDS_TOO_EARLY)


class _TruncatedFile(BadCopyFileFormat):
    """The rest of a file cannot be read, although the data before this point is valid."""


def _coalesce_pieces(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Regroup byte strings into pieces of about ``COPY_CHUNK_BYTES`` or more, never splitting a CR from its LF.

    The last piece may be shorter. If the input raises BadCopyFileFormat, the data read so far is yielded first and
    `_TruncatedFile` is then raised.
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
        raise _TruncatedFile(failure.message) from failure
