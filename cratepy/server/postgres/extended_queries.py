"""Builds the reply to a complete extended query in one piece, and caches what all executions of a prepared statement
share.

It applies to a Bind of the unnamed portal that is followed in the buffer by ``[Describe] Execute Sync``, which is what
every driver sends. The reply runs from BindComplete to ReadyForQuery. On the general path, portals, awaits and
bookkeeping that no client can observe take half of a small statement's time.
"""

from __future__ import annotations

from typing import Final

from cratepy.errors import CrateError
from cratepy.execution.pending_jobs import Answer
from cratepy.model.plan.plans import CompiledStatement
from cratepy.protocols.postgres import encoder
from cratepy.protocols.postgres.batches import encode_batch, inline_rows
from cratepy.protocols.postgres.decoder import FrontendDecoder
from cratepy.protocols.postgres.messages import Bind
from cratepy.protocols.postgres.rows import RowEncoder
from cratepy.server.net.failures import explain_failure
from cratepy.server.postgres.portals import PreparedStatement, check_result_formats
from cratepy.server.postgres.replies import encode_error, format_command_tag
from cratepy.statements.session.session import Session

_DESCRIBE: Final = b"D\0\0\0\x06P\0"
_EXECUTE_SYNC: Final = b"E\0\0\0\x09\0\0\0\0\0S\0\0\0\x04"
_DESCRIBE_EXECUTE_SYNC: Final = _DESCRIBE + _EXECUTE_SYNC
#: Precomputed CommandComplete and ReadyForQuery messages for the most common results, which have 0 or 1 rows.
_ENDS: Final = {
    (tag, count, status): encoder.command_complete(f"{tag} {count}") + encoder.READY_FOR_QUERY[status]
    for tag in ("SELECT", "INSERT 0", "UPDATE", "DELETE")
    for count in (0, 1)
    for status in "IT"
}


def peek_execution_frames(decoder: FrontendDecoder) -> bytes | None:
    """Return the ``[Describe] Execute Sync`` frames for the unnamed portal if they are next in the buffer, otherwise
    None. Does not consume them.
    """
    if decoder.has_next(_DESCRIBE_EXECUTE_SYNC):
        return _DESCRIBE_EXECUTE_SYNC
    return _EXECUTE_SYNC if decoder.has_next(_EXECUTE_SYNC) else None


class ExtendedQuery:
    """The decoders, row encoder and reply prefix that a prepared statement's executions share while its plan and
    formats stay the same.
    """

    __slots__ = ("_described", "_head", "_parameter_formats", "_result_formats", "_rows", "compiled", "decoders")

    def __init__(self, statement: PreparedStatement, compiled: CompiledStatement, bind: Bind) -> None:
        """Prepare the reply for a Bind message. Raises the same CrateErrors as Bind for invalid formats."""
        statement.check_bind(bind)
        columns = compiled.columns
        check_result_formats(bind.result_formats, columns)
        self.compiled = compiled
        self.decoders = statement.get_decoders(bind.parameter_formats)
        self._parameter_formats = bind.parameter_formats
        self._result_formats = bind.result_formats
        self._rows: RowEncoder | None = None
        description = encoder.NO_DATA
        if columns is not None:
            self._rows = statement.get_encoder(columns, bind.result_formats, statement.encoding)
            description = encoder.row_description(columns, bind.result_formats, self._rows.styles)
        self._head = encoder.BIND_COMPLETE
        self._described = encoder.BIND_COMPLETE + description

    def fits(self, compiled: CompiledStatement, bind: Bind) -> bool:
        """Return True if this object can be reused for the given plan and Bind message."""
        return (
            self.compiled is compiled
            and self._parameter_formats == bind.parameter_formats
            and self._result_formats == bind.result_formats
            and len(self.decoders) == len(bind.parameters)
        )

    def get_reply_prefix(self, frames: bytes) -> bytes:
        """Return the reply to Bind, and to Describe if ``frames`` (from :func:`peek_execution_frames`) include one."""
        return self._described if frames is _DESCRIBE_EXECUTE_SYNC else self._head

    def count_inline_rows(self) -> int:
        """Return how many rows of a batch :meth:`encode_result` may encode."""
        assert self._rows is not None, "rows without columns"
        return inline_rows(self._rows)

    def encode_result(self, answer: Answer, session: Session) -> bytes:
        """Return the reply to Execute and Sync, for a result of rows or a row count. Raises CrateError."""
        if isinstance(answer, int):
            rows, count = b"", answer
        else:
            assert self._rows is not None, "rows without columns"
            rows = self._rows.encode(answer) if isinstance(answer, list) else bytes(encode_batch(self._rows, answer))
            count = len(answer)
        status = session.transaction_status
        end = _ENDS.get((self.compiled.tag, count, status))
        if end is None:
            tag = format_command_tag(session, self.compiled, count, status)
            end = encoder.command_complete(tag) + encoder.READY_FOR_QUERY[status]
        return rows + end

    def complete_pending(self, answer: Answer | CrateError, session: Session) -> bytes:
        """Return the reply to Execute and Sync for a pending statement's result or error, and finish or fail the
        statement in the session.
        """
        try:
            if isinstance(answer, CrateError):
                raise answer
            reply = self.encode_result(answer, session)
            session.finish()
        except Exception as raised:  # a bug must end only its statement, not the server
            error = session.fail(explain_failure(raised, session.running_job_id))
            return encode_error(session, error) + encoder.READY_FOR_QUERY[session.transaction_status]
        return reply


def get_extended_query(statement: PreparedStatement, compiled: CompiledStatement, bind: Bind) -> ExtendedQuery:
    """Return the statement's cached :class:`ExtendedQuery`, or a new one if the plan or formats changed.

    Raises the same CrateErrors as Bind.
    """
    query = statement.extended_query
    if not isinstance(query, ExtendedQuery) or not query.fits(compiled, bind):
        statement.extended_query = query = ExtendedQuery(statement, compiled, bind)
    return query
