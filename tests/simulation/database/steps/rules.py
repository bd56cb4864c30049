"""The steps that create, pause and drop alerting rules, and the check of their alerts after every step."""

from __future__ import annotations

from dataclasses import dataclass, replace

from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.cluster.rule_states import GroupState, show_groups
from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.model import Database, Rule
from tests.simulation.database.steps.step import MustRefuse, Step, require, require_table
from tests.simulation.nodes.ledger import Violation


@dataclass(frozen=True)
class CreateRule(Step):
    """Creates a rule that counts the rows of a table, and has the table's name."""

    table: str
    user: str = SUPERUSER

    works_on_full_disks = True

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(choices.pick_table(), choices.pick((SUPERUSER, *choices.database.users)))

    def apply(self, database: Database) -> None:
        require_table(database, self.table)
        require(self.user == SUPERUSER or self.user in database.users)
        if self.table in database.rules or not all(database.may(self.user, need) for need in ("DQL", "DDL")):
            raise MustRefuse
        database.rules[self.table] = Rule(owner=self.user)

    async def run(self, cluster: Cluster, database: Database) -> None:
        query = f"SELECT count(*) AS value FROM {self.table}"
        await cluster.sql(f"CREATE ALERT {self.table} WITH (interval = '2s') AS {query}", user=self.user)


@dataclass(frozen=True)
class ChangeRule(Step):
    """Pauses a running rule. A paused one is dropped."""

    table: str

    weight = 2.0
    works_on_full_disks = True

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(choices.pick(choices.database.rules))

    def apply(self, database: Database) -> None:
        require(self.table in database.rules)
        if not (rule := database.rules.pop(self.table)).is_paused:
            database.rules[self.table] = replace(rule, is_paused=True)

    async def run(self, cluster: Cluster, database: Database) -> None:
        is_paused = database.rules[self.table].is_paused
        await cluster.sql(f"DROP ALERT {self.table}" if is_paused else f"ALTER ALERT {self.table} PAUSE")


async def check_rules(cluster: Cluster, database: Database) -> None:
    """Wait until all nodes show the rules' counts or failures, and check that only a pause has ended an alert."""
    owners = {shown.group.name.name: shown.group.owner for shown in show_groups(cluster.state, {}, SUPERUSER)}
    if owners != {name: rule.owner for name, rule in database.rules.items()}:
        raise Violation(f"the cluster has other rules than the model: {owners}")

    def have_all_agreed() -> bool:
        return all(
            _agrees(database, group.name.name, state)
            for process in cluster.processes
            for group, state in show_groups(cluster.state, process.statements.for_sessions.rule_states, SUPERUSER)
        )

    if owners:
        await cluster.wait_until(have_all_agreed, "an alert differs from the model")


def _agrees(database: Database, name: str, state: GroupState) -> bool:
    rule, table, history = database.rules[name], database.tables.get(name), [event.state for event in state.history]
    can_read = table is not None and database.may(rule.owner, "DQL")
    is_yet_to_fire = rule.is_restored and not history and (rule.is_paused or not can_read)
    if history != (["firing", "resolved"] if rule.is_paused else ["firing"]) and not is_yet_to_fire:
        return False
    if rule.is_paused:
        return not state.rules
    if not state.rules:
        return False
    (found,) = state.rules.values()
    if table is None or not can_read:
        return found.health == "err"
    return found.health == "ok" and (bool(table.unrefreshed) or found.alerts[0].value == len(table.rows))
