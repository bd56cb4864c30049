"""Reads the cursor of a foreign scan in batches of a bounded size. This code runs on an asyncio loop.

FETCH can only count rows, and asyncpg returns a reply when it is complete. That would be 10 GB if 10,000 documents
follow short rows. So the rows are taken from the connection before asyncpg sees them, and reading pauses at a full
batch. asyncpg gets all other messages, and so still handles errors and cancelling.

A *foreign scan* reads a table of another PostgreSQL server, with asyncpg as the client. The server sends each row as a
DataRow message. ``_RowReceiver`` collects those, and ``FetchedRows`` splits them into columns.
"""

from __future__ import annotations

import asyncio
import struct
from typing import Any, Final

import numpy as np

from cratepy.errors import CrateError
from cratepy.resources import bulk
from cratepy.support.records import dataclass
from cratepy.types.memory_checks import reserve

#: The most rows that are fetched from another database at once.
FOREIGN_BATCH_ROWS: Final = 10_000
#: The first FETCH only takes a sample, because the other server may hold a whole reply in its memory.
_FIRST_ROWS: Final = 4
#: What a fetched value counts in addition to its bytes, even if it is NULL.
_CELL_BYTES: Final = 12
#: A message starts with its type and its length, which counts itself. A DataRow goes on with its number of values.
_HEADER: Final = struct.Struct(">Bi")
_DATA_ROW: Final = ord("D")
_LENGTH_BYTES: Final = 4
_ROW_HEADER_BYTES: Final = _HEADER.size + 2


@dataclass(frozen=True, slots=True)
class FetchedRows:
    """Received messages, the offset of each DataRow among them, and the type oids of the columns."""

    data: bytes
    starts: list[int]
    oids: list[int]

    @property
    def size_bytes(self) -> int:
        return len(self.data) + _CELL_BYTES * len(self.starts) * len(self.oids)

    def split_columns(self) -> list[list[bytes | None]]:
        """Return the undecoded values of each column. Raise ValueError if they do not fill their rows exactly."""
        data, starts, columns = self.data, np.array(self.starts), []
        # With a stride of one byte, this reads the 32-bit integer at any offset. Each value of a row is its length, or
        # -1 for NULL, and then its bytes. The loop steps over one value in all rows at once.
        integers: np.ndarray = np.ndarray((len(data) - _LENGTH_BYTES + 1,), ">i4", data, strides=(1,))
        ends = starts + _ROW_HEADER_BYTES
        for _ in self.oids:
            # The minimum keeps a malformed row from reading beyond the data. The check below then refuses it.
            lengths, firsts = integers[np.minimum(ends, len(integers) - 1)], ends + _LENGTH_BYTES
            ends = firsts + np.maximum(lengths, 0)
            columns.append((firsts, firsts + lengths))
        # The length of a message follows its type byte, and does not count that byte.
        message_ends = starts + 1 + integers[starts + 1]
        # The last value of each row must end where its message does.
        if (ends != message_ends).any():
            raise ValueError("the server sent a row that does not match its columns")
        # The length -1 of a NULL makes its end come before its start.
        return [
            [
                None if end < first else data[first:end]
                for first, end in zip(begins.tolist(), stops.tolist(), strict=True)
            ]
            for begins, stops in columns
        ]


