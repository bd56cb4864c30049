"""Describes how far a shard copy has come, so that copies can be compared without opening them.

A copy records the global checkpoint in its manifest, and between flushes in the marks of its translog. Every in-sync
copy had the operations up to there on its disk. A primary that lacks one of them has therefore lost data.

If a replica has logged the operations up to 150 and knows that those up to 140 are replicated, a primary that ends at
145 is merely behind it. One that ends at 100 has lost writes.

The *global checkpoint* is the last sequence number that all in-sync copies have. The *manifest* describes a copy's
flushed files, and the *translog* has its later operations. The *primary term* rises with each new primary.
"""

from __future__ import annotations

import struct
from pathlib import Path

import msgspec
import pyarrow as pa

from cratepy.errors import ShardFailed
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.recovery import read_current_manifest
from cratepy.storage.term_history import TermHistory, term_of, with_term
from cratepy.storage.translog.records import RecordHeader, decode_record, decode_rows, decode_schema
from cratepy.storage.translog.replay import Replay
from cratepy.storage.translog.series_records import SeriesDecoder
from cratepy.storage.translog.translog_file import TranslogReader


class CopyHistory(msgspec.Struct, frozen=True, array_like=True):
    """The operations that a copy has logged, and the last one that it knows to be replicated."""

    logged: TermHistory
    global_checkpoint: int

    @property
    def end(self) -> tuple[int, int]:
        """The primary term and seq_no of the last operation. Of two copies, the one with the higher pair is newer."""
        return term_of(self.logged.terms, self.logged.last_seq_no) or 0, self.logged.last_seq_no

    def is_prefix_of(self, other: TermHistory) -> bool:
        """Return True if the other history has every operation of this copy."""
        return self._is_shared(self.logged.last_seq_no, other)

    def proves_loss_in(self, other: TermHistory) -> bool:
        """Return True if the other history lacks an operation that this copy knows to be replicated."""
        return not self._is_shared(self.global_checkpoint, other)

    def _is_shared(self, seq_no: int, other: TermHistory) -> bool:
        return other.has(seq_no, term_of(self.logged.terms, seq_no))


def read_copy_history(files: FileSystem, directory: Path) -> CopyHistory:
    """Return the history of a closed copy, changing no file. Raises ShardFailed and OSError."""
    manifest = read_current_manifest(files, directory)
    history = CopyHistory(TermHistory(manifest.terms, manifest.max_seq_no), manifest.local_checkpoint)
    for reader, path in Replay(files, directory, manifest, is_new=False).readers():
        try:
            history = _add_translog(history, reader)
        except (msgspec.MsgspecError, struct.error, pa.ArrowException, IndexError) as error:
            raise ShardFailed(f"{path} is damaged: record at byte {reader.end}: {error}") from error
    return history


def _add_translog(history: CopyHistory, reader: TranslogReader) -> CopyHistory:
    """Return the history extended by one translog file. Rows are decoded only to count those of the last record."""
    # ``terms`` has the first sequence number of each primary term. A mark has a global checkpoint.
    terms, last_seq_no, checkpoint = history.logged.terms, history.logged.last_seq_no, history.global_checkpoint
    schemas: list[pa.Schema] = []
    series: list[tuple[int, bytes | memoryview]] = []
    last: tuple[RecordHeader, bytes | memoryview] | None = None
    for payload in reader:
        header, body = decode_record(payload)
        if header.kind == "schema":
            schemas.append(decode_schema(body))
        elif header.kind == "mark":
            checkpoint = max(checkpoint, header.first_seq_no)
        # A "birth" record only holds the manifest of a new copy. All remaining kinds hold operations.
        elif header.kind != "birth":
            # A replica logs its unapplied operations again in each new file, so the file may begin before the end of
            # the known history. The terms from there on are taken from this file.
            if last is None:
                terms = tuple(term for term in terms if term[0] < header.first_seq_no)
            terms, last = with_term(terms, header.first_seq_no, header.primary_term), (header, body)
            if header.kind == "series":
                series.append((header.schema, body))
    if last is not None:
        header, body = last
        count = decode_rows(body, schemas[header.schema]).num_rows if header.kind == "rows" else len(header.ids)
        if header.kind == "series":
            decoder = SeriesDecoder()  # A record of series refers to the earlier ones of its file.
            for schema, body in series:
                count = len(decoder.decode(body, schemas[schema]))
        last_seq_no = header.first_seq_no + count - 1
    logged = TermHistory(terms, last_seq_no)
    # If a crash has interrupted a replica while it logged operations again, the earlier files reach further. The
    # checkpoint -1 is a placeholder, which the comparison does not read.
    if CopyHistory(logged, -1).is_prefix_of(history.logged):
        logged = history.logged
    return CopyHistory(logged, min(checkpoint, logged.last_seq_no))
