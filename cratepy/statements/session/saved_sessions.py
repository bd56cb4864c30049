"""Saves the state of a session as a line of text, and restores it in a new session, possibly on another node.

An HTTP client keeps the text, so that its session outlives a connection
(docs/architecture/clients.md#sessions-over-http). The text is not trusted: restoring it does only what the user could
do with statements. Cursors and the values of ``currval`` are not saved, and prepared statements only while there is
room. Using one of those after it was lost is an error.

If restoring the text fails, the error is repeated until DISCARD ALL, because another thread may have received the first
one. Replaying the client's statements instead would need a parser in the client, and would evaluate ``set_config`` a
second time.
"""

from __future__ import annotations

import contextlib
import json
from typing import Final

import msgspec
import trio

from cratepy.errors import CrateError, RoleUnknown, SessionLost
from cratepy.limits import KIB
from cratepy.model.catalog.dump_hints import format_dumped_type
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.roles import find_role_id
from cratepy.model.plan.plans import PreparePlan
from cratepy.model.settings.session_settings import NO_ROLE
from cratepy.protocols.node.capabilities import Capability
from cratepy.statements.session.nested_statements import prepare
from cratepy.statements.session.session import Session
from cratepy.statements.session.session_roles import Identity
from cratepy.statements.session.session_settings import SavedSettings
from cratepy.statements.session.transaction_block import UNNAMED_TABLES
from cratepy.support.decoders import make_json_decoder

#: The saved state of a session, which travels in an HTTP header. Proxies often allow 4 KiB for all headers of a reply.
SAVED_SESSION_CHARS_MAX: Final = 3 * KIB
#: The text with which a client asks for a new session.
NEW: Final = "new"
#: The first word of the text for a session that lasts only as long as its connection.
_UNSAVED: Final = "unsaved"


class _SavedIdentity(msgspec.Struct, frozen=True, array_like=True):
    """A session user and its role, with the ids that tell them from later ones of their names."""

    user: str
    user_id: int
    role: str = NO_ROLE
    role_id: int = 0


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
    #: If ``user`` does not say it all: the current and the lasting identity, now and at BEGIN and each savepoint.
    #: An older node refuses this field, and so never runs a statement without the role.
    identities: tuple[tuple[_SavedIdentity, _SavedIdentity], ...] = ()
    #: Tells the session from others in the same state, whose clients must not get its cursors.
    session_name: str = ""


def save_session(session: Session, *, is_shared: bool = False) -> str:
    """Return the state as printable ASCII of at most ``SAVED_SESSION_CHARS_MAX`` characters.

    If other clients may use the session's connection (``is_shared``), two sessions get the same text only if it says
    all about them.
    """
    cluster = session.services.cluster
    session_name = f"{cluster.node_id} {session.started_ms} {session.id}"
    has_transaction = session.transaction_status != "I" and bool(session.transaction.started_ms)
    if has_transaction and not session.settings.uses_transactions:
        return f"{_UNSAVED} {session_name}"  # The next session would not know that it lacks the transaction.
    has_more = bool(has_transaction or session.cursors or session.sequence_values or session.prepared)
    is_named = is_shared and has_more and cluster.state.all_nodes_have(Capability.SESSION_NAMES)
    savepoints = session.transaction_block.savepoints[:SAVED_SESSION_CHARS_MAX]
    identities = _save_identities(session)
    has_other_user = session.user != session.login_user and not identities
    saved = _SavedSession(
        settings=session.settings.save(),
        user=session.user if has_other_user else None,
        user_id=session.user_id if has_other_user else 0,
        identities=identities,
        session_name=session_name if is_named else "",
        savepoints=None if session.transaction_status == "I" else tuple(name for name, _ in savepoints),
    )
    text = _encode(saved)
    if (room := SAVED_SESSION_CHARS_MAX - len(text) - len(',"prepared":[]')) < 0:
        return f"{_UNSAVED} {session_name}"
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
    if text.startswith(_UNSAVED) or len(text) > SAVED_SESSION_CHARS_MAX:
        raise _lost("its settings could not be saved")
    try:
        saved = make_json_decoder(_SavedSession).decode(text)
        session.settings.restore(saved.settings)
        _restore_identities(session, saved)
    except (msgspec.DecodeError, CrateError) as error:
        lost = _lost(str(error))
        lost.is_refusal = isinstance(error, CrateError) and error.is_refusal
        raise lost from error
    if saved.savepoints is not None:
        session.transaction_status = "T"
        session.transaction_block.savepoints = [(name, 0) for name in saved.savepoints]
        for depth in range(len(saved.savepoints)):
            session.transaction.set_savepoint(depth)
        if session.settings.uses_transactions:
            session.transaction.mark_lost()
        else:  # The interrupted statement may have written, so ROLLBACK has to warn.
            session.transaction_block.add(UNNAMED_TABLES, is_certain=False)
    for statement in saved.prepared:
        await trio.lowlevel.checkpoint()
        with contextlib.suppress(CrateError, RecursionError):  # Its table may be gone. EXECUTE then fails.
            if isinstance((compiled := await session.compile(statement)).plan, PreparePlan):
                await prepare(session, compiled, ())


def _save_identities(session: Session) -> tuple[tuple[_SavedIdentity, _SavedIdentity], ...]:
    """Return the session's identities, or none if all are the same user without a role."""
    known, roles = session.services.cluster.state.roles, session.roles
    pairs = [(roles.current, roles.lasting), *roles.saved[:SAVED_SESSION_CHARS_MAX]]
    if {identity for pair in pairs for identity in pair} == {Identity(session.user)}:
        return ()

    def save(identity: Identity) -> _SavedIdentity:
        role = NO_ROLE if identity.role is None else identity.role
        user_id = find_role_id(known, identity.session_user)
        return _SavedIdentity(identity.session_user, user_id, role, find_role_id(known, role))

    return tuple((save(current), save(lasting)) for current, lasting in pairs)


def _restore_identities(session: Session, saved: _SavedSession) -> None:
    """Take each saved identity as its statements would. Raises a CrateError if that is not allowed."""
    known, roles = session.services.cluster.state.roles, session.roles

    def take(identity: _SavedIdentity) -> Identity:
        roles.set_session_user(known, identity.user, is_local=False)
        roles.set_role(known, identity.role, is_local=False)
        for name, role_id in ((identity.user, identity.user_id), (identity.role, identity.role_id)):
            if find_role_id(known, name) != role_id:
                raise RoleUnknown(f"User '{name}' was dropped")
        return roles.current

    count = 1 if saved.savepoints is None else 2 + len(saved.savepoints)
    plain = Identity(session.login_user) if saved.user is None else take(_SavedIdentity(saved.user, saved.user_id))
    pairs = [(take(current), take(lasting)) for current, lasting in saved.identities] or [(plain, plain)] * count
    if len(pairs) != count:
        raise RoleUnknown("its roles do not match its savepoints")
    roles.current, roles.lasting = pairs[0]
    roles.saved = pairs[1:]
    session.follow_roles()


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
