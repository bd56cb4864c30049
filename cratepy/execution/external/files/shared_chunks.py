"""Shares the chunks of a large file among nodes, which parse them and write or return their rows.

One node, the *reader*, cuts the file exactly as it does when it works alone. The others are its *helpers*. The writes
begin in the order of the file. See ``docs/architecture/writes.md#shared-imports-and-exports``.

The reader imports the first four chunks itself. A helper may write its chunk once all chunks that are four or more
places earlier have ended, or with ``overwrite_duplicates`` all earlier ones. The reader works alone if the table draws
from a sequence, and imports a chunk itself if its helper lacks memory.

For a table with replicas, helpers return their completed rows. The reader imports a chunk itself if its helper is lost,
if its rows exceed 12 MiB, or if the table has changed meanwhile. It parses a chunk again to find the lines of rows that
fail.

We rejected repeating a lost helper's writes under their request ids. The reader would have to build identical batches,
which generated ids, volatile defaults and a resize prevent. A shard also forgets request ids, while a part of a Parquet
file can take any time. Repeating the rows by key cannot tell the helper's rows from older ones, so counts would be
wrong.

The module has three parts: :class:`WriteOrder` says when a chunk may write, :class:`Helpers` chooses a node and sends
it the request, and ``encode_chunk`` and ``decode_chunk`` make the message.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, Final

import msgspec
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import Condition, CrateError, OutcomeUnknown
from cratepy.execution.external.files.chunk_messages import IMPORT_CHUNK, ChunkReply, ChunkReport, ImportChunk
from cratepy.execution.external.files.encodings import Encoding
from cratepy.execution.external.files.formats.csv_header import Header
from cratepy.execution.external.files.formats.line_records import LineFormat
from cratepy.execution.external.files.formats.parsed_block import Chunk, UnknownNames
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.external.files.parquet_parts import ParquetPart
from cratepy.execution.external.files.turns import Turns
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.plans import CopyFromPlan, StatementContext
from cratepy.protocols.node.capabilities import Capability
from cratepy.support.decoders import make_msgpack_decoder

log = logging.getLogger(__name__)

#: The chunks of a shared file that are in flight. Two for each node keep it busy, but the reader holds them all.
SHARED_CHUNKS_MAX: Final = 32
#: A larger chunk has a very long record. It is not sent, because a message is copied on the event loop.
SHARED_CHUNK_BYTES_MAX: Final = 12 * limits.MIB
#: From this many helpers on, the reader parses no chunks itself, because cutting and sending the file is a full share
#: of the work. CSV is parsed faster, so fewer helpers keep the reader busy.
_HELPERS_FOR_ALL_CHUNKS: Final = 6
_HELPERS_FOR_ALL_FAST_CHUNKS: Final = 2


class FileSetup(msgspec.Struct, frozen=True, kw_only=True):
    """The statement, and all that the reader of a file has decided about it."""

    plan: CopyFromPlan
    context: StatementContext
    definition: TableDefinition
    uri: str
    #: The fields of `CopyOptions` that differ from the statement's.
    options: dict[str, Any]
    #: The columns for the cells of a CSV file without a header.
    positional: tuple[str, ...]
    #: Whether names that the table lacks are added, ignored or refused.
    unknown: UnknownNames
    #: For lines and log records, the table's column for each of their columns.
    line_targets: dict[str, str]
    #: The values that each row gets from the file's path.
    path_values: dict[str, str | None]
    #: The CSV parser that is worth trying first.
    csv_mode: str
    #: True if helpers return their rows instead of writing them.
    returns_rows: bool


class _Description(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of a `Chunk` without its data."""

    setup: FileSetup
    is_batch: bool
    first_line: int
    encoding: Encoding
    header: Header | None
    is_regular: bool
    row_lines: list[int] | None
    faults: dict[int, str]
    line_format: LineFormat | None
    record_before: str


class PartDescription(msgspec.Struct, frozen=True):
    setup: FileSetup
    part: ParquetPart


PART_DESCRIPTIONS: Final = make_msgpack_decoder(PartDescription)
_DESCRIPTIONS: Final = make_msgpack_decoder(_Description)


class Place:
    """A chunk's place in the order of writes."""

    def __init__(self, earlier: Sequence[trio.Event]) -> None:
        self._earlier = earlier
        self.begun, self.ended = trio.Event(), trio.Event()

    async def wait_turn(self) -> None:
        for event in self._earlier:
            await event.wait()
        self.begun.set()


class WriteOrder:
    """Lets chunks begin to write in order, each after all those have ended that are ``distance`` or more before it."""

    def __init__(self, distance: int) -> None:
        self._last: deque[Place] = deque(maxlen=distance)

    def append(self) -> Place:
        """Return the place of the next chunk, which must wait for its turn even if it writes nothing."""
        # Wait for the previous chunk to begin, and for the one that is `distance` places back to end.
        earlier = [self._last[-1].begun] if self._last else []
        if len(self._last) == self._last.maxlen:
            earlier.append(self._last[0].ended)
        self._last.append(Place(earlier))
        return self._last[-1]


