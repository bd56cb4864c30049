"""Builds the text index of one segment as a single tantivy segment, then verifies it and copies it into the ``text.*``
files.

One writer thread and one commit ensure that document numbers equal row numbers. A tantivy writer is used for one build
only, because after a failure its later commits succeed without writing rows.

A merge that keeps all rows in their order joins the indexes of its sources (:mod:`cratepy.storage.text.joining`).
tantivy keeps an index in memory until its commit, so one that is too large for that is built in pieces and joined too.

Fields have the same numbers in all segments of a shard, so that one searcher can read them all. The fields of existing
segments come first, followed by new ones in oid order.
"""

from __future__ import annotations

import json
import logging
import mmap
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any, Final

import msgspec
import tantivy

from cratepy.functions.analysis.index_values import Value
from cratepy.limits import MIB
from cratepy.model.catalog.schema import TableDefinition
from cratepy.resources.memory import LEDGER, Use
from cratepy.runtime.loop_priority import give_way
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.manifest import FileEntry
from cratepy.storage.segment.block_pieces import BlockPiece, split_block
from cratepy.storage.segment.segment import LiveSegment, Segment, segment_name
from cratepy.storage.segment.segment_writing import write_file
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.text.failures import TextIndexFailed, translating_errors
from cratepy.storage.text.fields import TextField, field_values, make_encoder, text_fields
from cratepy.storage.text.formats import (
    EXTENSIONS,
    META,
    PREFIX,
    TIE_FIELD,
    FieldMeta,
    TextMeta,
    encode_meta,
    encode_unused_store,
    has_valid_footer,
)
from cratepy.storage.text.joining import IndexPiece, join_indexes
from cratepy.storage.text.scratch import build_directory
from cratepy.storage.text.view import has_text_index, read_text_meta

logger = logging.getLogger(__name__)

#: Bytes copied at once from a built text index to its segment.
TEXT_COPY_BYTES: Final = 4 * MIB
#: Builds over less text never wait. They belong to a refresh and need about as much memory as its buffered rows.
TEXT_BUILD_SMALL_BYTES: Final = 8 * 1024 * 1024
#: The memory that tantivy needs for a byte of text. It is 1 for prose, 4 for short texts and 9 if every word is new.
_MEMORY_PER_BYTE: Final = 4
#: tantivy requires less than 4,293,967,295. This is a limit, not a reservation.
_HEAP_BYTES: Final = 4_000_000_000


def build_text_index(
    files: FileSystem,
    directory: Path,
    segment: Segment,
    definition: TableDefinition,
    *,
    known: Sequence[FieldMeta],
    sources: Sequence[LiveSegment],
    check: Callable[[], None],
) -> tuple[FileEntry, ...]:
    """Build a segment's text index, write its files into the segment's directory, and return their entries.

    The result is empty if the table has no text index. ``known`` are the fields of the shard's other segments.
    ``sources`` are segments whose rows are exactly those of this one, or none. ``check`` is called between blocks and
    may raise to abort. Raises TextIndexFailed, SegmentDamaged and OSError.
    """
    fields = text_fields(definition)
    if not fields:
        return ()
    by_source = {field.source: field for field in fields}
    ordered = [by_source.get(old.source, TextField(old.source, (), old.analyzer)) for old in known]
    seen = {old.source for old in known}
    ordered.extend(field for field in fields if field.source not in seen)
    size = _text_bytes(segment, ordered)
    target = directory / segment_name(segment.number)
    with hold_build_memory(size, check):
        if (meta := _find_common_meta(sources, segment, ordered)) is not None:
            try:
                with build_directory(files, directory, bytes_expected=size) as scratch:
                    with translating_errors("the indexes cannot be joined"):
                        join_indexes(scratch, [live.segment for live in sources], meta, number=segment.number)
                    return _store(files, scratch, target, meta)
            except TextIndexFailed as error:
                logger.warning("the texts of %s are indexed again: %s", target, error)
        with build_directory(files, directory, bytes_expected=size) as scratch:
            with translating_errors(f"the text index of {target} cannot be built"):
                meta = _build_in_pieces(scratch, segment, ordered, check)
            return _store(files, scratch, target, meta)


def hold_build_memory(text_bytes: int, check: Callable[[], None]) -> AbstractContextManager[None]:
    """Hold the memory for indexing so much text during the ``with`` block, after waiting for it."""
    if text_bytes <= TEXT_BUILD_SMALL_BYTES:
        return nullcontext()
    return LEDGER.accounts[Use.TEXT_INDEXES].hold(text_bytes * _MEMORY_PER_BYTE, check)


def _find_common_meta(sources: Sequence[LiveSegment], segment: Segment, fields: Sequence[TextField]) -> TextMeta | None:
    """Return the metadata of the segment's index if those of the sources have all its texts, and no others."""
    if not sources or not all(map(has_text_index, sources)):
        return None
    for field in fields:
        # A merge fills in a column that was added, and leaves out one that was dropped.
        for name in [column.source for column in field.columns] or [field.source]:
            if any((name in live.segment.schema.names) != (name in segment.schema.names) for live in sources):
                return None
    wanted = tuple(FieldMeta(field.source, field.analyzer) for field in fields)
    metas = [read_text_meta(live.segment) for live in sources]
    if any(meta.fields != wanted or meta.schema != metas[0].schema for meta in metas):
        return None
    return msgspec.structs.replace(metas[0], rows=segment.rows, tie_base=-1)