class ForeignCursor:
    """Fetches from the cursor ``scan`` of a connection. ``name`` says what the rows are, for errors."""

    def __init__(self, connection: Any, name: str) -> None:
        self._connection = connection
        transport = connection._transport  # asyncpg has no public way to return rows as they arrive.
        self._receiver = _RowReceiver(transport, name)
        transport.set_protocol(self._receiver)
        #: Chooses the number of rows to ask for from the size of the previous ones.
        self._sizer = bulk.BatchSizer(FOREIGN_BATCH_ROWS)
        #: The prepared FETCH for each number of rows.
        self._statements: dict[int, Any] = {}
        self._oids: list[int] = []
        self._request: asyncio.Task[Any] | None = None

    async def fetch(self) -> FetchedRows | None:
        """Return the next batch of rows, or None at the end."""
        if (rows := await self._receive()) is not None:
            return rows
        wanted = _FIRST_ROWS if self._request is None else self._sizer.rows
        # Round down to a power of two, so that few different statements have to be prepared.
        count = 1 << (wanted.bit_length() - 1)
        if count not in self._statements:
            self._statements[count] = await self._connection.prepare(f"FETCH FORWARD {count} FROM scan")
            self._oids = [attribute.type.oid for attribute in self._statements[count].get_attributes()]
        self._request = asyncio.create_task(self._statements[count].fetch())
        self._request.add_done_callback(self._on_reply)
        return await self._receive()

    def close(self) -> None:
        """Cancel the running FETCH, and drop the rows that still arrive."""
        self._receiver.discard_rows()
        if self._request is not None:
            self._request.cancel()

    def _on_reply(self, request: asyncio.Task[Any]) -> None:
        if not request.cancelled():
            # Mark the error as seen. Otherwise asyncio would log it if the scan has ended and never asks for it.
            request.exception()
        self._receiver.changed.set()

    async def _receive(self) -> FetchedRows | None:
        """Return the next rows of the latest FETCH, or None if it has no more."""
        receiver, request = self._receiver, self._request
        if request is None:
            return None
        while not request.done() and not receiver.is_full:
            receiver.changed.clear()
            await receiver.changed.wait()
        if receiver.failure is not None:
            raise receiver.failure
        if request.done():
            request.result()
        rows = receiver.take_rows(self._oids)
        self._sizer.record(rows=len(rows.starts), size_bytes=rows.size_bytes)
        return rows if rows.starts else None


class _RowReceiver:
    """Wraps asyncpg's asyncio protocol, and keeps the DataRow messages from it."""

    def __init__(self, transport: Any, name: str) -> None:
        self._transport, self._protocol, self._name = transport, transport.get_protocol(), name
        self._buffer = bytearray()
        #: Where the complete rows start in the buffer, and where the last complete message ends.
        self._starts: list[int] = []
        self._end = 0
        self._is_discarding = False
        self.changed = asyncio.Event()
        #: The reason why this receiver has closed the connection.
        self.failure: Exception | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._protocol, name)

    @property
    def is_full(self) -> bool:
        return bool(self._starts) and len(self._buffer) > bulk.batch_bytes()

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        try:
            self._split_messages()
            if (partial_bytes := len(self._buffer) - self._end) > bulk.batch_bytes():
                # A single unfinished message has outgrown a batch. This raises if the node lacks the memory for it.
                reserve(self._name, partial_bytes)
        except (CrateError, ValueError) as error:
            self.failure = error
            self._transport.abort()
            return
        if self._is_discarding or not self._starts:
            self._drop_messages()
        elif self.is_full:
            self._transport.pause_reading()
            self.changed.set()

    def take_rows(self, oids: list[int]) -> FetchedRows:
        """Remove and return the complete rows, and go on reading."""
        rows = FetchedRows(bytes(memoryview(self._buffer)[: self._end]), self._starts, oids)
        self._drop_messages()
        return rows

    def discard_rows(self) -> None:
        self._is_discarding = True
        self._drop_messages()

    def _drop_messages(self) -> None:
        del self._buffer[: self._end]
        self._starts, self._end = [], 0
        if not self._transport.is_closing():
            self._transport.resume_reading()

    def _split_messages(self) -> None:
        buffer, start, size, unpack = self._buffer, self._end, len(self._buffer), _HEADER.unpack_from
        while size - start > _LENGTH_BYTES:
            kind, length = unpack(buffer, start)
            if length < _LENGTH_BYTES:
                raise ValueError("the server sent a message with an invalid length")
            if (end := start + 1 + length) > size:
                break
            if kind == _DATA_ROW:
                self._starts.append(start)
            else:
                self._protocol.data_received(bytes(buffer[start:end]))
            start = end
        self._end = start
