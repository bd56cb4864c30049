"""Combines consecutive Bind/Execute pairs of one write statement into a bulk write.

``executemany`` in asyncpg, psycopg and pgjdbc sends thousands of ``Bind [Describe] Execute`` sequences for one INSERT,
UPDATE or DELETE before its Sync. They are collected as bytes, decoded column by column and run by ``execute_bulk``. The
replies are those of single executions. A statement that runs a query is not collected, because each of its executions
has to see the earlier ones.

The first error is reported at its item. Later items are skipped, like everything else up to the Sync, and earlier ones
stay written unless transactions are on. A key that matches no row is an error in an HTTP bulk request, as in
CrateDB. Here it affects zero rows, as it does for a single statement.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import Any, Final

import trio

from cratepy import limits
from cratepy.errors import CrateError, DocumentMissing, JobKilled
from cratepy.execution.results import BulkItem, Result, run_length_encode
from cratepy.model.plan.parameter_columns import ParameterColumn, ParameterColumns, concat_column_chunks
from cratepy.model.plan.plans import CompiledStatement
from cratepy.protocols.postgres import encoder
from cratepy.protocols.postgres.decoder import FrontendDecoder
from cratepy.protocols.postgres.messages import Bind
from cratepy.protocols.postgres.repeated_binds import RepeatedBinds, RepeatedColumn, concat_binds
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.server.net.sockets import ClientSocket
from cratepy.server.postgres.portals import PreparedStatement, count_parameter_bytes, decode_parameters
from cratepy.server.postgres.results import send_all, write_notices
from cratepy.statements.session.session import Session, command_tag

#: Bind/Execute pairs of one statement that are combined into one bulk write before a Sync.
PG_BATCH_EXECUTES_MAX: Final = 10_000
#: The same for a statement with RETURNING, whose rows are all held until the batch has been written.
PG_BATCH_RETURNING_MAX: Final = 256
#: Parameter bytes of the Bind/Execute pairs that are combined into one bulk write.
PG_BATCH_BYTES_MAX: Final = 16 * limits.MIB
#: Parameter values of pipelined Bind messages that are decoded on the event loop while the client sends more.
PG_EAGER_VALUES: Final = 4_096


class ExecuteBatch:
    """Consecutive executions (items) of one statement through one portal, all with the same formats."""

    def __init__(self, statement: PreparedStatement, compiled: CompiledStatement, bind: Bind) -> None:
        self.statement = statement
        self.compiled = compiled
        self.bind = bind
        self.returns_rows = compiled.columns is not None
        #: The items in order, in groups that either arrived as decoded messages or were taken from the buffer in bulk.
        self._groups: list[list[list[bytes | None]] | RepeatedBinds] = [[bind.parameters]]
        #: The decoded columns of the leading groups, which were decoded while later items were still arriving.
        self._decoded_groups: list[list[ParameterColumn]] = []
        self._decodes_eagerly = True
        self.count = 1
        self.size_bytes = len(bind.head) + count_parameter_bytes(bind)
        #: True if the last Bind has no Execute yet.
        self.is_open = True
        #: True if the client described the first item's portal. All items of a batch must agree in this.
        self.is_described = False
        self.is_item_described = False

    def accepts(self, bind: Bind) -> bool:
        """Return True if this Bind differs from the batch's first only in its values, and the previous item is
        complete.
        """
        if self.is_open or bind.head != self.bind.head or bind.tail != self.bind.tail:
            return False
        return not self.returns_rows or self._has_planned_types(bind)

    def _has_planned_types(self, bind: Bind) -> bool:
        try:
            self.statement.check_bind(bind)
            return self.statement.for_other_types(bind) is None
        except CrateError:
            return False  # The earlier items have to run before this one fails.

    def add(self, bind: Bind) -> None:
        """Add the parameters of a Bind as a new item, which stays open until its Execute arrives."""
        last = self._groups[-1]
        if isinstance(last, RepeatedBinds) or len(self._decoded_groups) == len(self._groups):
            self._groups.append([bind.parameters])
        else:
            last.append(bind.parameters)
        self.count += 1
        self.size_bytes += count_parameter_bytes(bind)
        self.is_open = True
        self.is_item_described = False

    def record_describe(self) -> None:
        """Record that the client asked to describe the portal of the open item."""
        self.is_item_described = True
        if self.count == 1:
            self.is_described = True

    @property
    def is_item_consistent(self) -> bool:
        """True if the open item and the first item were both described, or neither was."""
        return self.is_item_described == self.is_described

    @property
    def is_full(self) -> bool:
        """Return True if the batch has reached its limit of items or of bytes."""
        count_max = PG_BATCH_RETURNING_MAX if self.returns_rows else PG_BATCH_EXECUTES_MAX
        return self.count >= count_max or self.size_bytes >= PG_BATCH_BYTES_MAX

    def record_execute(self, decoder: FrontendDecoder) -> None:
        """Record the Execute of the last Bind, and move the repetitions that follow in the decoder into the batch.

        A repetition is a Bind and Execute that differ only in their values. They are taken up to the batch's limit of
        items. Nothing is run yet.
        """
        self.is_open = False
        if self.returns_rows:
            return  # `accepts` has to see each Bind.
        portal = self.bind.portal.encode() + b"\0"
        after = b"E" + struct.pack(">i", len(portal) + 8) + portal + b"\0\0\0\0"
        if self.is_described:
            after = b"D" + struct.pack(">i", len(portal) + 5) + b"P" + portal + after
        before = decoder.buffered_bytes
        taken = decoder.take_repeats(
            head=self.bind.head,
            tail=self.bind.tail,
            after=after,
            parameter_count=len(self.bind.parameters),
            rows_max=PG_BATCH_EXECUTES_MAX - self.count,
        )
        if taken is not None:
            self._groups.append(taken)
            self.count += taken.count
            self._decode_eagerly(taken)
        self.size_bytes += before - decoder.buffered_bytes

    def pop_open_item(self) -> Bind | None:
        """Remove and return the last Bind if it has no Execute, because a different message follows.

        Return None otherwise.
        """
        if not self.is_open:
            return None
        self.is_open = False
        last = self._groups[-1]
        assert not isinstance(last, RepeatedBinds), "an open item came as a message"
        self.count -= 1
        return Bind(
            self.bind.portal,
            self.bind.statement,
            self.bind.parameter_formats,
            last.pop(),
            self.bind.result_formats,
            self.bind.head,
            self.bind.tail,
        )

    async def run(self, session: Session, client: ClientSocket) -> None:
        """Execute all items (pairs of Bind and Execute) and write their replies.

        If an item fails, write the replies before it and raise its error.
        """
        assert not self.is_open
        if not self.count:
            return
        failure: CrateError | None = None
        values: Sequence[Sequence[Any]]
        try:
            if self._undecoded_value_count <= limits.BULK_INLINE_VALUES:
                values = await session.convert_parameters(self.statement.text, self._decode)
            else:
                values = await trio.to_thread.run_sync(self._decode)
        except JobKilled:
            raise
        except CrateError:
            values, failure = await session.convert_parameters(self.statement.text, self._decode_until_error)
        if len(values) == 1 and not self.returns_rows:
            try:
                result = await session.execute(self.compiled, values[0])
            except CrateError:
                client.write(self._reply_prefix)
                raise
            session.finish()
            if result.notices or result.warnings:
                write_notices(client, result, session.settings)
            items = [BulkItem(result.rowcount)]
        elif values:
            if self.compiled.notices:
                write_notices(client, Result(notices=self.compiled.notices), session.settings)
            items = await session.execute_bulk(
                self.compiled, values, stops_at_error=True, warnings=self.statement.warnings
            )
            assert len(items) == len(values) or items[-1].error is not None, "a bulk write answered too few items"
        else:
            items = []
        if self.returns_rows:
            await self._reply_with_rows(items, session, client)
        else:
            self._reply(items, session, client)
        if failure is not None:
            raise failure

    def _decode(self) -> Sequence[Sequence[Any]]:
        """Decode the parameters of all items, and return one row of values per item."""
        if not self.bind.parameters:
            return ParameterColumns((), self.count)
        if self.count == 1:
            return [self.statement.decode_bind(self.bind)]
        rest = [group for group in self._groups[len(self._decoded_groups) :] if group]
        if any(isinstance(group, RepeatedBinds) for group in rest):
            rest = [concat_binds(rest)]
        pieces = [*self._decoded_groups, *self._decode_groups(rest)]
        pieces = [piece for piece in pieces if piece]
        return ParameterColumns([concat_column_chunks(parts) for parts in zip(*pieces, strict=True)], self.count)

    def _decode_eagerly(self, taken: RepeatedBinds) -> None:
        """Decode the items collected so far now if that is cheap, while the client is still sending more.

        The cost is judged by ``taken``, the newest of them. Otherwise these and all later items are decoded when the
        batch runs. Decoding errors are ignored here. They occur again, and are reported, when the batch runs.
        """
        count = taken.count * len(self.bind.parameters)
        if count > limits.BULK_INLINE_VALUES and (
            count > PG_EAGER_VALUES
            or not self.statement.has_vectorized_decoders(self.bind.parameter_formats, taken.columns)
        ):
            self._decodes_eagerly = False
        if self._decodes_eagerly:
            try:
                self._decoded_groups += WorkBudget().run(self._decode_groups, self._groups[len(self._decoded_groups) :])
            except CrateError, NeedsWorkerThread:
                self._decodes_eagerly = False

    def _decode_groups(self, parts: Sequence[list[list[bytes | None]] | RepeatedBinds]) -> list[list[ParameterColumn]]:
        """Decode each group of items into parameter columns. A group without items yields an empty list."""
        decoders = self.statement.make_column_decoders(self.bind.parameter_formats)
        pieces: list[list[ParameterColumn]] = []
        for part in parts:
            columns: Sequence[Sequence[bytes | None] | RepeatedColumn]
            columns = part.columns if isinstance(part, RepeatedBinds) else tuple(zip(*part, strict=True))
            read = [decode(column) for decode, column in zip(decoders, columns, strict=True)] if columns else []
            pieces.append(read)
        return pieces

    @property
    def _undecoded_value_count(self) -> int:
        """The number of parameter values that have not been decoded yet."""
        unread = self._groups[len(self._decoded_groups) :]
        return sum(part.count if isinstance(part, RepeatedBinds) else len(part) for part in unread) * len(
            self.bind.parameters
        )

    def _rows(self) -> Iterator[list[bytes | None]]:
        """Yield the undecoded parameter values of each item."""
        for part in self._groups:
            yield from part.rows() if isinstance(part, RepeatedBinds) else part

    def _decode_until_error(self) -> tuple[list[Any], CrateError]:
        """Decode the items one by one, and return those before the first invalid one together with its error."""
        decoders = self.statement.get_decoders(self.bind.parameter_formats)
        values: list[Any] = []
        for row in self._rows():
            try:
                values.append(decode_parameters(decoders, row))
            except CrateError as error:
                return values, error
        raise AssertionError("decoding failed as a whole and worked row by row")

    @property
    def _reply_prefix(self) -> bytes:
        """The messages that precede each item's result: BindComplete, and NoData if the portal was described."""
        return encoder.BIND_COMPLETE + (encoder.NO_DATA if self.is_described else b"")

    async def _reply_with_rows(self, items: list[BulkItem], session: Session, client: ClientSocket) -> None:
        """Do what `_reply` does for a statement with RETURNING."""
        columns, formats = self.compiled.columns, self.bind.result_formats
        assert columns is not None
        before = encoder.BIND_COMPLETE
        if self.is_described:
            before += encoder.row_description(columns, formats, session.settings.styles)
        rows = self.statement.get_encoder(columns, formats, session.settings.encoding)
        client.may_refuse_reply = False  # The rows have been written.
        for item in items:
            client.write(before)
            if item.error is not None:
                raise item.error
            count = await send_all(client, Result(columns=columns, batches=item.batches), rows)
            client.write(encoder.command_complete(command_tag(self.compiled, count, session.transaction_status)))
            await trio.lowlevel.checkpoint()

    def _reply(self, items: list[BulkItem], session: Session, client: ClientSocket) -> None:
        """Write the reply to each item in order, and raise the error of the first item that failed.

        DocumentMissing does not count as a failure.
        """
        before = self._reply_prefix
        replies: dict[int, bytes] = {}
        for item, count in run_length_encode(items):
            if item.error is not None and not isinstance(item.error, DocumentMissing):
                client.write(before)
                raise item.error
            reply = replies.get(item.rowcount)
            if reply is None:
                tag = command_tag(self.compiled, item.rowcount, session.transaction_status)
                reply = replies[item.rowcount] = before + encoder.command_complete(tag)
            client.write(reply * count)
