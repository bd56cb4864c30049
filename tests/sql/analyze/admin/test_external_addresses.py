"""Users without AL cannot point the node, or credentials that others have stored, at an address of their choice."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.errors import MissingPrivilege
from cratepy.model.catalog.roles import JwtIdentity, Privilege, Role, Securable
from cratepy.model.cluster.commands import ChangePrivileges, CreateRole
from cratepy.model.cluster.repositories import Repository
from cratepy.sql.session_view import SessionView
from tests.sql.analyze.helpers import TABLES, analysis

KEYS = "access_key = 'a', secret_key = 's'"


def _plan(text: str, user: str) -> Any:
    stored = Repository(name="r", type="s3", settings={"bucket": "b", "access_key": "a", "secret_key": "s"})
    state = msgspec.structs.replace(TABLES, repositories={"r": stored})
    for name, permissions in {"builder": ("DDL",), "admin": ("DDL", "AL")}.items():
        jwt = JwtIdentity(iss="https://issuer.invalid", username=name) if name == "builder" else None
        state = apply(state, CreateRole(Role(name=name, is_user=True, jwt=jwt)))
        privileges = tuple(Privilege(permission, Securable(), False, "crate") for permission in permissions)
        state = apply(state, ChangePrivileges(privileges=privileges, roles=(name,), is_revoked=False))
    return analysis(text, state=state, session=SessionView(user=user)).statement.plan


def test_only_an_administrator_can_set_a_jwt_issuer() -> None:
    chosen = "ALTER USER builder SET (jwt = {iss = 'https://chosen.invalid', username = 'b'})"
    with pytest.raises(MissingPrivilege, match="AL"):
        _plan(chosen, "builder")
    assert _plan(chosen, "admin").command.jwt.iss == "https://chosen.invalid"
    assert _plan(chosen.replace("chosen", "issuer"), "builder").command.jwt.username == "b"
    assert _plan("ALTER USER builder RESET jwt", "builder").command.drops_jwt


@pytest.mark.parametrize(
    ("user", "named_by"), [("builder", "user"), ("admin", "administrator"), ("crate", "superuser")]
)
def test_a_repository_records_the_authority_of_the_user_who_set_its_address(user: str, named_by: str) -> None:
    assert _plan(f"CREATE REPOSITORY n TYPE s3 WITH (bucket = 'b', {KEYS})", user).repository.named_by == named_by
    assert _plan(f"ALTER REPOSITORY r SET (endpoint = 'e.invalid', {KEYS})", user).repository.named_by == named_by
    assert _plan("ALTER REPOSITORY r SET (compress = false)", user).repository.named_by == "superuser"


def test_stored_credentials_follow_a_new_address_only_for_an_administrator() -> None:
    moved = "ALTER REPOSITORY r SET (endpoint = 'e.invalid')"
    with pytest.raises(MissingPrivilege, match="AL"):
        _plan(moved, "builder")
    assert _plan(moved, "admin").repository.settings["secret_key"] == "s"
