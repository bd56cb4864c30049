"""The users of the test, and a reference implementation of the rule in docs/reference/privileges.md."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from random import Random

PERMISSIONS = ("DQL", "DML", "DDL", "AL")
_WITH_INSERT = (*PERMISSIONS, "INSERT")
#: The securables (the cluster, schemas and relations), each with its ON clause.
SECURABLES = {
    "": "",
    "own": "ON SCHEMA own",
    "vault": "ON SCHEMA vault",
    "blob": "ON SCHEMA blob",
    "vault.wages": "ON TABLE vault.wages",
    "vault.shifts": "ON TABLE vault.shifts",
    "vault.abroad": "ON TABLE vault.abroad",
    "vault.recap": "ON VIEW vault.recap",
    "vault.synopsis": "ON TABLE vault.synopsis",
    "blob.faxes": "ON TABLE blob.faxes",
}
_RELATIONS = [name for name in SECURABLES if "." in name]
#: Maps a permission and a securable to True for GRANT, or False for DENY.
Privileges = Mapping[tuple[str, str], bool]


@dataclass(frozen=True)
class User:
    name: str
    privileges: Privileges = field(default_factory=dict)
    roles: tuple[Privileges, ...] = ()

    def may(self, permission: str, name: str = "") -> bool:
        """Return True if the user has the permission on the object.

        The user's own narrowest privilege decides. Without one, a role that denies overrides roles that grant.
        """
        own, *inherited = self._list_answers(permission, name)
        return own if own is not None else True in inherited and False not in inherited

    def is_denied(self, permission: str, name: str) -> bool:
        return not self.may(permission, name) and False in self._list_answers(permission, name)

    def _list_answers(self, permission: str, name: str) -> list[bool | None]:
        return [_find_narrowest(held, permission, name) for held in (self.privileges, *self.roles)]

    def sees(self, name: str) -> bool:
        grants = (on for held in (self.privileges, *self.roles) for (_, on), is_granted in held.items() if is_granted)
        return any(self.may(one, name) for one in _WITH_INSERT) or any(on.startswith(f"{name}.") for on in grants)

    def lacks(self, needs: str) -> bool:
        """Return True if the user lacks one of the privileges in a list such as ``DDL vault.wages, AL``."""
        return not all(self.may(*need.split()) for need in needs.split(", ") if need)

    def write_script(self) -> str:
        """Return the statements that create the user."""
        script = [f"CREATE USER {self.name}", *_write_grants(self.name, self.privileges)]
        for number, privileges in enumerate(self.roles):
            role = f"{self.name}_role{number}"
            script += [f"CREATE ROLE {role}", *_write_grants(role, privileges), f"GRANT {role} TO {self.name}"]
        return "; ".join(script)


def _find_narrowest(privileges: Privileges, permission: str, name: str) -> bool | None:
    """Return the answer of the narrowest privilege. DML decides inserting too, and on one object a denial wins."""
    deciding = ("INSERT", "DML") if permission == "INSERT" else (permission,)
    for on in (name, name.partition(".")[0], ""):
        if answers := [privileges[one, on] for one in deciding if (one, on) in privileges]:
            return False not in answers
    return None


def _write_grants(role: str, privileges: Privileges) -> list[str]:
    grouped: dict[tuple[bool, str], list[str]] = {}
    for (permission, on), is_granted in privileges.items():
        grouped.setdefault((is_granted, on), []).append(permission)
    return [
        f"{'GRANT' if is_granted else 'DENY'} {', '.join(permissions)} {SECURABLES[on]} TO {role}"
        for (is_granted, on), permissions in grouped.items()
    ]


def _on_each(names: list[str], *, is_granted: bool, permissions: tuple[str, ...] = PERMISSIONS) -> dict:
    return {(permission, name): is_granted for name in names for permission in permissions}


_OWN = _on_each(["own"], is_granted=True)
_ALL = _on_each([""], is_granted=True) | {("FILES", ""): True}
FIXED_USERS = (
    User("guest"),
    User("neighbour", _OWN),
    User("agent", _OWN | {("INSERT", ""): True}),
    User("schemas_denied", _ALL | _on_each(["vault", "blob"], is_granted=False)),
    User("relations_denied", roles=(_ALL, _on_each(_RELATIONS, is_granted=False))),
    *(User(f"without_{one.lower()}", _ALL | _OWN | {(one, ""): False}) for one in PERMISSIONS),
)


def draw_user(seed: int) -> User:
    """Return a user with random privileges and roles, who may do everything in the schema ``own``."""
    chance = Random(seed)

    def draw_privileges() -> dict[tuple[str, str], bool]:
        density = chance.choice((0.1, 0.3, 0.6))
        keys = [(permission, on) for on in SECURABLES if on != "own" for permission in _WITH_INSERT]
        return {key: chance.random() < (0.5 if key[1] else 0.8) for key in keys if chance.random() < density}

    return User(f"drawn{seed}", draw_privileges() | _OWN, tuple(draw_privileges() for _ in range(chance.randrange(3))))
