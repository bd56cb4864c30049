"""Defines users, roles and privileges as the cluster state stores them, and decides what a user may do.

A *role* holds privileges and can be granted to other roles; a *user* is a role that may log in. A privilege grants or
denies a permission on the cluster, a schema, a table or a view.

The rule is CrateDB's. Among one role's privileges, the one on the most specific object decides. If the role has none,
the roles granted to it decide, and a denial by any of them overrides all grants. The superuser may do everything and is
not stored.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal

import msgspec

from cratepy.errors import MissingPrivilege, RelationUnknown, SchemaUnknown
from cratepy.model.catalog.names import SUPERUSER, RelationName
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.catalog.temporary_schemas import belongs_to, is_temporary

#: DQL allows queries, DML changes of rows, DDL changes of tables, views and similar objects, and AL administration.
Permission = Literal["DQL", "DML", "DDL", "AL", "FILES", "PYTHON"]
PERMISSIONS: Final[tuple[Permission, ...]] = ("DQL", "DML", "DDL", "AL")
#: FILES allows reading the nodes' files and fetching URLs; PYTHON allows writing functions in Python. Both apply to the
#: whole cluster, and ALL does not include them.
NODE_PERMISSIONS: Final[tuple[Permission, ...]] = ("FILES", "PYTHON")
#: Schemas that every user may read. Their rows are filtered by the user's privileges.
OPEN_SCHEMAS: Final = frozenset({"information_schema", "pg_catalog"})


class Securable(msgspec.Struct, frozen=True, gc=False, array_like=True, order=True):
    """The object of a privilege: the cluster (both names empty), a schema, or a table or view."""

    schema: str = ""
    relation: str = ""
    is_view: bool = False

    @property
    def kind(self) -> str:
        """Return the class of the object: CLUSTER, SCHEMA, TABLE or VIEW."""
        if self.relation:
            return "VIEW" if self.is_view else "TABLE"
        return "SCHEMA" if self.schema else "CLUSTER"

    @property
    def ident(self) -> str | None:
        """The object's name in ``sys.privileges``, or None for the cluster."""
        return f"{self.schema}.{self.relation}" if self.relation else self.schema or None


class Privilege(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A permission that the user ``grantor`` has granted or denied on an object."""

    permission: Permission
    on: Securable
    is_denied: bool
    grantor: str

    @property
    def key(self) -> tuple[str, str, str]:
        """The permission and the object. A later privilege replaces an earlier one with the same key."""
        return self.permission, self.on.schema, self.on.relation


class GrantedRole(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A membership in the role ``name``, and the user who granted it."""

    name: str
    grantor: str


class JwtIdentity(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A user's identity at an issuer of JSON Web Tokens."""

    iss: str
    username: str
    aud: str | None = None


class Role(msgspec.Struct, frozen=True, kw_only=True):
    """A user or role. ``password`` is a SCRAM verifier in PostgreSQL's format, which cannot be used to log in."""

    name: str
    is_user: bool
    password: str | None = None
    jwt: JwtIdentity | None = None
    #: Session settings that apply from login.
    settings: dict[str, SettingValue] = {}
    granted: tuple[GrantedRole, ...] = ()
    privileges: tuple[Privilege, ...] = ()


class Access:
    """Checks the privileges of one user against the roles of one cluster state."""

    def __init__(self, roles: Mapping[str, Role], user: str) -> None:
        self.user = user
        self.is_superuser = user == SUPERUSER
        self._roles = roles
        #: A cache by role name: for each privilege key, True if it is granted and False if it is denied.
        self._privileges_by_role: dict[str, dict[tuple[str, str, str], bool]] = {}

    def may(self, permission: Permission, schema: str = "", relation: str = "") -> bool:
        """Return True if the user has the permission on the relation, on the schema, or (without names) the cluster.

        The superuser has all permissions, and everyone may read the schemas in ``OPEN_SCHEMAS``. In a temporary schema
        its own user has all permissions except AL, and other users have none.
        """
        if self.is_superuser or (permission == "DQL" and schema in OPEN_SCHEMAS):
            return True
        if is_temporary(schema):
            return permission != "AL" and belongs_to(schema, self.user)
        return self._resolve_permission(self.user, permission, schema, relation) is True

    def is_denied(self, permission: Permission, schema: str = "", relation: str = "") -> bool:
        """Return True if a DENY decides the permission on this object, as opposed to a GRANT or no privilege at all."""
        return not is_temporary(schema) and self._resolve_permission(self.user, permission, schema, relation) is False

    def sees(self, schema: str, relation: str = "") -> bool:
        """Return True if the user has any permission on the object or, for a schema, on anything in it.

        An object that the user cannot see is reported as not existing.
        """
        if self.is_superuser or schema in OPEN_SCHEMAS:
            return True
        if any(self.may(permission, schema, relation) for permission in PERMISSIONS):
            return True
        return not relation and schema in self._schemas_of_relations

    def require(self, permission: Permission, schema: str = "", relation: str = "") -> None:
        """Raise MissingPrivilege unless the user has the permission on the object.

        If the user cannot even see the object, this raises SchemaUnknown or RelationUnknown instead.
        """
        if self.may(permission, schema, relation):
            return
        if schema and not self.sees(schema, relation):
            if relation and self.sees(schema):
                raise RelationUnknown(f"Relation '{RelationName(schema, relation)}' unknown")
            raise SchemaUnknown(f"Schema '{schema}' unknown")
        raise MissingPrivilege(f"Missing '{permission}' privilege for user '{self.user}'")

    def roles(self) -> list[str]:
        """Return the names of the user and of all roles granted to it, directly or indirectly."""
        found: dict[str, None] = {self.user: None}
        pending = [self.user]
        while pending:
            role = self._roles.get(pending.pop())
            for granted in () if role is None else role.granted:
                if granted.name not in found:
                    found[granted.name] = None
                    pending.append(granted.name)
        return list(found)

    @property
    def _schemas_of_relations(self) -> set[str]:
        """The schemas in which the user has been granted a privilege on some relation."""
        return {
            privilege.on.schema
            for name in self.roles()
            if name in self._roles
            for privilege in self._roles[name].privileges
            if privilege.on.relation and not privilege.is_denied
        }

    def _resolve_permission(self, name: str, permission: Permission, schema: str, relation: str) -> bool | None:
        """Return True if the named role is granted the permission, False if denied, and None if nothing applies.

        The role's own most specific privilege decides: on the relation, then the schema, then the cluster. Without one,
        the roles that are granted to it decide, and among them a denial wins.
        """
        role = self._roles.get(name)
        if role is None:
            return None
        known = self._privileges_by_role.get(name)
        if known is None:
            known = self._privileges_by_role[name] = {p.key: not p.is_denied for p in role.privileges}
        for key in dict.fromkeys(((permission, schema, relation), (permission, schema, ""), (permission, "", ""))):
            if key in known:
                return known[key]
        found: bool | None = None
        for granted in role.granted:
            answer = self._resolve_permission(granted.name, permission, schema, relation)
            if answer is False:
                return False
            found = found or answer
        return found
