"""Joins the text indexes of a merge's sources into one, without analyzing any text again.

tantivy-py has no call for a merge. But a writer merges by itself when it finds eight segments with few live documents,
and it puts those with more documents first (``indexer/log_merge_policy.rs``). So the ``meta.json`` that we write lists
each source with one live document, and with enough deleted ones after its real rows to be longer than the next source.
Empty segments make up the eight. The merge itself takes the live documents from the ``.del`` files, which are true.

The number and the order of the merged rows are checked afterwards.

With several tantivy segments in one of ours, merges would only copy files. But 1,000 lines a second would leave over
2,000 of them a day, each with six memory maps.
"""

from __future__ import annotations

import itertools
import json
import mmap
import shutil
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import tantivy
from pyroaring import BitMap

from cratepy.storage.segment.segment import Segment
from cratepy.storage.text import formats
from cratepy.storage.text.failures import TextIndexFailed
from cratepy.storage.text.formats import EXTENSIONS, PREFIX, TIE_FIELD, TextMeta, ViewSegment
from cratepy.storage.text.view import find_entry

#: tantivy does not merge fewer segments than this.
_SEGMENTS_MIN: Final = 8
#: The least that a writer accepts. This one gets no documents.
_HEAP_BYTES: Final = 15_000_000
#: The files that are taken from the sources. The other two are written anew.
_TERM_FILES: Final = ("idx", "pos", "term")
_LENGTHS_FILE: Final = "fieldnorm"


class IndexPiece(NamedTuple):
    """The index of some rows of a segment, which tantivy has just built in a directory of its own."""

    directory: Path
    rows: int


def join_indexes(scratch: Path, sources: Sequence[Segment | IndexPiece], meta: TextMeta, *, number: int) -> None:
    """Write the files of one index with all rows of the sources, in their order, into the directory ``scratch``.

    All sources have the fields of ``meta``. ``number`` is that of the new segment. Raises SegmentDamaged, OSError,
    TextIndexFailed and the errors of tantivy.
    """
    (work := scratch / "sources").mkdir()
    starts = [0, *itertools.accumulate(source.rows for source in sources)]
    listed = _list_segments(work, [source.rows for source in sources], meta)
    tokens: Counter[int] = Counter()
    for source, segment in zip(sources, listed, strict=False):
        for kind in (*_TERM_FILES, _LENGTHS_FILE):
            data = _take_file(source, kind, work / f"{segment.stem}.{kind}")
            if kind == "idx":
                tokens.update(formats.read_token_counts(data))
    for segment in listed[len(sources) :]:
        for kind in _TERM_FILES:
            (work / f"{segment.stem}.{kind}").write_bytes(formats.encode_file_without_fields())
        # This file must have all fields, though none of its lengths is read.
        shutil.copyfile(
            work / f"{listed[len(sources) - 1].stem}.{_LENGTHS_FILE}", work / f"{segment.stem}.{_LENGTHS_FILE}"
        )
    _check_order(_merge(work), starts)

    (merged,) = json.loads((work / "meta.json").read_bytes())["segments"]
    stem = merged["segment_id"].replace("-", "")
    for kind in set(EXTENSIONS) - {"fast"}:
        (work / f"{stem}.{kind}").rename(scratch / f"{stem}.{kind}")
    # tantivy's own random starts have 32 bits, so these values overlap those of no other segment.
    (scratch / f"{stem}.fast").write_bytes(formats.encode_tie_file(first=number << 32, rows=starts[-1]))
    _correct_token_counts(scratch / f"{stem}.idx", tokens)


def _take_file(source: Segment | IndexPiece, kind: str, target: Path) -> memoryview:
    """Put a file of a source's index at ``target``, and return its contents after verifying their checksum."""
    if isinstance(source, IndexPiece):
        (path,) = source.directory.glob(f"*.{kind}")
        with open(path.rename(target), "rb") as file:
            data = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
        if not formats.has_valid_footer(data):
            raise TextIndexFailed(f"{path.name} was written wrongly")
        return data
    entry = find_entry(source, f"{PREFIX}{kind}")
    data = memoryview(source.source.open(source.number, entry).read()).cast("B")
    source.source.link(source.number, entry, target, lambda: None)
    return data


def _list_segments(work: Path, rows: Sequence[int], meta: TextMeta) -> list[ViewSegment]:
    """Write ``meta.json`` and each segment's small files. The ties are the row numbers that the result must have."""
    listed: list[ViewSegment] = []
    documents, first = 1, sum(rows)
    for count in reversed([*rows, *[0] * (_SEGMENTS_MIN - len(rows))]):
        documents, first = max(count, documents + 1), first - count
        segment = ViewSegment(len(listed) + 1, documents, deleted=documents - 1, opstamp=1)
        padding = BitMap(range(count, documents))
        (work / segment.deletes_name).write_bytes(formats.encode_deletes_file(documents, padding))
        (work / f"{segment.stem}.fast").write_bytes(formats.encode_tie_file(first=first, rows=documents))
        (work / f"{segment.stem}.store").write_bytes(formats.encode_unused_store())
        listed.insert(0, segment)
    (work / "meta.json").write_bytes(formats.encode_view_meta(listed, meta, opstamp=1))
    return listed


def _merge(work: Path) -> Any:
    """Let a writer merge the listed segments, and return a searcher. tantivy does not report a merge that fails."""
    index = tantivy.Index.open(str(work))
    index.config_reader("manual")
    writer = index.writer(_HEAP_BYTES, num_threads=1)
    try:
        writer.commit()
        writer.wait_merging_threads()
    finally:
        del writer
    index.reload()
    return index.searcher()


def _check_order(searcher: Any, starts: Sequence[int]) -> None:
    """Raise TextIndexFailed unless there is one segment, in which each source begins where it should."""
    *firsts, rows = starts
    if (searcher.num_segments, searcher.num_docs) != (1, rows):
        raise TextIndexFailed(f"{rows} rows became {searcher.num_docs} in {searcher.num_segments} index segments")
    if searcher.fast_field_values(TIE_FIELD, [tantivy.DocAddress(0, first) for first in firsts]) != firsts:
        raise TextIndexFailed("the indexes were joined in another order")


def _correct_token_counts(path: Path, tokens: Counter[int]) -> None:
    """Store the exact numbers of tokens, on which scores depend. With deleted documents, tantivy estimates them."""
    with open(path, "r+b") as file:
        with mmap.mmap(file.fileno(), 0) as mapped, memoryview(mapped) as data:
            if not formats.has_valid_footer(data):
                raise TextIndexFailed(f"{path.name} was written wrongly")
            end, footer = formats.replace_token_counts(data, tokens)
        file.seek(end)
        file.write(footer)
        file.truncate()
