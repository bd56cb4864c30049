"""Users, roles and their privileges: what the cluster state holds of them, and the rule that says what somebody may do.

A *role* holds privileges and can be granted; a *user* is a role that may log in. A privilege is a permission on the cluster, a schema,
or a table or view of it, and is either granted or denied. The rule is CrateDB's: of the privileges of one role the one on the
narrowest object counts; a role that has none is looked up in the roles granted to it, where one that denies beats all that grant.
The superuser may do everything and is in no list.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal

import msgspec

from cratepy.errors import MissingPrivilege, RelationUnknown, SchemaUnknown
from cratepy.model.names import SUPERUSER, RelationName
from cratepy.model.schema import SettingValue
from cratepy.model.temporary import belongs_to, is_temporary

#: Queries; changes of rows; tables, views and the like; administration.
Permission = Literal["DQL", "DML", "DDL", "AL", "FILES", "PYTHON"]
PERMISSIONS: Final[tuple[Permission, ...]] = ("DQL", "DML", "DDL", "AL")
#: To read the nodes' files and fetch addresses; to write functions in Python. They hold for the cluster, and ALL does not give them.
NODE_PERMISSIONS: Final[tuple[Permission, ...]] = ("FILES", "PYTHON")
#: Schemas that everybody may read: they show to each what it may know of.
OPEN_SCHEMAS: Final = frozenset({"information_schema", "pg_catalog"})


class Securable(msgspec.Struct, frozen=True, gc=False, array_like=True, order=True):
    """What a privilege is about: the cluster (no names), a schema, or a relation of it."""

    schema: str = ""
    relation: str = ""
    is_view: bool = False

    @property
    def kind(self) -> str:
        if self.relation:
            return "VIEW" if self.is_view else "TABLE"
        return "SCHEMA" if self.schema else "CLUSTER"

    @property
    def ident(self) -> str | None:
        """As ``sys.privileges`` names it."""
        return f"{self.schema}.{self.relation}" if self.relation else self.schema or None


class Privilege(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """``grantor`` is the user who gave or denied it."""

    permission: Permission
    on: Securable
    is_denied: bool
    grantor: str

    @property
    def key(self) -> tuple[str, str, str]:
        """Of two privileges with the same key the later one counts."""
        return self.permission, self.on.schema, self.on.relation


class GrantedRole(msgspec.Struct, frozen=True, gc=False, array_like=True):
    name: str
    grantor: str


class JwtIdentity(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """Who the user is to an issuer of tokens."""

    iss: str
    username: str
    aud: str | None = None


class Role(msgspec.Struct, frozen=True, kw_only=True):
    """``password`` is a SCRAM verifier as PostgreSQL writes it: nobody can log in with what it says."""

    name: str
    is_user: bool
    password: str | None = None
    jwt: JwtIdentity | None = None
    #: Session settings that hold from the login on.
    settings: dict[str, SettingValue] = {}
    granted: tuple[GrantedRole, ...] = ()
    privileges: tuple[Privilege, ...] = ()


class Access:
    """What one user may do, by the roles of one cluster state."""

    def __init__(self, roles: Mapping[str, Role], user: str) -> None:
        self.user = user
        self.is_superuser = user == SUPERUSER
        self._roles = roles
        #: Of each role: by the key of a privilege, whether it is granted.
        self._known: dict[str, dict[tuple[str, str, str], bool]] = {}

    def may(self, permission: Permission, schema: str = "", relation: str = "") -> bool:
        """Whether the user has the permission on the relation, the schema, or without names the cluster."""
        if self.is_superuser or (permission == "DQL" and schema in OPEN_SCHEMAS):
            return True
        if is_temporary(schema):
            return permission != "AL" and belongs_to(schema, self.user)
        return self._answer(self.user, permission, schema, relation) is True

    def is_denied(self, permission: Permission, schema: str = "", relation: str = "") -> bool:
        """Returns whether a DENY decides the permission there, as opposed to a GRANT or to no privilege at all."""
        return not is_temporary(schema) and self._answer(self.user, permission, schema, relation) is False

    def sees(self, schema: str, relation: str = "") -> bool:
        """Whether the user has any permission there, or for a schema on anything in it: what is not seen does not exist."""
        if self.is_superuser or schema in OPEN_SCHEMAS:
            return True
        if any(self.may(permission, schema, relation) for permission in PERMISSIONS):
            return True
        return not relation and schema in self._schemas_of_relations

    def require(self, permission: Permission, schema: str = "", relation: str = "") -> None:
        """Raises MissingPrivilege; SchemaUnknown or RelationUnknown if the user may not even know of it."""
        if self.may(permission, schema, relation):
            return
        if schema and not self.sees(schema, relation):
            if relation and self.sees(schema):
                raise RelationUnknown(f"Relation '{RelationName(schema, relation)}' unknown")
            raise SchemaUnknown(f"Schema '{schema}' unknown")
        raise MissingPrivilege(f"Missing '{permission}' privilege for user '{self.user}'")

    def roles(self) -> list[str]:
        """The user and all roles granted to it, directly or not, in order."""
        found: dict[str, None] = {self.user: None}
        waiting = [self.user]
        while waiting:
            role = self._roles.get(waiting.pop())
            for granted in () if role is None else role.granted:
                if granted.name not in found:
                    found[granted.name] = None
                    waiting.append(granted.name)
        return list(found)

    @property
    def _schemas_of_relations(self) -> set[str]:
        """Schemas in which the user has a privilege on some relation."""
        return {
            privilege.on.schema
            for name in self.roles()
            if name in self._roles
            for privilege in self._roles[name].privileges
            if privilege.on.relation and not privilege.is_denied
        }

    def _answer(self, name: str, permission: Permission, schema: str, relation: str) -> bool | None:
        """What the role says: granted, denied, or nothing (None)."""
        role = self._roles.get(name)
        if role is None:
            return None
        known = self._known.get(name)
        if known is None:
            known = self._known[name] = {p.key: not p.is_denied for p in role.privileges}
        for key in dict.fromkeys(((permission, schema, relation), (permission, schema, ""), (permission, "", ""))):
            if key in known:
                return known[key]
        found: bool | None = None
        for granted in role.granted:
            answer = self._answer(granted.name, permission, schema, relation)
            if answer is False:
                return False
            found = found or answer
        return found
