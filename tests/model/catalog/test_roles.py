"""Compares privilege checks with an independent model in which each role's most specific privilege decides."""

from __future__ import annotations

import random

import pytest

from cratepy.model.catalog.roles import PERMISSIONS, Access, GrantedRole, Permission, Privilege, Role, Securable
from tests import effort

SCHEMAS, RELATIONS = ("a", "b"), ("t", "u")


def _own_decision(role: Role, permission: Permission, schema: str, relation: str) -> str:
    """Return ``grant``, ``deny`` or an empty string, from the role's own most specific privilege that covers the
    object.
    """
    said = {}
    for privilege in role.privileges:
        on = privilege.on
        covers = on.schema in ("", schema) and on.relation in ("", relation)
        if privilege.permission == permission and covers:
            said[bool(on.schema) + bool(on.relation)] = "deny" if privilege.is_denied else "grant"
    return said[max(said)] if said else ""


def _model(roles: dict[str, Role], name: str, permission: Permission, schema: str, relation: str) -> str:
    own = _own_decision(roles[name], permission, schema, relation)
    if own:
        return own
    words = {_model(roles, granted.name, permission, schema, relation) for granted in roles[name].granted}
    return "deny" if "deny" in words else "grant" if "grant" in words else ""


def _random_roles(chance: random.Random) -> dict[str, Role]:
    """Return random roles. Each is granted only earlier ones, so there is no cycle."""
    roles: dict[str, Role] = {}
    for number in range(5):
        privileges = {}
        for _ in range(chance.randrange(5)):
            schema = chance.choice(("", *SCHEMAS))
            on = Securable(schema, chance.choice(("", *RELATIONS)) if schema else "")
            privilege = Privilege(chance.choice(PERMISSIONS), on, chance.random() < 0.4, "crate")
            privileges[privilege.key] = privilege
        granted = [GrantedRole(name, "crate") for name in roles if chance.random() < 0.5]
        name = f"r{number}"
        roles[name] = Role(name=name, is_user=False, granted=tuple(granted), privileges=tuple(privileges.values()))
    return roles


@pytest.mark.parametrize("seed", effort.seeds(short=40, long=120))
def test_the_most_specific_privilege_decides_and_an_inherited_denial_overrides_grants(seed: int) -> None:
    roles = _random_roles(random.Random(seed))
    for name in roles:
        access = Access(roles, name)
        for permission in PERMISSIONS:
            for schema in ("", *SCHEMAS):
                for relation in ("", *RELATIONS) if schema else ("",):
                    expected = _model(roles, name, permission, schema, relation) == "grant"
                    assert access.may(permission, schema, relation) is expected, (name, permission, schema, relation)
                    if expected and schema:
                        assert access.sees(schema, relation)
                        assert access.sees(schema)


def test_the_superuser_may_do_everything_and_other_users_may_read_the_catalogs() -> None:
    assert Access({}, "crate").may("AL")
    nobody = Access({}, "nobody")
    assert nobody.may("DQL", "information_schema", "tables")
    assert not nobody.may("DML", "pg_catalog", "pg_class")
    assert not nobody.sees("doc")
