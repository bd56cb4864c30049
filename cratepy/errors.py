"""Defines every error that a client, a peer or a retry loop can receive, with its codes.

There are three kinds, and only the first reaches a client unchanged:

- **Client errors** are subclasses of :class:`CrateError`. Each has CrateDB's error code (its first three digits are the
  HTTP status), PostgreSQL's SQLSTATE, and the class name that CrateDB prints before the message. Where CrateDB returns
  ``XX000`` and PostgreSQL has a specific code, PostgreSQL's code is used.
- **Expected conditions** are subclasses of :class:`Condition`. The code that decides whether to retry or report catches
  them.
- **Bugs** are all other exceptions. The code that runs the job logs them with a traceback and returns
  :class:`InternalError`.

Only this module defines codes, and only ``protocols`` encodes them for the wire. Names and codes come from CrateDB's
``HttpErrorStatus`` and ``PGErrorStatus`` (docs: interfaces/http, "Error codes").
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from enum import StrEnum
from typing import ClassVar, Final, Self


class Obstacle(StrEnum):
    """A state of the cluster that refuses valid data until an operator acts, with an error that bad data also gets."""

    COLUMN_LIMIT = "column limit"
    SHARD_LIMIT = "shard limit"
    TABLE_LIMIT = "table limit"
    UPGRADE = "unfinished upgrade"


class Fault(StrEnum):
    """What is wrong, where callers have to tell apart errors of one class. Code tests this, and never the message."""

    #: A string or a bit string does not fit the length of its type.
    WRONG_LENGTH = "wrong length"
    #: A value does not denote any value of the type that it is cast to.
    INVALID_VALUE = "invalid value"
    #: No value of the one type can be cast to the other.
    NO_CAST = "no cast"
    NULL_KEY = "null key"
    UNCLOSED_QUOTE = "unclosed quote"
    DUPLICATE_COLUMN = "duplicate column"
    DUPLICATE_CONSTRAINT = "duplicate constraint"
    DUPLICATE_ALIAS = "duplicate alias"
    DUPLICATE_RELATION = "duplicate relation"
    #: The table has the block that the flood stage watermark sets.
    FULL_DISK = "full disk"
    INVALID_DEFINITION = "invalid definition"
    INVALID_SETTING = "invalid setting"
    #: ORDER BY or GROUP BY refers to something that the select list lacks.
    MISSING_OUTPUT = "missing output"
    NEGATIVE_LIMIT = "negative limit"
    NEGATIVE_OFFSET = "negative offset"
    #: No value of an expression's type can be stored in the column.
    NO_ASSIGNMENT = "no assignment"
    NO_IDENTITY = "no identity"
    #: The expression of WHERE, HAVING or ON is not boolean.
    NO_CONDITION = "no condition"
    #: A query or a write names a relation of an unknown schema.
    UNKNOWN_RELATION = "unknown relation"
    UNKNOWN_CONSTRAINT = "unknown constraint"
    UNKNOWN_TYPE = "unknown type"
    #: The key or the condition of an index calls a function such as ``random``.
    VOLATILE_INDEX = "volatile index"
    WRONG_COLUMN_COUNT = "wrong column count"
    #: A write has not reached its table, because another one has replaced it.
    REPLACED_TABLE = "replaced table"


class CrateError(Exception):
    """An error that is reported to the client, with a message, CrateDB's code and PostgreSQL's SQLSTATE.

    ``position`` is the 1-based character position of the error in the statement, if it has one. ``obstacle`` is set
    if the same statement can succeed later although the error's class does not say so. It is not sent to other nodes.
    ``fault`` refines the class, and ``subject`` is the name of the column or constraint that the message is about. See
    :func:`error_from_wire` for how these two reach other nodes.
    """

    code: ClassVar[int] = 5000
    sqlstate: str = "XX000"
    #: The class name CrateDB prints in ``Name[message]``.
    label: ClassVar[str] = "InternalError"
    #: The column whose value has failed a row, if that is known. It is not sent to other nodes.
    column: str | None = None
    #: The line and column with which the message starts, if :meth:`at_line` has made the error.
    line_and_column: tuple[int, int] | None = None
    #: True if a missing privilege is the cause, even if the message only says that a hidden object is unknown.
    is_refusal: bool = False
    #: The schema and the name of the table whose constraint is violated, if that need not be the statement's target.
    table: tuple[str, str] | None = None
    #: True once the audit log has an entry for the error, so that the callers which it passes add none.
    is_audited: bool = False
    #: The text and the parameters of the statement that a refusal has ended, for the audit log.
    refused_statement: tuple[str, tuple[object, ...]] | None = None

    def __init__(
        self,
        message: str,
        *,
        position: int | None = None,
        obstacle: Obstacle | None = None,
        fault: Fault | None = None,
        subject: str | None = None,
        detail: str | None = None,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.position = position
        self.obstacle = obstacle
        self.fault = fault
        self.subject = subject
        #: Stored values that explain the error. Only the client gets them, and neither other nodes nor the logs.
        self.detail = detail
        if fault is Fault.WRONG_LENGTH:
            # This has no class of its own, because older nodes know a row's errors only by the classes that they have.
            self.sqlstate = "22001"

    @classmethod
    def at_line(cls, line: int, column: int, problem: str, *, position: int | None = None) -> Self:
        """Return an error whose message starts with ``line L:C: ``. Both count from 1."""
        error = cls(f"line {line}:{column}: {problem}", position=position)
        error.line_and_column = line, column
        return error

    def move_to_line(self, line: int, column: int) -> None:
        """Change the line and column of an error that :meth:`at_line` has made."""
        assert self.line_and_column is not None
        self.message = f"line {line}:{column}: {self.message.partition(': ')[2]}"
        self.args, self.line_and_column = (self.message,), (line, column)

    def with_message(self, message: str) -> Self:
        """Return an error of the same class, fault, subject, detail and table, for adding context to the message."""
        error = type(self)(message, fault=self.fault, subject=self.subject, detail=self.detail)
        error.table = self.table
        return error

    @property
    def is_fault_of_data(self) -> bool:
        """False if a valid row can get this error, because of a lock, a limit or a failure."""
        return not self.sqlstate.startswith(("40", "5", "XX"))

    def copy(self) -> Self:
        """Return an equal error without a traceback or causes, which can be kept while this one is still raised."""
        copied = type(self).__new__(type(self), *self.args)
        copied.__dict__.update(self.__dict__)
        return copied

    def note_statement(self, text: str, parameters: Iterable[object] = ()) -> None:
        """Note the statement that this error has ended, if it is a refusal and has none yet."""
        if self.is_refusal and self.refused_statement is None:
            self.refused_statement = text, tuple(parameters)

    def as_refusal(self) -> Self:
        """Mark the error as caused by a missing privilege, and return it."""
        self.is_refusal = True
        return self

    def without_frames(self) -> CrateError:
        """Drop the traceback and the causes, and return the error. Use this to keep an error for each of many rows.

        The frames take kilobytes, and hold the rows of their batch until the next collection of cycles.
        """
        self.__traceback__ = self.__context__ = self.__cause__ = None
        return self

    @property
    def http_status(self) -> int:
        """Return the HTTP status, which is the first three digits of the code."""
        return int(str(self.code)[:3])

    @property
    def labelled(self) -> str:
        """Return ``Name[message]``, as CrateDB prints the error over HTTP."""
        # A duplicate primary key has no subject, and keeps the message that CrateDB's clients know.
        detail = f": {self.detail}" if self.detail and self.subject else ""
        return f"{self.label}[{self.message}{detail}]"


# --- 400: the statement or its values --------------------------------------------------------------------------------


class BadRequest(CrateError):
    code, sqlstate, label = 40000, "22023", "IllegalArgumentException"


class BadCopyFileFormat(BadRequest):
    """The contents of a COPY FROM file do not match its format."""

    sqlstate = "22P04"


class ParsingError(CrateError):
    """Syntax error; the message starts with ``line L:C: ``."""

    code, sqlstate, label = 4000, "42601", "ParsingException"


class SQLParseError(CrateError):
    """A statement is syntactically correct but invalid (CrateDB's SQLParseException)."""

    code, sqlstate, label = 4000, "42601", "SQLParseException"


class InvalidSearch(SQLParseError):
    """The text of ``search`` has a mistake."""

    #: The position of the mistake in that text, in characters from 1.
    search_position: int | None = None

    @classmethod
    def at(cls, position: int, problem: str) -> Self:
        """Return an error that has the position both in its message and in ``search_position``."""
        error = cls(f"Invalid search at position {position}: {problem}")
        error.search_position = position
        return error

    @classmethod
    def for_length(cls, chars_max: int) -> Self:
        """Return the error for a text that is too long."""
        return cls.at(chars_max + 1, f"a search has at most {chars_max} characters")


class StatementTooLong(SQLParseError):
    sqlstate = "54000"


class StatementTooComplex(SQLParseError):
    """A statement or value is nested too deeply or exceeds another limit on complexity."""

    sqlstate = "54001"


class TextSearchLimit(CrateError):
    """A ``tsvector`` or a ``tsquery`` is too large, or a function of them would take too long."""

    code, sqlstate, label = 4000, "54000", "TextSearchLimitException"


class SettingsTooLarge(CrateError):
    """The settings of a session, or those that its savepoints keep, would take too much memory."""

    code, sqlstate, label = 4000, "54000", "SettingsTooLargeException"


class IndexTooCostly(CrateError):
    """The expressions of an index take more time or memory than an index may."""

    code, sqlstate, label = 4000, "54000", "IndexTooCostlyException"


class RequestError(CrateError):
    """An HTTP body is not a valid request (CrateDB's SQLParseSourceException)."""

    code, sqlstate, label = 4000, "08P01", "SQLParseSourceException"


class AnalyzerUnknown(CrateError):
    """The named text analyzer does not exist."""

    code, sqlstate, label = 4001, "42704", "AnalyzerUnknownException"


class InvalidRelationName(CrateError):
    code, sqlstate, label = 4002, "42602", "InvalidRelationName"


class ColumnValidation(CrateError):
    """A column's definition, or an assignment to the column, is not allowed."""

    code, sqlstate, label = 4003, "22000", "ColumnValidationException"


class TooManySeries(ColumnValidation):
    """A row would begin a series beyond its user's ``max_active_series``."""


class ConversionError(SQLParseError):
    """A constant cannot be cast to the required type."""

    sqlstate = "22P02"


class ValueConversionError(CrateError):
    """A value in a row cannot be cast to the required type."""

    code, sqlstate, label = 4000, "22P02", "ConversionException"


class NotUtf8(SQLParseError):
    """A string is not valid in UTF-8, or in the encoding of the client that sent it."""

    sqlstate = "22021"


class UntranslatableCharacter(SQLParseError):
    """A character exists in only one of UTF-8 and the client's encoding."""

    sqlstate = "22P05"


class DivisionByZero(SQLParseError):
    sqlstate = "22012"


class NumericOverflow(SQLParseError):
    sqlstate = "22003"


class InvalidDatetimeFormat(SQLParseError):
    sqlstate = "22007"


class DatetimeOverflow(SQLParseError):
    sqlstate = "22008"


class TypeMismatch(SQLParseError):
    sqlstate = "42804"


class GroupingError(SQLParseError):
    """A column or an aggregate is used where the grouping does not allow it."""

    sqlstate = "42803"


class InvalidWindow(SQLParseError):
    """A window function stands where it is not allowed, or its frame is impossible."""

    sqlstate = "42P20"


class InvalidFrameOffset(SQLParseError):
    """The offset of a window frame is negative or not finite."""

    sqlstate = "22013"


class InvalidTableDefinition(SQLParseError):
    sqlstate = "42P16"


class InvalidForeignKey(SQLParseError):
    """The columns that a foreign key refers to are no unique key, or differ in number from its own."""

    sqlstate = "42830"


class NotNullViolation(SQLParseError):
    sqlstate = "23502"


class CheckViolation(SQLParseError):
    sqlstate = "23514"


class ForeignKeyViolation(SQLParseError):
    """A row refers to a parent that does not exist, or a parent that is referred to would be deleted or changed."""

    sqlstate = "23503"


class InvalidColumnReference(SQLParseError):
    """A clause names a column that it may not use, as when the action of a foreign key lists one outside the key."""

    sqlstate = "42P10"


class InvalidConflictTarget(InvalidColumnReference):
    """The columns of ON CONFLICT are neither the primary key nor those of a unique index."""


class UnsupportedFeature(CrateError):
    code, sqlstate, label = 4004, "0A000", "UnsupportedFeatureException"


class FunctionUnknown(UnsupportedFeature):
    """No function matches a call: ``Unknown function: f(…)`` or ``Invalid arguments in: f(…) with (…)``."""

    sqlstate, label = "42883", "UnsupportedFunctionException"
    #: The signatures of the function, as the message lists them. None if no function has that name.
    valid_types: str | None = None


class NestedAggregate(UnsupportedFeature):
    """An aggregate stands in the arguments, the ORDER BY or the FILTER of another one."""

    sqlstate = "42803"


class InvalidRecursion(UnsupportedFeature):
    """A recursive query reads itself in another place than its step, or more than once."""

    sqlstate = "42P19"


class FunctionLeftOut(FunctionUnknown):
    """A statement calls a function that PostgreSQL has, and that is not supported."""

    sqlstate = "0A000"


class AmbiguousColumn(CrateError):
    code, sqlstate, label = 4006, "42702", "AmbiguousColumnException"


class OperationOnInaccessibleRelation(CrateError):
    """The relation does not support or currently allow the operation."""

    code, sqlstate, label = 4007, "42809", "OperationOnInaccessibleRelationException"


class InvalidColumnName(CrateError):
    code, sqlstate, label = 4008, "42602", "InvalidColumnNameException"


class DependentObjects(CrateError):
    """An object cannot be dropped because other objects depend on it."""

    code, sqlstate, label = 40013, "2BP01", "DependentObjectsExists"


class VersioningValidation(CrateError):
    """A statement uses ``_version``, ``_seq_no`` or ``_primary_term`` in an unsupported way."""

    code, sqlstate, label = 4003, "0A000", "VersioningValidationException"


# --- 401 / 403 -------------------------------------------------------------------------------------------------------


class Unauthorized(CrateError):
    """The client could not be authenticated."""

    code, sqlstate, label = 4010, "28000", "UnauthorizedException"
    is_refusal = True


class MissingPrivilege(CrateError):
    code, sqlstate, label = 4011, "42501", "MissingPrivilegeException"
    is_refusal = True


class ReadOnlyNode(CrateError):
    code, sqlstate, label = 4031, "25006", "ReadOnlyException"


class RelationClosed(CrateError):
    code, sqlstate, label = 4032, "55000", "OperationOnInaccessibleRelationException"


class ClusterBlock(CrateError):
    """An operation is blocked because there is no master, a disk is full or the table is read-only."""

    code, sqlstate, label = 4030, "55000", "ClusterBlockException"


class PartitionBlocked(CrateError):
    """An operation is blocked by a ``blocks.*`` setting of a single partition."""

    code, sqlstate, label = 4035, "55000", "ClusterBlockException"


class PartitionCold(PartitionBlocked):
    """A write is refused because its partition is in a repository or on its way there. Waiting does not help."""


# --- 404 -------------------------------------------------------------------------------------------------------------


class RelationUnknown(CrateError):
    code, sqlstate, label = 4041, "42P01", "RelationUnknown"


class ColumnUnknown(CrateError):
    code, sqlstate, label = 4043, "42703", "ColumnUnknownException"


class TypeUnknown(CrateError):
    code, sqlstate, label = 4044, "42704", "TypeUnknown"


class SchemaUnknown(CrateError):
    code, sqlstate, label = 4045, "3F000", "SchemaUnknownException"


class RoleAlreadyExists(CrateError):
    code, sqlstate, label = 4099, "42710", "RoleAlreadyExistsException"


class RoleUnknown(CrateError):
    code, sqlstate, label = 40410, "42704", "RoleUnknownException"


class InvalidRole(RoleUnknown):
    """The setting ``role`` names no role."""

    sqlstate = "22023"


class PartitionUnknown(CrateError):
    code, sqlstate, label = 4046, "42704", "PartitionUnknownException"


class RepositoryUnknown(CrateError):
    code, sqlstate, label = 4047, "42704", "RepositoryMissingException"


class SnapshotUnknown(CrateError):
    code, sqlstate, label = 4048, "42704", "SnapshotMissingException"


class UserFunctionUnknown(CrateError):
    code, sqlstate, label = 4049, "42883", "UserDefinedFunctionUnknownException"


class ResourceUnknown(CrateError):
    """An object without a more specific error, such as a blob or foreign server, does not exist."""

    code, sqlstate, label = 4040, "42704", "ResourceNotFoundException"


class ResizeFailed(CrateError):
    """A table could not be resized or rewritten. The table is unchanged."""

    code, sqlstate, label = 5000, "55000", "IllegalStateException"


class PublicationUnknown(CrateError):
    code, sqlstate, label = 5000, "42704", "PublicationUnknownException"


class SubscriptionUnknown(CrateError):
    code, sqlstate, label = 5000, "42704", "SubscriptionUnknownException"


class PublicationAlreadyExists(CrateError):
    code, sqlstate, label = 5000, "42710", "PublicationAlreadyExistsException"


class SubscriptionAlreadyExists(CrateError):
    code, sqlstate, label = 5000, "42710", "SubscriptionAlreadyExistsException"


class SubscriptionRefused(CrateError):
    """The connection string of a subscription is invalid, or the publisher returned an error."""

    code, sqlstate, label = 5000, "22023", "CreateSubscriptionException"


class PublisherUnreachable(CrateError):
    code, sqlstate, label = 5000, "08001", "ConnectTransportException"


class SettingUnknown(SQLParseError):
    """A session, cluster or table setting this server does not have."""

    sqlstate = "42704"


class DocumentMissing(CrateError):
    code, sqlstate, label = 40411, "02000", "DocumentMissingException"


# --- 409 -------------------------------------------------------------------------------------------------------------


class DuplicateKey(CrateError):
    code, sqlstate, label = 4091, "23505", "DuplicateKeyException"


class VersionConflict(CrateError):
    """A concurrent change to a row or to cluster metadata conflicts with this operation."""

    code, sqlstate, label = 4092, "40001", "VersionConflictException"


class TransactionAborted(VersionConflict):
    """The database has rolled back a transaction, for example after a failover. Running it again can succeed."""


class TransactionNeeded(VersionConflict):
    """A table has got a foreign key just before a statement without a transaction began. Nothing was written."""


class RowMoved(VersionConflict):
    """Another transaction has changed the key of a row that a statement has found, and the statement cannot follow."""


class ViewLost(VersionConflict):
    """The rows that a statement has pinned can no longer be read."""


class DeadlockDetected(VersionConflict):
    sqlstate = "40P01"


class LockNotAvailable(VersionConflict):
    sqlstate = "55P03"


class TransactionTooLarge(StatementTooLong):
    """The rows of a transaction would not fit into one commit record."""


class CommitUnknown(CrateError):
    """A transaction may have committed. Unlike after OutcomeUnknown, asking another copy cannot settle that."""

    code, sqlstate, label = 5030, "40003", "CommitUnknownException"


class RelationAlreadyExists(CrateError):
    code, sqlstate, label = 4093, "42P07", "RelationAlreadyExists"


class SchemaAlreadyExists(CrateError):
    code, sqlstate, label = 40910, "42P06", "SchemaAlreadyExists"


class DatabaseAlreadyExists(CrateError):
    """CREATE DATABASE names a database that exists."""

    code, sqlstate, label = 40910, "42P04", "DatabaseAlreadyExists"


class DatabaseUnknown(CrateError):
    """CREATE DATABASE has made no database of this name, or it has been dropped."""

    code, sqlstate, label = 4045, "3D000", "DatabaseUnknown"


class DatabaseInUse(CrateError):
    """A session has tried to drop the database to which it is connected."""

    code, sqlstate, label = 4000, "55006", "DatabaseInUse"


class RepositoryAlreadyExists(CrateError):
    code, sqlstate, label = 4095, "42710", "RepositoryAlreadyExistsException"


class InvalidSnapshotName(CrateError):
    code, sqlstate, label = 4096, "42602", "InvalidSnapshotNameException"


class SnapshotAlreadyExists(InvalidSnapshotName):
    sqlstate = "42710"


class PartitionAlreadyExists(CrateError):
    code, sqlstate, label = 4097, "42710", "PartitionAlreadyExistsException"


class RestoreIncompatible(CrateError):
    """A partition cannot be restored because its columns differ from those of the target table."""

    code, sqlstate, label = 40911, "42804", "TableSchemaIncompatibleException"


class DuplicateObject(CrateError):
    code, sqlstate, label = 40910, "42710", "DuplicateObjectException"


# --- 413 / 429 -------------------------------------------------------------------------------------------------------


class BodyTooLarge(CrateError):
    code, sqlstate, label = 4130, "54000", "TooLongFrameException"


class TooManyRequests(CrateError):
    """A limit on connections, running statements, waiting writes or a session's objects was reached."""

    code, sqlstate, label = 4290, "53300", "EsRejectedExecutionException"


# --- 500 / 503 -------------------------------------------------------------------------------------------------------


class InternalError(CrateError):
    """A bug. The message names the job, so that the log can be searched, and never includes text from the engine."""


class ViewCycle(SQLParseError):
    """A view reads itself, directly or through other views."""

    sqlstate = "42P17"


class ObjectInUse(SQLParseError):
    """An object cannot be dropped because another object uses it."""

    sqlstate = "2BP01"


class ServerAlreadyExists(CrateError):
    code, sqlstate, label = 40910, "42710", "ServerAlreadyExistsException"


class ScriptFailed(CrateError):
    """A user-defined function raised an error or cannot be compiled."""

    code, sqlstate, label = 5000, "38000", "ScriptException"


class ScriptStopped(ScriptFailed):
    """A user-defined function exceeded a limit or crashed. This fails the whole statement, not just one row."""

    sqlstate = "54000"


class RemoteFailed(CrateError):
    """A remote file server or database is unreachable or refused the request."""

    code, sqlstate, label = 5000, "HV000", "RemoteServerException"


class OutputFailed(CrateError):
    """A file of COPY TO could not be written; the message gives the reason."""

    code, sqlstate, label = 5000, "58030", "UnhandledServerException"


class RepositoryFailed(CrateError):
    """A repository could not be read or written, or is not allowed; the message gives the reason, without secrets."""

    code, sqlstate, label = 5000, "58030", "RepositoryException"


class StoreUnavailable(RepositoryFailed):
    """A repository is unreachable, overloaded or has broken off its reply, so the same request may succeed later."""


class ColdUnavailable(CrateError):
    """The repository of a cold partition did not deliver what a statement needs. The statement may be repeated."""

    code, sqlstate, label = 5030, "58030", "ColdPartitionUnavailableException"


class RepositoryUnverified(CrateError):
    """Some nodes cannot access a repository."""

    code, sqlstate, label = 5006, "58030", "RepositoryVerificationException"


class RepositoryInUse(CrateError):
    """A snapshot is being written to the repository or restored from it."""

    code, sqlstate, label = 5000, "55006", "IllegalStateException"


class SnapshotFailed(CrateError):
    """A snapshot that the client waited for failed and holds no data. The message gives the reason."""

    code, sqlstate, label = 5004, "58030", "CreateSnapshotException"


class RestoreFailed(CrateError):
    """A restore was refused or failed. The message gives the reason and what to do next."""

    code, sqlstate, label = 5000, "58030", "SnapshotRestoreException"


class RestoredSnapshotUnknown(RestoreFailed):
    """The snapshot to restore does not exist."""

    sqlstate = "42704"


class RowOverflow(CrateError):
    """An overflow or division by zero occurred while processing rows. In a constant it is a SQLParseError instead."""

    code, sqlstate, label = 5000, "22003", "ArithmeticException"


class RowDivisionByZero(RowOverflow):
    """A division by zero occurred while processing rows, as opposed to in a constant."""

    sqlstate = "22012"


class CardinalityViolation(CrateError):
    """A scalar subquery returned more than one row, or a MERGE or an upsert would change a row twice."""

    code, sqlstate, label = 4004, "21000", "UnsupportedFeatureException"


class RaisedException(CrateError):
    """RAISE EXCEPTION has ended a block of PL/pgSQL. ERRCODE can give it another SQLSTATE."""

    code, sqlstate, label = 4000, "P0001", "IllegalArgumentException"


class PromqlEvaluationError(CrateError):
    """A valid PromQL expression cannot be evaluated on its data. The message is that of Prometheus."""

    code, sqlstate, label = 4000, "22000", "PromqlEvaluationException"


class ThinnedSamplesOverlap(PromqlEvaluationError):
    """Several nodes have thinned or evaluated one series. The handler node repeats the query with all samples."""


class CircuitBreaking(CrateError):
    """An operation would need more memory than its limit; the message names the limit and its size in bytes."""

    code, sqlstate, label = 5000, "53200", "CircuitBreakingException"
    #: True if the operation would fit in a node that used less memory for others. It is not sent to other nodes.
    is_node_full = False


class BroadcastTooLarge(CircuitBreaking):
    """A join's smaller side has far more rows than estimated. The handler node runs the query with another plan."""


class JobKilled(CrateError):
    code, sqlstate, label = 5005, "57014", "JobKilledException"


class StatementTimeout(JobKilled):
    """A statement exceeded ``statement_timeout``. This is a separate class because clients retry it differently."""


class ShardUnavailable(CrateError):
    """A shard has no copy on a live node; the message names table and shard."""

    code, sqlstate, label = 5002, "58000", "UnavailableShardsException"


class ShardFailed(CrateError):
    """A shard copy is damaged or its disk failed; the message gives the reason."""

    code, sqlstate, label = 5002, "58030", "ShardNotFoundException"


class CopiesBehind(ShardUnavailable):
    """Replicas have not received an operation in time, so it cannot be made visible yet. The request is retried."""


class PrimaryResigned(CopiesBehind):
    """The primary was demoted. Retry on the new primary, which decides what counts as replicated."""


class DiskFull(CrateError):
    code, sqlstate, label = 4030, "53100", "ClusterBlockException"


class SegmentBuildFailed(CrateError):
    """A shard copy cannot build a segment for a reason other than its disk. Its rows are kept, and it tries again."""

    code, sqlstate, label = 5030, "58000", "SegmentBuildFailedException"


class NotJoined(CrateError):
    """This node has not joined a cluster yet, so it has no catalog."""

    code, sqlstate, label = 5030, "57P03", "ClusterNotJoinedException"


class TooManyConnections(CrateError):
    """A user has reached their CONNECTION LIMIT. Over HTTP the status is 503, after which every agent tries again."""

    code, sqlstate, label = 5030, "53300", "TooManyConnectionsException"


class NodeStopping(CrateError):
    """The node is shutting down. The client should use another node."""

    code, sqlstate, label = 5030, "57P01", "NodeStoppingException"


class SessionLost(CrateError):
    """The state that an HTTP client has kept of its session cannot be restored."""

    code, sqlstate, label = 4000, "08003", "SessionLost"


class TemporaryRelationLost(CrateError):
    """A temporary table or view was removed without its session's knowledge, so the session has to end."""

    code, sqlstate, label = 5030, "57P01", "TemporaryRelationLostException"


#: The message for a client that requests a change while there is no master.
NO_MASTER: Final = "Master is not discovered: blocked by [SERVICE_UNAVAILABLE/2/no master]"


class NoMaster(CrateError):
    code, sqlstate, label = 5031, "57P03", "MasterNotDiscoveredException"


class NodeUnavailable(CrateError):
    code, sqlstate, label = 5032, "58000", "NodeNotConnectedException"


class PublicationTimeout(CrateError):
    """The cluster did not acknowledge a cluster state change in time. The outcome is unknown."""

    code, sqlstate, label = 5034, "40003", "ProcessClusterEventTimeoutException"


class OutcomeUnknown(CrateError):
    """The connection to the node that was doing the work broke. The work may or may not have been done."""

    code, sqlstate, label = 5030, "40003", "NodeDisconnectedException"


# --- PostgreSQL protocol ---------------------------------------------------------------------------------------------


class BadCopyData(CrateError):
    """The COPY data from a client is not in the format that the statement specifies."""

    code, sqlstate, label = 4000, "22P04", "SQLParseException"


class ProtocolViolation(CrateError):
    code, sqlstate, label = 4000, "08P01", "ProtocolViolation"


class InvalidStatementName(CrateError):
    """No prepared statement has the given name."""

    code, sqlstate, label = 4000, "26000", "IllegalArgumentException"


class DuplicateStatement(CrateError):
    """A prepared statement with the given name already exists."""

    code, sqlstate, label = 4000, "42P05", "IllegalArgumentException"


class InvalidCursorName(CrateError):
    """No portal has the given name."""

    code, sqlstate, label = 4000, "34000", "IllegalArgumentException"


class CursorUnknown(SQLParseError):
    sqlstate = "34000"


class CursorExists(CrateError):
    code, sqlstate, label = 5000, "42P03", "IllegalStateException"


class CursorIsForwardOnly(SQLParseError):
    sqlstate = "55000"


class ReadOnlyTransaction(SQLParseError):
    """A write was attempted in a READ ONLY transaction block."""

    sqlstate = "25006"


class SavepointUnknown(SQLParseError):
    """The transaction block has no savepoint with the given name."""

    sqlstate = "3B001"


class NoTemporarySchema(UnsupportedFeature):
    """The session has no schema for temporary tables. A session that is allowed one creates it and retries."""


class SequenceExhausted(SQLParseError):
    """A sequence has no values left."""

    sqlstate = "2200H"


class ViewNotPopulated(OperationOnInaccessibleRelation):
    """A query reads a materialized view that was created or last refreshed WITH NO DATA."""

    sqlstate = "55000"


class NothingDrawn(SQLParseError):
    """``currval`` or ``lastval`` was called before the session's first ``nextval``."""

    label = "IllegalStateException"
    sqlstate = "55000"


class GeneratedAlways(SQLParseError):
    """A statement supplies a value for a column that is GENERATED ALWAYS AS IDENTITY."""

    sqlstate = "428C9"


class ActiveTransaction(CrateError):
    code, sqlstate, label = 4000, "25001", "ActiveTransaction"


class NoActiveTransaction(CrateError):
    code, sqlstate, label = 4000, "25P01", "NoActiveTransaction"


class IdleTransactionTimeout(CrateError):
    code, sqlstate, label = 4000, "25P03", "IdleTransactionTimeout"


class InFailedTransaction(CrateError):
    code, sqlstate, label = 4000, "25P02", "InFailedTransaction"


# --- expected conditions ---------------------------------------------------------------------------------------------


#: The reason recorded for a statement that was cancelled because its client disconnected. Only sys.jobs_log shows it.
CLIENT_DISCONNECTED: Final = "Job killed. client disconnected"
#: PostgreSQL's message for InFailedTransaction.
BLOCK_ABORTED: Final = "current transaction is aborted, commands ignored until end of transaction block"


class Condition(Exception):
    """An expected event in a healthy cluster. The code that retries or reports it catches it; clients never see it."""


class PeerUnavailable(Condition):
    """A peer node is not connected, or its connection broke while the request was in flight.

    ``sent`` is True if the request may have reached the peer, so that the outcome is unknown.
    """

    def __init__(self, node_id: str, *, sent: bool) -> None:
        super().__init__(f"node {node_id} is not reachable")
        self.node_id = node_id
        self.sent = sent


class RequestTimeout(Condition):
    """A request to a peer timed out. It may or may not have been executed."""


class StaleRouting(Condition):
    """The receiving node does not hold the shard, or no longer does. Wait for a newer cluster state and route again."""


class UnknownSeries(StaleRouting):
    """Rows refer to series that the receiving copy lacks. Nothing was written; send them again with their labels."""


def describe_missing_extra(what: str, extra: str) -> str:
    """Return the message for a feature whose optional dependencies are missing. ``what`` is its subject."""
    # The advice names a directory, because the package with our name on PyPI belongs to another project.
    return f"{what} needs the extra '{extra}' on every node. In your checkout of cratepy, run: pip install '.[{extra}]'"


def upgrade_needed(what: str) -> UnsupportedFeature:
    """Return the error for a feature that an older node of the cluster lacks. ``what`` is the message's subject."""
    message = f"{what} cannot be used until all nodes of the cluster are upgraded"
    return UnsupportedFeature(message, obstacle=Obstacle.UPGRADE)


def first_cause(raised: BaseException) -> BaseException:
    """Return the exception to report for an exception group: its first CrateError, or else its first exception.

    An exception that is not a group is returned unchanged.
    """
    if not isinstance(raised, BaseExceptionGroup):
        return raised
    causes = [first_cause(member) for member in raised.exceptions]
    return next((cause for cause in causes if isinstance(cause, CrateError)), causes[0])


def drop_tracebacks(raised: BaseException) -> None:
    """Remove the tracebacks of an exception that has been dealt with, and of its causes.

    Their frames hold requests and mapped segments, and often the exception too, so all that would live until the next
    collection of cycles.
    """
    pending, seen = [raised], set[int]()
    while pending:
        if id(error := pending.pop()) not in seen:
            seen.add(id(error))
            error.__traceback__ = None
            pending += filter(None, (error.__cause__, error.__context__))
            pending += error.exceptions if isinstance(error, BaseExceptionGroup) else ()


def suggest_name(name: str, known: Iterable[str]) -> str:
    """Return ". Did you mean …?" with the known name that is closest to a mistyped one, or "" if none is close."""
    from difflib import get_close_matches

    # A much longer name is never close, and comparing it would be slow.
    candidates = [candidate for candidate in known if len(name) < 2 * len(candidate)]
    matches = get_close_matches(name.lower(), candidates, n=1, cutoff=0.8) if candidates else ()
    return f". Did you mean {matches[0]}?" if matches else ""


def _all_client_errors(root: type[CrateError] = CrateError) -> tuple[type[CrateError], ...]:
    """Return ``root`` and all of its direct and indirect subclasses."""
    found: list[type[CrateError]] = [root]
    for subclass in root.__subclasses__():
        found.extend(_all_client_errors(subclass))
    return tuple(found)


#: The client error classes by name, so that an error keeps its class when it is sent to another node.
CLIENT_ERRORS: Final[dict[str, type[CrateError]]] = {cls.__name__: cls for cls in _all_client_errors()}


#: The wording from which a receiving node restores the fault and the subject of a row's error.
_WIRE_WORDING: Final[tuple[tuple[type[CrateError], re.Pattern[str], Fault | None], ...]] = (
    (NotNullViolation, re.compile("A primary key value must not be NULL"), Fault.NULL_KEY),
    (NotNullViolation, re.compile('"(?P<subject>.{1,1000}?)" must not be null'), None),
    (DuplicateKey, re.compile('^the new values violate unique constraint "(?P<subject>.{1,1000}?)": '), None),
    (CheckViolation, re.compile(r"Failed CONSTRAINT (?P<subject>.{1,1000}?) CHECK \("), None),
    (ValueConversionError, re.compile("^Cannot cast value `"), Fault.INVALID_VALUE),
    (ValueConversionError, re.compile(r"' is too long for the \w+ type of length: \d+$"), Fault.WRONG_LENGTH),
    (SQLParseError, re.compile(r"' is too long for the \w+ type of length: \d+$"), Fault.WRONG_LENGTH),
    (SQLParseError, re.compile(r"^bit string length \d+ does not match type"), Fault.WRONG_LENGTH),
    (PartitionBlocked, re.compile(r"read_only_allow_delete\] is set$"), Fault.FULL_DISK),
)


def error_to_wire(error: CrateError) -> tuple[str, str]:
    """Return the error as (class name, message), for sending to another node."""
    return type(error).__name__, error.message


def error_from_wire(name: str, message: str) -> CrateError:
    """Rebuild an error that another node raised.

    An unknown class name, from a newer node, gives an InternalError with the same message. All versions send only
    the class and the message, so this is the one place that reads a message, to restore ``fault`` and ``subject``.
    """
    kind = CLIENT_ERRORS.get(name, InternalError)
    for sent, wording, fault in _WIRE_WORDING:
        if kind is sent and (found := wording.search(message)):
            return kind(message, fault=fault, subject=found.groupdict().get("subject"))
    return kind(message)
