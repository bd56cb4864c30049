"""Turns logins, refusals and statements into entries of the audit log, with their secrets masked.

All methods run on the event loop, and none waits or raises, so the audit log never delays or fails a statement.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from enum import Enum, auto
from typing import Any, Final

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.model.catalog.inferred_changes import InferredChange
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.masking import mask_error, mask_tokens, split_secrets
from cratepy.model.plan.audit_events import AuditEvent
from cratepy.runtime.clock import Clock
from cratepy.statements.audit.entries import Actor, AuditEntry
from cratepy.statements.audit.queue import AuditQueue
from cratepy.statements.audit.repeats import Repeats

#: The period in which repeated events are only counted, and the longer one for logins over HTTP and gRPC.
AUDIT_PERIOD_S: Final = 60.0
AUDIT_HTTP_LOGIN_PERIOD_S: Final = 600.0
#: The different events of one type that get their own rows in a period, for all clients of a node together.
AUDIT_KINDS_MAX: Final = 2_000
AUDIT_FAILED_LOGIN_KINDS_MAX: Final = 300
#: True in the task of a statement that will be recorded. The steps that it runs get no entries of their own.
_IS_IN_CHANGE: Final = ContextVar("is_in_change", default=False)
_INTERRUPTED: Final = "The statement was interrupted, and may have taken effect"
_WITHHELD: Final = "The statement has failed. Its error is not shown, because it may quote a parameter"


class Reach(Enum):
    """What a change has affected. Only those that can affect other users are sure to get a row each."""

    NOTHING = auto()
    #: The user's own statements, sessions or account.
    OWN = auto()
    OTHERS = auto()


class Change:
    """What the caller of :meth:`AuditRecorder.record_change` has learnt about the outcome."""

    reach = Reach.OTHERS
    failure: CrateError | None = None


class AuditRecorder:
    """The audit log of one node, up to its queue. It records nothing unless ``is_enabled`` is set."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.is_enabled = False
        self._is_stopping = False
        self.queue = AuditQueue(clock)
        self._repeats = {
            event: Repeats(period_s=AUDIT_PERIOD_S, kinds_max=AUDIT_KINDS_MAX)
            for event in (AuditEvent.LOGIN, AuditEvent.LOGOUT, AuditEvent.REFUSAL, AuditEvent.SLOW)
        }
        self._repeats[AuditEvent.FAILED_LOGIN] = Repeats(
            period_s=AUDIT_PERIOD_S, kinds_max=AUDIT_FAILED_LOGIN_KINDS_MAX
        )
        self._minor_changes = {
            reach: Repeats(period_s=AUDIT_PERIOD_S, kinds_max=AUDIT_KINDS_MAX) for reach in (Reach.NOTHING, Reach.OWN)
        }
        #: Many agents log in again for each request.
        self._http_logins = Repeats(period_s=AUDIT_HTTP_LOGIN_PERIOD_S, kinds_max=AUDIT_KINDS_MAX)

    def switch(self, *, is_enabled: bool) -> None:
        """Begin or end the recording, and record that."""
        self.is_enabled = is_enabled
        self.end_periods(are_all_over=True)
        self._add(AuditEvent.START if is_enabled else AuditEvent.STOP, Actor())

    def prepare_for_stop(self) -> None:
        """Queue all counts, and record once that the node stops. Statements that end later are still recorded."""
        self.end_periods(are_all_over=True)
        if self.is_enabled and not self._is_stopping:
            self._is_stopping = True
            self._add(AuditEvent.STOP, Actor())

    def end_periods(self, *, are_all_over: bool = False) -> None:
        """Queue the counts of repeated events whose period is over."""
        now = self._clock.monotonic()
        for repeats in (*self._repeats.values(), *self._minor_changes.values(), self._http_logins):
            if repeats.ends_at is not None and (are_all_over or now >= repeats.ends_at):
                for entry in repeats.end_period():
                    self.queue.add(entry)

    def record_login(self, actor: Actor) -> None:
        """Record that a client has logged in."""
        if self.is_enabled:
            self._add(AuditEvent.LOGIN, actor)

    def record_logout(self, actor: Actor, *, error: str | None) -> None:
        """Record that a user has logged out of the console. ``error`` says why the login may still be valid."""
        if self.is_enabled:
            self._add(AuditEvent.LOGOUT, actor, error=error)

    def record_failed_login(self, user: str, error: CrateError, *, address: str, protocol: str) -> None:
        """Record a refused login. ``user`` is the name that the client has claimed, which can be any text."""
        if self.is_enabled:
            # A client may send its token or its whole connection string as the name.
            name, secrets = split_secrets(user[: limits.AUDIT_TEXT_CHARS_MAX])
            reason = mask_error(mask_tokens(error.message[: limits.AUDIT_TEXT_CHARS_MAX]), secrets)
            name, reason = _shorten(name, limits.LOG_TEXT_CHARS_MAX), _shorten(reason, limits.LOG_TEXT_CHARS_MAX)
            actor = Actor(username=name or None, address=address or None, protocol=protocol)
            self._add(AuditEvent.FAILED_LOGIN, actor, error=reason)

    def record_refusal(self, actor: Actor, request: str, error: CrateError) -> None:
        """Record the error of a reply if it is a refusal, with its statement or else with the request."""
        if self.is_enabled and error.is_refusal and not error.is_audited:
            error.is_audited = True
            text, parameters = error.refused_statement or (request, ())
            self._add_statement(AuditEvent.REFUSAL, actor, text, parameters, error.message, None)

    def record_statement(
        self, event: AuditEvent, actor: Actor, text: str, parameters: Sequence[Any], *, error: str | None, took_s: float
    ) -> None:
        """Record a finished statement, unless it is a step of a change that will be recorded as a whole."""
        if self.is_enabled and not _IS_IN_CHANGE.get():
            self._add_statement(event, actor, text, parameters, error, round(took_s * 1000))

    def record_inferred_change(self, actor: Actor, change: InferredChange) -> None:
        """Record the columns that a write has added or widened."""
        if self.is_enabled and (text := change.describe()) is not None:
            shown = _shorten(mask_tokens(text), limits.STATEMENT_CHARS_MAX)
            self._add(AuditEvent.SCHEMA, actor, statement=shown, error=None if change.is_confirmed else _INTERRUPTED)

    def record_undo(self, user: str, statements: Sequence[str]) -> None:
        """Record that some statements of DDL, whose own entries show no error, have been rolled back."""
        if self.is_enabled:
            shown = _shorten(mask_tokens(f"ROLLBACK -- of {'; '.join(statements)}"), limits.STATEMENT_CHARS_MAX)
            self._add(AuditEvent.SCHEMA, Actor(username=user), statement=shown)

    def record_retention(self, text: str) -> None:
        """Record that retention has dropped a partition, or has begun to move one."""
        if self.is_enabled:
            shown = _shorten(mask_tokens(text), limits.STATEMENT_CHARS_MAX)
            self._add(AuditEvent.RETENTION, Actor(protocol="retention"), statement=shown)

    @contextlib.contextmanager
    def record_change(self, event: AuditEvent, actor: Actor, text: str, parameters: Sequence[Any]) -> Iterator[Change]:
        """Record the statement that the block runs, however it ends, even if it switches the log on or off."""
        change = Change()
        if _IS_IN_CHANGE.get():
            yield change
            return
        was_enabled, started, token = self.is_enabled, self._clock.monotonic(), _IS_IN_CHANGE.set(True)
        failure: str | None = _INTERRUPTED
        try:
            yield change
            failure = None
        except CrateError as error:
            change.failure, error.is_audited = error, True
            raise
        finally:
            _IS_IN_CHANGE.reset(token)
            if change.failure is not None:
                failure, event = change.failure.message, AuditEvent.REFUSAL if change.failure.is_refusal else event
            if was_enabled or self.is_enabled:
                took_ms = round((self._clock.monotonic() - started) * 1000)
                reach = Reach.OTHERS if actor.username == SUPERUSER else change.reach
                self._add_statement(event, actor, text, parameters, failure, took_ms, reach=reach)

    def _add_statement(
        self,
        event: AuditEvent,
        actor: Actor,
        text: str,
        parameters: Sequence[Any],
        error: str | None,
        duration_ms: int | None,
        *,
        reach: Reach = Reach.OTHERS,
    ) -> None:
        """Mask a statement and its error, and add the entry. A change keeps its whole text: padding hides nothing."""
        shown, secrets = split_secrets(text[: limits.STATEMENT_CHARS_MAX])
        if error is not None:
            values = _list_parameter_texts(parameters)
            error = (
                _WITHHELD if values is None else mask_error(error[: limits.AUDIT_TEXT_CHARS_MAX], (*secrets, *values))
            )
            error = _shorten(error, limits.AUDIT_TEXT_CHARS_MAX)
        is_cut = event in self._repeats or reach is Reach.NOTHING
        chars_max = limits.AUDIT_TEXT_CHARS_MAX if is_cut else limits.STATEMENT_CHARS_MAX
        self._add(event, actor, statement=_shorten(shown, chars_max), error=error, duration_ms=duration_ms, reach=reach)

    def _add(
        self,
        event: AuditEvent,
        actor: Actor,
        *,
        statement: str | None = None,
        error: str | None = None,
        duration_ms: int | None = None,
        reach: Reach = Reach.OTHERS,
    ) -> None:
        """Queue an entry, or count it as a repetition."""
        clock = self._clock
        entry = AuditEntry(
            id=clock.new_id(),
            ts_ms=clock.wall_ms(),
            event=event,
            actor=actor,
            statement=statement,
            error=error,
            duration_ms=duration_ms,
        )
        is_http_login = event is AuditEvent.LOGIN and actor.session_id is None
        repeats = self._http_logins if is_http_login else self._repeats.get(event, self._minor_changes.get(reach))
        if repeats is None or not self.is_enabled or repeats.admit(entry, clock.monotonic()):
            self.queue.add(entry)


def _list_parameter_texts(parameters: Sequence[Any]) -> list[str] | None:
    """Return the values of parameters as texts, since any can be a secret. Return None if they are too large."""
    texts: list[str] = []
    pending, chars = list(parameters[: limits.AUDIT_TEXT_CHARS_MAX]), 0
    while pending:
        value = pending.pop()
        chars += 1 + (len(value) if isinstance(value, str | bytes | list | tuple | dict) else 0)
        if chars >= limits.AUDIT_TEXT_CHARS_MAX:
            return None
        if isinstance(value, list | tuple | dict):
            pending += value.values() if isinstance(value, dict) else value
        elif value is not None:
            texts.append(str(value))
    return texts


def _shorten(text: str, chars_max: int) -> str:
    """Cut a client's text, and replace the characters that a column or a client cannot take."""
    cut = text if len(text) <= chars_max else f"{text[:chars_max]}…"
    return cut.replace("\0", "\\x00").encode("utf-8", "backslashreplace").decode()
