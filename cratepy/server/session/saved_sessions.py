"""Saves the state of a session as a line of text, and restores it in a new session, possibly on another node.

An HTTP client keeps the text, so that its session outlives a connection
(docs/architecture/clients.md#sessions-over-http). The text is not trusted: restoring it does only what the user could
do with statements. Cursors and the values of ``currval`` are not saved, and prepared statements only while there is
room. Using one of those after it was lost is an error.
"""

from __future__ import annotations

import contextlib
import json
from typing import Final

import msgspec
import trio

from cratepy import limits
from cratepy.decoders import make_json_decoder
from cratepy.errors import CrateError, RoleUnknown, SessionLost
from cratepy.model.catalog.dump_hints import format_dumped_type
from cratepy.model.catalog.names import quoted_name
from cratepy.model.plan.plans import PreparePlan
from cratepy.server.session.nested_statements import prepare
from cratepy.server.session.session import Session
from cratepy.server.session.session_settings import SavedSettings

#: The text with which a client asks for a new session.
NEW: Final = "new"
#: The first word of the text for a session that lasts only as long as its connection.
_UNSAVED: Final = "unsaved"


class _SavedSession(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """The saved state. Nodes of other versions read it, so it may have only fields that they know."""

    settings: SavedSettings
    #: The user of SET SESSION AUTHORIZATION.
    user: str | None = None
    #: The savepoints of the open transaction block, or None if there is no block.
    savepoints: tuple[str | None, ...] | None = None
    #: The PREPARE statements.
    prepared: tuple[str, ...] = ()
    #: The id of ``user``. Roles get ids only when all nodes know this field.
    user_id: int = 0


def save_session(session: Session) -> str:
    """Return the state as printable ASCII of at most ``limits.SAVED_SESSION_CHARS_MAX`` characters."""
    savepoints = session.transaction_block.savepoints[: limits.SAVED_SESSION_CHARS_MAX]
    saved = _SavedSession(
        settings=session.settings.save(),
        user=None if session.user == session.login_user else session.user,
        user_id=0 if session.user == session.login_user else session.user_id,
        savepoints=None if session.transaction_status == "I" else tuple(name for name, _ in savepoints),
    )
    text = _encode(saved)
    if (room := limits.SAVED_SESSION_CHARS_MAX - len(text) - len(',"prepared":[]')) < 0:
        return f"{_UNSAVED} {session.services.cluster.node_id} {session.started_ms} {session.id}"
    prepared = []
    for plan in session.prepared.values():
        prepared.append(_format_prepare(plan))
        if (room := room - len(json.dumps(prepared[-1][: room + 1])) - 1) < 0:
            prepared.pop()
            break
    return _encode(msgspec.structs.replace(saved, prepared=tuple(prepared))) if prepared else text


async def restore_session(session: Session, text: str) -> None:
    """Give a new session the saved state. Raises SessionLost, after which the session must not be used."""
    if text == NEW:
        return
    if text.startswith(_UNSAVED) or len(text) > limits.SAVED_SESSION_CHARS_MAX:
        raise _lost("its settings could not be saved")
    try:
        saved = make_json_decoder(_SavedSession).decode(text)
        session.settings.restore(saved.settings)
        if saved.user is not None:
            session.set_authorization(saved.user)
            if session.user_id != saved.user_id:
                raise RoleUnknown(f"User '{saved.user}' was dropped")
    except (msgspec.DecodeError, CrateError) as error:
        lost = _lost(str(error))
        lost.is_refusal = isinstance(error, CrateError) and error.is_refusal
        raise lost from error
    if saved.savepoints is not None:
        session.transaction_status = "T"
        session.transaction_block.savepoints = [(name, 0) for name in saved.savepoints]
        session.transaction_block.writes = 1  # The interrupted statement may have written, so ROLLBACK has to warn.
    for statement in saved.prepared:
        await trio.lowlevel.checkpoint()
        with contextlib.suppress(CrateError, RecursionError):  # Its table may be gone. EXECUTE then fails.
            if isinstance((compiled := await session.compile(statement)).plan, PreparePlan):
                await prepare(session, compiled, ())


def _encode(saved: _SavedSession) -> str:
    return json.dumps(msgspec.to_builtins(saved), separators=(",", ":"))


def _format_prepare(plan: PreparePlan) -> str:
    types = ", ".join(map(format_dumped_type, plan.types[: plan.declared_count]))
    return f"PREPARE {quoted_name(plan.name)}{types and f' ({types})'} AS {plan.text}"


def _lost(reason: str) -> SessionLost:
    return SessionLost(
        f"The session ended with its connection and cannot be restored: {reason}. "
        "The statement did not run. Run DISCARD ALL to continue with the default settings"
    )
