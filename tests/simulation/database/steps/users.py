"""The steps that create and drop users, and change their privileges."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar, Final

from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.model import Database, User
from tests.simulation.database.steps.step import MustRefuse, Step, require

_NAMES: Final = ("ann", "bob")
_PRIVILEGES: Final = ("DQL", "DML", "DDL")


@dataclass(frozen=True)
class CreateUser(Step):
    """Creates a user who may do everything in the schema of the tables."""

    user: str

    works_on_full_disks = True

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(choices.pick(_NAMES) if choices.database.users else _NAMES[0])

    def apply(self, database: Database) -> None:
        require(self.user not in database.users)
        database.users[self.user] = User(name=self.user, id=database.make_id(), privileges=frozenset(_PRIVILEGES))

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(f"CREATE USER {self.user}")
        await cluster.sql(f"GRANT {', '.join(_PRIVILEGES)} ON SCHEMA doc TO {self.user}")


@dataclass(frozen=True)
class DropUser(Step):
    """Drops a user, which is refused while it owns a rollup or a rule."""

    user: str

    works_on_full_disks = True

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(choices.pick(choices.database.users))

    def apply(self, database: Database) -> None:
        require(self.user in database.users)
        user = database.users.pop(self.user)
        if any(rollup.owner == (user.name, user.id) for rollup in database.rollups.values()):
            raise MustRefuse
        if any(rule.owner == user.name for rule in database.rules.values()):
            raise MustRefuse

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(f"DROP USER {self.user}")


@dataclass(frozen=True)
class ChangePrivilege(Step):
    """Changes one privilege of a user on the schema, or ALL."""

    user: str
    privilege: str

    weight = 2.5
    works_on_full_disks = True
    statement: ClassVar[str]

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(choices.pick(choices.database.users), choices.pick((*_PRIVILEGES, "ALL", "ALL")))

    def apply(self, database: Database) -> None:
        require(self.user in database.users)
        user, named = database.users[self.user], frozenset(_PRIVILEGES if self.privilege == "ALL" else [self.privilege])
        privileges = user.privileges | named if isinstance(self, Grant) else user.privileges - named
        database.users[self.user] = replace(user, privileges=privileges)

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(self.statement.format(self.privilege, self.user))


class Grant(ChangePrivilege):
    """GRANT."""

    statement = "GRANT {} ON SCHEMA doc TO {}"


class Revoke(ChangePrivilege):
    """REVOKE."""

    statement = "REVOKE {} ON SCHEMA doc FROM {}"


class Deny(ChangePrivilege):
    """DENY."""

    weight = 1.5
    statement = "DENY {} ON SCHEMA doc TO {}"
