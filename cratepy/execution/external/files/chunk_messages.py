"""Defines the messages with which another node imports a chunk of a file for COPY FROM.

The *reader* of a file sends :class:`ImportChunk` to a *helper* node, as :mod:`.shared_chunks` explains.

A *chunk* is a piece of the file with whole records. The helper parses it at once, but shows its *ticket* to the reader
and waits for its turn before it writes. These types have a module of their own so that a node can register the request
without importing the parsers.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.execution.external.files.turns import Ticket

IMPORT_CHUNK: Final = "copy.chunk"


class ImportChunk(msgspec.Struct, frozen=True, kw_only=True):
    """A request to parse a chunk, and to write its rows in the ticket's turn or return them."""

    ticket: Ticket
    #: The version of the cluster state that the sender had.
    state_version: int
    #: See ``shared_chunks.encode_chunk``.
    description: bytes
    #: None if the description is a ``PartDescription``, whose rows the node reads itself.
    data: bytes | None


class ChunkReport(msgspec.Struct, frozen=True, kw_only=True):
    """What has become of the rows of a chunk."""

    written: int
    failed: int
    #: For each error message, the number of rows that failed with it, and the numbers of their first lines.
    errors: dict[str, tuple[int, list[int]]]
    #: The class, the message and the line of the first error.
    first: tuple[str, str, int | None] | None
    #: The class and the message of the error that has ended the reading of row groups.
    broken: tuple[str, str] | None
    #: The file, the line and the message of the first rows that were skipped because of errors.
    skipped: list[tuple[str, int, str]]
    column_warnings: dict[str, str]
    warnings: tuple[str, ...]
    #: If not None, nothing was written, and the sender has to write these blocks. See ``prepared_rows``.
    prepared: list[tuple[bytes, bytes]] | None = None


class ChunkReply(msgspec.Struct, frozen=True):
    #: None if the node leaves the chunk to the sender.
    report: ChunkReport | None
