"""Every error a client, a peer or a retry loop can meet, with its codes.

Three kinds, and only the first is ever shown to a client as it is:

* **Told to the client**: subclasses of :class:`CrateError`. Each carries CrateDB's error code (the HTTP status is its
  first three digits), PostgreSQL's SQLSTATE and the class name that CrateDB prints in front of the message. Where
  CrateDB answers ``XX000`` for something PostgreSQL has a code for, PostgreSQL's code is used.
* **Expected conditions**: subclasses of :class:`Condition`; caught where the retry or report policy lives.
* **Bugs**: everything else. The job edge logs them with a traceback and answers :class:`InternalError`.

Only this module knows codes; only ``protocols`` knows how they look on the wire. Names and codes: CrateDB's
``HttpErrorStatus`` and ``PGErrorStatus`` (docs: interfaces/http, "Error codes").
"""

from __future__ import annotations

from typing import ClassVar, Final


class CrateError(Exception):
    """An error told to the client: a message, CrateDB's code, PostgreSQL's SQLSTATE.

    ``position`` is the 1-based character position in the statement, if the error has a place there.
    """

    code: ClassVar[int] = 5000
    sqlstate: ClassVar[str] = "XX000"
    #: The class name CrateDB prints in ``Name[message]``.
    label: ClassVar[str] = "InternalError"

    def __init__(self, message: str, *, position: int | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.position = position

    @property
    def http_status(self) -> int:
        """The HTTP status: the first three digits of the code."""
        return int(str(self.code)[:3])

    @property
    def labelled(self) -> str:
        """``Name[message]``, as CrateDB prints it over HTTP."""
        return f"{self.label}[{self.message}]"


# --- 400: the statement or its values --------------------------------------------------------------------------------


class BadRequest(CrateError):
    code, sqlstate, label = 40000, "22023", "IllegalArgumentException"


class BadCopyFileFormat(BadRequest):
    """A file for COPY FROM whose contents are not what its format has."""

    sqlstate = "22P04"


class ParsingError(CrateError):
    """Syntax error; the message starts with ``line L:C: ``."""

    code, sqlstate, label = 4000, "42601", "ParsingException"


class SQLParseError(CrateError):
    """A statement that parses but cannot be right (CrateDB's SQLParseException)."""

    code, sqlstate, label = 4000, "42601", "SQLParseException"


class StatementTooLong(SQLParseError):
    sqlstate = "54000"


class StatementTooComplex(SQLParseError):
    sqlstate = "54001"


class RequestError(CrateError):
    """An HTTP body that is no request (CrateDB's SQLParseSourceException)."""

    code, sqlstate, label = 4000, "08P01", "SQLParseSourceException"


class AnalyzerUnknown(CrateError):
    code, sqlstate, label = 4001, "42704", "AnalyzerUnknownException"


class InvalidRelationName(CrateError):
    code, sqlstate, label = 4002, "42602", "InvalidRelationName"


class ColumnValidation(CrateError):
    code, sqlstate, label = 4003, "22000", "ColumnValidationException"


class ConversionError(SQLParseError):
    """A constant that cannot be cast to the type wanted."""

    sqlstate = "22P02"


class ValueConversionError(CrateError):
    """A value of a row that cannot be cast to the type wanted."""

    code, sqlstate, label = 4000, "22P02", "ConversionException"


class NotUtf8(SQLParseError):
    """A text with bytes that stand for no character."""

    sqlstate = "22021"


class DivisionByZero(SQLParseError):
    sqlstate = "22012"


class NumericOverflow(SQLParseError):
    sqlstate = "22003"


class TypeMismatch(SQLParseError):
    sqlstate = "42804"


class GroupingError(SQLParseError):
    """A column or an aggregate where the groups have no value for it."""

    sqlstate = "42803"


class NotNullViolation(SQLParseError):
    sqlstate = "23502"


class CheckViolation(SQLParseError):
    sqlstate = "23514"


class UnsupportedFeature(CrateError):
    code, sqlstate, label = 4004, "0A000", "UnsupportedFeatureException"


class FunctionUnknown(UnsupportedFeature):
    """``Unknown function: f(…)`` and ``Invalid arguments in: f(…) with (…)``."""

    sqlstate, label = "42883", "UnsupportedFunctionException"


class AmbiguousColumn(CrateError):
    code, sqlstate, label = 4006, "42702", "AmbiguousColumnException"


class AmbiguousAlias(CrateError):
    code, sqlstate, label = 4006, "42712", "AmbiguousColumnAliasException"


class OperationOnInaccessibleRelation(CrateError):
    code, sqlstate, label = 4007, "42809", "OperationOnInaccessibleRelationException"


class InvalidColumnName(CrateError):
    code, sqlstate, label = 4008, "42602", "InvalidColumnNameException"


class DependentObjects(CrateError):
    code, sqlstate, label = 40013, "2BP01", "DependentObjectsExists"


class VersioningValidation(CrateError):
    code, sqlstate, label = 4003, "0A000", "VersioningValidationException"


# --- 401 / 403 -------------------------------------------------------------------------------------------------------


class Unauthorized(CrateError):
    code, sqlstate, label = 4010, "28000", "UnauthorizedException"


class MissingPrivilege(CrateError):
    code, sqlstate, label = 4011, "42501", "MissingPrivilegeException"


class ReadOnlyNode(CrateError):
    code, sqlstate, label = 4031, "25006", "ReadOnlyException"


class RelationClosed(CrateError):
    code, sqlstate, label = 4032, "55000", "OperationOnInaccessibleRelationException"


class ClusterBlock(CrateError):
    """An operation refused by a block: no master, disk full, table read-only."""

    code, sqlstate, label = 4030, "55000", "ClusterBlockException"


class PartitionBlocked(CrateError):
    """An operation that a block of a single partition refuses (``blocks.*``)."""

    code, sqlstate, label = 4035, "55000", "ClusterBlockException"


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


class PartitionUnknown(CrateError):
    code, sqlstate, label = 4046, "42704", "PartitionUnknownException"


class RepositoryUnknown(CrateError):
    code, sqlstate, label = 4047, "42704", "RepositoryMissingException"


class SnapshotUnknown(CrateError):
    code, sqlstate, label = 4048, "42704", "SnapshotMissingException"


class UserFunctionUnknown(CrateError):
    code, sqlstate, label = 4049, "42883", "UserDefinedFunctionUnknownException"


class ResourceUnknown(CrateError):
    code, sqlstate, label = 4040, "42704", "ResourceNotFoundException"


class ResizeFailed(CrateError):
    """A table did not get another number of shards; it is as it was."""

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
    """A connection string that is wrong, or a publisher that answers with an error."""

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
    code, sqlstate, label = 4092, "40001", "VersionConflictException"


class RelationAlreadyExists(CrateError):
    code, sqlstate, label = 4093, "42P07", "RelationAlreadyExists"


class SchemaAlreadyExists(CrateError):
    code, sqlstate, label = 40910, "42P06", "SchemaAlreadyExists"


class RepositoryAlreadyExists(CrateError):
    code, sqlstate, label = 4095, "42710", "RepositoryAlreadyExistsException"


class InvalidSnapshotName(CrateError):
    code, sqlstate, label = 4096, "42602", "InvalidSnapshotNameException"


class SnapshotAlreadyExists(InvalidSnapshotName):
    sqlstate = "42710"


class PartitionAlreadyExists(CrateError):
    code, sqlstate, label = 4097, "42710", "PartitionAlreadyExistsException"


class RestoreIncompatible(CrateError):
    """A partition of a snapshot whose columns are not those of the table that it would become part of."""

    code, sqlstate, label = 40911, "42804", "TableSchemaIncompatibleException"


class DuplicateObject(CrateError):
    code, sqlstate, label = 40910, "42710", "DuplicateObjectException"


# --- 413 / 429 -------------------------------------------------------------------------------------------------------


class BodyTooLarge(CrateError):
    code, sqlstate, label = 4130, "54000", "TooLongFrameException"


class TooManyRequests(CrateError):
    code, sqlstate, label = 4290, "53300", "EsRejectedExecutionException"


# --- 500 / 503 -------------------------------------------------------------------------------------------------------


class InternalError(CrateError):
    """A bug. The message names the job so that the log can be searched; it never shows engine text."""


class EngineError(CrateError):
    """An error of the local operators that has no better class."""

    label = "SQLExecutionException"


class ViewCycle(SQLParseError):
    """A view reads itself, directly or through other views."""

    sqlstate = "42P17"


class ObjectInUse(SQLParseError):
    sqlstate = "2BP01"


class ServerAlreadyExists(CrateError):
    code, sqlstate, label = 40910, "42710", "ServerAlreadyExistsException"


class ScriptFailed(CrateError):
    """A user's function has raised an error, or cannot be compiled."""

    code, sqlstate, label = 5000, "38000", "ScriptException"


class ScriptStopped(ScriptFailed):
    """It has reached a limit or crashed. That ends its statement, not only one row."""

    sqlstate = "54000"


class RemoteFailed(CrateError):
    """A server with files, or another database, cannot be reached or refuses."""

    code, sqlstate, label = 5000, "HV000", "RemoteServerException"


class OutputFailed(CrateError):
    """A file of COPY TO could not be written; the message gives the reason."""

    code, sqlstate, label = 5000, "58030", "UnhandledServerException"


class RepositoryFailed(CrateError):
    """A repository could not be read or written, or is not allowed; the message gives the reason, without secrets."""

    code, sqlstate, label = 5000, "58030", "RepositoryException"


class RepositoryUnverified(CrateError):
    """Some nodes cannot use a repository."""

    code, sqlstate, label = 5006, "58030", "RepositoryVerificationException"


class RepositoryInUse(CrateError):
    """A snapshot is just being made in it, or restored from it."""

    code, sqlstate, label = 5000, "55006", "IllegalStateException"


class SnapshotFailed(CrateError):
    """A snapshot that was waited for holds nothing; the message gives the reason."""

    code, sqlstate, label = 5004, "58030", "CreateSnapshotException"


class RestoreFailed(CrateError):
    """A snapshot cannot be restored, or was not; the message gives the reason, and what to do next."""

    code, sqlstate, label = 5000, "58030", "SnapshotRestoreException"


class RestoredSnapshotUnknown(RestoreFailed):
    sqlstate = "42704"


class RowOverflow(CrateError):
    """Overflow or division by zero met while rows are read (a constant one is a SQLParseError)."""

    code, sqlstate, label = 5000, "22003", "ArithmeticException"


class RowDivisionByZero(RowOverflow):
    sqlstate = "22012"


class CardinalityViolation(CrateError):
    """A scalar subquery that gave more than one row."""

    code, sqlstate, label = 4004, "21000", "UnsupportedFeatureException"


class CircuitBreaking(CrateError):
    """An operation would need more memory than its limit; the message names the limit and its size in bytes."""

    code, sqlstate, label = 5000, "53200", "CircuitBreakingException"


class JobKilled(CrateError):
    code, sqlstate, label = 5005, "57014", "JobKilledException"


class StatementTimeout(JobKilled):
    """``statement_timeout`` passed; the class is its own because clients retry it differently."""


class ShardUnavailable(CrateError):
    """A shard has no copy on a live node; the message names table and shard."""

    code, sqlstate, label = 5002, "58000", "UnavailableShardsException"


class ShardFailed(CrateError):
    """A shard copy is damaged or its disk failed; the message gives the reason."""

    code, sqlstate, label = 5002, "58030", "ShardNotFoundException"


class CopiesBehind(ShardUnavailable):
    """Replicas do not have what they should have by now, so nobody may see it yet; it is tried again."""


class PrimaryResigned(CopiesBehind):
    """Another copy leads now, and says what is confirmed: ask there."""


class DiskFull(CrateError):
    code, sqlstate, label = 4030, "53100", "ClusterBlockException"


class NotJoined(CrateError):
    """This node has not joined a cluster yet, so it cannot know what exists."""

    code, sqlstate, label = 5030, "57P03", "ClusterNotJoinedException"


class NodeStopping(CrateError):
    """The node is being stopped by its operator; another one will answer."""

    code, sqlstate, label = 5030, "57P01", "NodeStoppingException"


class TemporaryRelationLost(CrateError):
    """A temporary table or view was removed without its session's knowledge, so the session has to end."""

    code, sqlstate, label = 5030, "57P01", "TemporaryRelationLostException"


#: What clients are told that want something changed while there is no master.
NO_MASTER: Final = "Master is not discovered: blocked by [SERVICE_UNAVAILABLE/2/no master], reads go on"


class NoMaster(CrateError):
    code, sqlstate, label = 5031, "57P03", "MasterNotDiscoveredException"


class NodeUnavailable(CrateError):
    code, sqlstate, label = 5032, "58000", "NodeNotConnectedException"


class PublicationTimeout(CrateError):
    """The cluster did not confirm a state change in time; the outcome is unknown."""

    code, sqlstate, label = 5034, "40003", "ProcessClusterEventTimeoutException"


class OutcomeUnknown(CrateError):
    """The connection to the node doing the work broke; it may or may not have been done."""

    code, sqlstate, label = 5030, "40003", "NodeDisconnectedException"


# --- PostgreSQL protocol ---------------------------------------------------------------------------------------------


class BadCopyData(CrateError):
    """What a client sends for COPY is not in the format that the statement names."""

    code, sqlstate, label = 4000, "22P04", "SQLParseException"


class ProtocolViolation(CrateError):
    code, sqlstate, label = 4000, "08P01", "ProtocolViolation"


class InvalidStatementName(CrateError):
    code, sqlstate, label = 4000, "26000", "IllegalArgumentException"


class DuplicateStatement(CrateError):
    code, sqlstate, label = 4000, "42P05", "IllegalArgumentException"


class InvalidCursorName(CrateError):
    code, sqlstate, label = 4000, "34000", "IllegalArgumentException"


class CursorUnknown(SQLParseError):
    sqlstate = "34000"


class CursorExists(CrateError):
    code, sqlstate, label = 5000, "42P03", "IllegalStateException"


class CursorIsForwardOnly(SQLParseError):
    sqlstate = "55000"


class ReadOnlyTransaction(SQLParseError):
    """A write in a block that was begun READ ONLY."""

    sqlstate = "25006"


class SavepointUnknown(SQLParseError):
    """No savepoint of the block has that name."""

    sqlstate = "3B001"


class NoTemporarySchema(UnsupportedFeature):
    """The session has no schema for temporary tables; one that may have it makes it and tries again."""


class SequenceExhausted(SQLParseError):
    """A sequence has given its last number."""

    sqlstate = "2200H"


class NothingDrawn(SQLParseError):
    """``currval`` or ``lastval`` before the first ``nextval`` of the session."""

    label = "IllegalStateException"
    sqlstate = "55000"


class GeneratedAlways(SQLParseError):
    """A value for a column that is GENERATED ALWAYS AS IDENTITY."""

    sqlstate = "428C9"


class InFailedTransaction(CrateError):
    code, sqlstate, label = 4000, "25P02", "InFailedTransaction"


# --- expected conditions ---------------------------------------------------------------------------------------------


#: Why a statement was stopped whose client went away; seen in sys.jobs_log only.
CLIENT_HUNG_UP: Final = "Job killed. client disconnected"


class Condition(Exception):
    """Something that happens in a healthy cluster; caught where the policy for it lives, never shown raw."""


class PeerUnavailable(Condition):
    """The node is not connected, or its connection broke with the request in flight.

    ``sent`` tells whether the request may have reached the peer (outcome unknown) or surely has not.
    """

    def __init__(self, node_id: str, *, sent: bool) -> None:
        super().__init__(f"node {node_id} is not reachable")
        self.node_id = node_id
        self.sent = sent


class RequestTimeout(Condition):
    """A request to a peer passed its deadline; whether it was done is unknown."""


class StaleRouting(Condition):
    """The node asked does not hold the shard (any more): wait for a newer cluster state and route again."""


def first_cause(raised: BaseException) -> BaseException:
    """Of a group: the first error meant for clients, else the first of all."""
    if not isinstance(raised, BaseExceptionGroup):
        return raised
    causes = [first_cause(member) for member in raised.exceptions]
    return next((cause for cause in causes if isinstance(cause, CrateError)), causes[0])


def _all_client_errors(root: type[CrateError] = CrateError) -> tuple[type[CrateError], ...]:
    found: list[type[CrateError]] = [root]
    for subclass in root.__subclasses__():
        found.extend(_all_client_errors(subclass))
    return tuple(found)


#: Class name → class: how an error keeps its class on the way from one node to another.
CLIENT_ERRORS: Final[dict[str, type[CrateError]]] = {cls.__name__: cls for cls in _all_client_errors()}


def error_to_wire(error: CrateError) -> tuple[str, str]:
    """The error as (class name, message), for another node."""
    return type(error).__name__, error.message


def error_from_wire(name: str, message: str) -> CrateError:
    """The error another node raised; an unknown class (a newer node) becomes an InternalError with the same text."""
    return CLIENT_ERRORS.get(name, InternalError)(message)