def _store(files: FileSystem, scratch: Path, target: Path, meta: TextMeta) -> tuple[FileEntry, ...]:
    """Copy the index in ``scratch`` into the segment's directory, and return the entries of its files."""
    entry = write_file(files, target, META, [encode_meta(meta)])
    (stem,) = {path.stem for path in scratch.glob(f"*.{EXTENSIONS[0]}")}
    store = scratch / f"{stem}.store"
    store.unlink()  # Overwriting it would end the process with SIGBUS if a thread of tantivy has it mapped.
    store.write_bytes(encode_unused_store())
    return (entry, *(_copy(files, scratch / f"{stem}.{kind}", target / f"{PREFIX}{kind}") for kind in EXTENSIONS))


def _text_bytes(segment: Segment, fields: Sequence[TextField]) -> int:
    """Estimate the bytes of text to index from the size of the segment's unpacked columns."""
    size = sum(block.raw_bytes for block in segment.blocks)
    return size * (2 if len(fields) == 1 else len(fields))


def _build_in_pieces(
    scratch: Path, segment: Segment, fields: Sequence[TextField], check: Callable[[], None]
) -> TextMeta:
    """Index the segment's texts in the directory ``scratch``, within the memory that one build may hold."""
    piece_bytes = LEDGER.accounts[Use.TEXT_INDEXES].capacity_bytes // 2 // _MEMORY_PER_BYTE // len(fields)
    groups: dict[int, list[StoredBlock | BlockPiece]] = {}
    readable = [piece for block in segment.blocks for piece in split_block(block)]
    offset = 0
    for block in readable:
        groups.setdefault(offset // piece_bytes, []).append(block)
        offset += block.raw_bytes
    if len(groups) <= 1:
        return _build(scratch, readable, fields, check)
    pieces = []
    for number, blocks in groups.items():
        directory = scratch / f"piece-{number}"
        directory.mkdir()
        meta = _build(directory, blocks, fields, check)
        pieces.append(IndexPiece(directory, meta.rows))
    meta = msgspec.structs.replace(meta, rows=segment.rows)
    join_indexes(scratch, pieces, meta, number=segment.number)
    return meta


def _build(
    scratch: Path, blocks: Sequence[StoredBlock | BlockPiece], fields: Sequence[TextField], check: Callable[[], None]
) -> TextMeta:
    """Index the texts of some blocks in the directory ``scratch``, and return the index's metadata."""
    rows = sum(block.row_count for block in blocks)
    builder = tantivy.SchemaBuilder()
    builder.add_tie_breaker_field(TIE_FIELD)
    encoders = [make_encoder(field, blocks) for field in fields]
    for field in fields:
        builder.add_text_field(field.source, stored=False, tokenizer_name=field.source, index_option="position")
    index = tantivy.Index(builder.build(), str(scratch))
    index.config_reader("manual")  # By default, a background thread opens the files of each commit.
    for field, made in zip(fields, encoders, strict=True):
        index.register_tokenizer(field.source, made.native)
    writer = index.writer(_HEAP_BYTES, num_threads=1)
    try:
        for block in blocks:
            check()
            columns = [field_values(field, made, block) for field, made in zip(fields, encoders, strict=True)]
            _add_rows(writer, [field.source for field in fields], columns)
        writer.commit()
    finally:
        # Dropping the writer rolls back uncommitted changes, and is the only way to stop its threads.
        del writer
    meta = json.loads((scratch / "meta.json").read_bytes())
    found = [(indexed["max_doc"], indexed["deletes"]) for indexed in meta["segments"]]
    if len(found) > 1:
        raise TextIndexFailed(f"the texts of {rows} rows need more than {_HEAP_BYTES} bytes of memory")
    if found != [(rows, None)]:
        raise TextIndexFailed(f"{rows} rows became index segments of {found}")
    return TextMeta(
        rows=rows,
        tie_base=-1,
        fields=tuple(FieldMeta(field.source, field.analyzer) for field in fields),
        schema=json.dumps(meta["schema"]).encode(),
        settings=json.dumps(meta["index_settings"]).encode(),
    )


def _add_rows(writer: Any, sources: Sequence[str], columns: Sequence[Iterable[Value | None]]) -> None:
    """Add one tantivy document per row, including an empty one for a row without text."""
    make, add = tantivy.Document, writer.add_document
    if len(sources) == 1:
        source = sources[0]
        for value in columns[0]:
            give_way()
            document = make()
            if value.__class__ is str:
                document.add_text(source, value)
            elif value is not None:
                document.add_pre_tokenized_text(source, value)
            add(document)
        return
    for row in zip(*columns, strict=True):
        give_way()
        document = make()
        for source, value in zip(sources, row, strict=True):
            if value.__class__ is str:
                document.add_text(source, value)
            elif value is not None:
                document.add_pre_tokenized_text(source, value)
        add(document)


def _copy(files: FileSystem, source: Path, target: Path) -> FileEntry:
    """Verify the footer checksum of a file that tantivy built, copy it into the segment, and return its
    manifest entry.
    """
    step = TEXT_COPY_BYTES
    if not source.stat().st_size:
        raise TextIndexFailed(f"{source.name} was written wrongly")
    with open(source, "rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ) as data:
        with memoryview(data) as view:
            if not has_valid_footer(view):
                raise TextIndexFailed(f"{source.name} was written wrongly")
        return write_file(files, target.parent, target.name, (data[at : at + step] for at in range(0, len(data), step)))