class Helpers:
    """The nodes among which one statement shares its chunks."""

    def __init__(self, cluster: ClusterService, turns: Turns, plan: CopyFromPlan, options: CopyOptions) -> None:
        self._cluster, self._turns = cluster, turns
        own_id = cluster.node_id
        chosen = list(plan.nodes or (node.id for node in cluster.state.nodes.values() if node.is_data))
        # `share` is set if several readers divide the files among them. Otherwise this node is the only reader, and
        # comes first so that it counts towards `readers_max`.
        if plan.share is None:
            chosen = [own_id, *(node for node in chosen if node != own_id)]
        # Nodes of an older version do not know the request.
        level_of = cluster.transport.message_version
        others = [n for n in chosen[: options.readers_max] if n != own_id and level_of(n) >= Capability.SHARED_FILES]
        #: The nodes in the order in which they get chunks. None stands for this node.
        self._next: deque[str | None] = deque([*others, None])

    @property
    def nodes(self) -> list[str]:
        """The other nodes, without those that have failed."""
        return [node_id for node_id in self._next if node_id is not None]

    @property
    def chunks_max(self) -> int:
        """The number of chunks to have in flight."""
        return min(limits.COPY_CHUNKS_AHEAD + 2 * len(self.nodes), SHARED_CHUNKS_MAX)

    def choose(self, chunk: Chunk) -> str | None:
        """Return the node for the next chunk, or None for this one."""
        # Only CSV has a header.
        is_fast = chunk.header is not None
        enough = _HELPERS_FOR_ALL_FAST_CHUNKS if is_fast else _HELPERS_FOR_ALL_CHUNKS
        skips_reader = self._next[0] is None and len(self._next) > enough
        # The chosen node moves from the front of the queue to its end.
        self._next.rotate(-2 if skips_reader else -1)
        return self._next[-1]

    async def send(
        self,
        node_id: str,
        encoded: tuple[bytes, bytes | None],
        *,
        job_id: str,
        wait_turn: Callable[[], Awaitable[None]],
    ) -> ChunkReport | None:
        """Have a node import or prepare a chunk. Return None if it has done neither, so that the caller has to.

        Raises the error of its write, or OutcomeUnknown if it was lost during that.
        """
        with self._turns.issue(job_id, wait_turn) as ticket:
            version = self._cluster.state.version
            request = ImportChunk(ticket=ticket, state_version=version, description=encoded[0], data=encoded[1])
            try:
                reply: ChunkReply = await self._cluster.transport.request(
                    node_id, IMPORT_CHUNK, request, reply_type=ChunkReply, timeout_s=math.inf
                )
            except (CrateError, Condition) as error:
                # A helper that never got its turn has written nothing, so the chunk can safely be imported again.
                if not self._turns.is_granted(ticket):
                    if node_id in self._next:
                        log.info("job %s continues without node %s: %s", job_id, node_id, type(error).__name__)
                        self._next.remove(node_id)
                    return None
                if isinstance(error, CrateError):
                    raise
                raise OutcomeUnknown(
                    f"COPY FROM has lost node {node_id}; some rows of its files may be written"
                ) from error
            has_written = reply.report is not None and reply.report.prepared is None
            assert has_written == self._turns.is_granted(ticket)
            return reply.report


def encode_chunk(chunk: Chunk, setup: FileSetup) -> tuple[bytes, bytes] | None:
    """Return the description and the data of a chunk, or None if it cannot be sent. Call this on a thread."""
    description = _Description(
        setup=setup,
        is_batch=not isinstance(chunk.data, bytes),
        first_line=chunk.first_line,
        encoding=chunk.encoding,
        header=chunk.header and replace(chunk.header, below=tuple(r for r in chunk.header.below if r.error is None)),
        is_regular=chunk.is_regular,
        row_lines=None if chunk.row_lines is None else list(chunk.row_lines),
        faults=dict(chunk.faults),
        line_format=chunk.line_format,
        record_before=chunk.record_before,
    )
    try:
        encoded = msgspec.msgpack.encode(description), encode_data(chunk.data)
    except UnicodeEncodeError, OverflowError, pa.ArrowException:  # For example, a path that is not UTF-8.
        return None
    return encoded if fits_message([encoded]) else None


def fits_message(pieces: Sequence[tuple[bytes, bytes]]) -> bool:
    """Return True if these descriptions and their data are small enough to be sent together."""
    return sum(len(description) + len(data) for description, data in pieces) <= SHARED_CHUNK_BYTES_MAX


def encode_data(data: bytes | pa.RecordBatch) -> bytes:
    """Return bytes as they are, and a batch as an Arrow stream."""
    if isinstance(data, bytes):
        return data
    # A growing Arrow buffer would spend more time on page faults than the decoding of the file takes.
    pieces: list[bytes | pa.Buffer] = []
    sink = pa.PythonFile(SimpleNamespace(write=pieces.append, closed=False), mode="w")
    with pa.ipc.new_stream(sink, data.schema) as writer:
        writer.write_batch(data)
    return b"".join(pieces)


def decode_chunk(request: ImportChunk) -> tuple[Chunk, FileSetup]:
    """Reverse `encode_chunk`. Call this on a thread."""
    assert request.data is not None
    fields = msgspec.structs.asdict(_DESCRIPTIONS.decode(request.description))
    setup = fields.pop("setup")
    data = pa.ipc.open_stream(request.data).read_next_batch() if fields.pop("is_batch") else request.data
    return Chunk(data, bytes_done=0, **fields), setup
