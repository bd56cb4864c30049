"""The step that loses the whole cluster and restores it on other nodes, and the steps whose effects must survive it."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from tests.named_limits import limits
from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.model import ORDERS_SCHEMA, Database
from tests.simulation.database.steps.retention import PAUSE_RETENTION
from tests.simulation.database.steps.snapshots import CREATE_REPOSITORY, Snapshot
from tests.simulation.database.steps.step import Step, require, require_table
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.protocol_clients import Refused

_CREATE_ORDERS: Final = (
    f"CREATE SEQUENCE {ORDERS_SCHEMA}.invoices",
    f"CREATE TABLE {ORDERS_SCHEMA}.open (id SERIAL PRIMARY KEY, item TEXT) CLUSTERED INTO 1 SHARDS",
    f"CREATE TABLE {ORDERS_SCHEMA}.shipped (id INT, invoice INT) CLUSTERED INTO 1 SHARDS",
)


@dataclass(frozen=True)
class LoseCluster(Step):
    """Loses all nodes with their disks, and restores a snapshot on nodes with other names and zones."""

    snapshot: str

    weight = 3.0
    works_on_full_disks = True
    #: After this time, RELEASE LOST CLUSTER also takes the files that the cluster had not yet recorded as its own.
    pause_s = limits.COLD_UNCLAIMED_AGE_S

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        taken = choices.database.snapshots
        return cls(choices.pick((*taken, f"s{len(taken) + 1}")))

    def apply(self, database: Database) -> None:
        require(self.snapshot in database.snapshots, Snapshot(self.snapshot))
        saved = database.snapshots[self.snapshot].copy()
        database.tables = {
            name: replace(table, id=database.make_id(), unrefreshed={}) for name, table in saved.tables.items()
        }
        database.rollups = saved.rollups
        database.users = saved.users
        database.rules = {name: replace(rule, is_restored=True) for name, rule in saved.rules.items()}
        database.shipped_orders = saved.shipped_orders
        database.snapshots = {}
        database.is_disk_full = False

    async def run(self, cluster: Cluster, database: Database) -> None:
        owner_ids = [owner.id for owner in cluster.state.cold_owners.values()]
        await cluster.replace_nodes(downtime_s=self.pause_s)
        await cluster.sql(PAUSE_RETENTION)
        await cluster.sql(CREATE_REPOSITORY)
        await cluster.sql(f"RESTORE SNAPSHOT backups.{self.snapshot} ALL WITH (wait_for_completion = true)")
        if owner_ids:
            await _release_lost_cluster(cluster, owner_ids)
        # The model does not know how users are restored from another cluster's snapshots into one that has some.
        for name in database.snapshots:
            await cluster.sql(f"DROP SNAPSHOT backups.{name}")


async def _release_lost_cluster(cluster: Cluster, owner_ids: list[str]) -> None:
    """Release the lost cluster's cold files, and name its ids if the statement asks for that.

    A cluster that has dropped the repository and created it again has two ids until its earlier files are deleted.
    """
    statement = "ALTER REPOSITORY backups RELEASE LOST CLUSTER"
    try:
        await cluster.sql(statement)
    except Refused as error:
        named = [f"'{owner_id}'" for owner_id in owner_ids if owner_id in str(error)]
        if len(named) < 2:
            raise
        await cluster.sql(f"{statement} {', '.join(named)}")


class ShipOrder(Step):
    """Numbers an order with a serial column and its invoice with a sequence, and moves both to another table."""

    weight = 4.0

    def apply(self, database: Database) -> None:
        require(not database.is_disk_full)
        database.shipped_orders += 1

    async def run(self, cluster: Cluster, database: Database) -> None:
        for statement in () if database.shipped_orders else _CREATE_ORDERS:
            await cluster.sql(statement)
        ((order,),) = await cluster.sql(f"INSERT INTO {ORDERS_SCHEMA}.open (item) VALUES ('tea') RETURNING id")
        ((invoice,),) = await cluster.sql(f"SELECT nextval('{ORDERS_SCHEMA}.invoices')")
        await cluster.sql(f"INSERT INTO {ORDERS_SCHEMA}.shipped VALUES ({order}, {invoice})")
        await cluster.sql(f"DELETE FROM {ORDERS_SCHEMA}.open WHERE id = {order}")
        await cluster.sql(f"REFRESH TABLE {ORDERS_SCHEMA}.shipped")
        shipped = await cluster.sql(f"SELECT id, invoice FROM {ORDERS_SCHEMA}.shipped")
        if any(len(set(numbers)) != database.shipped_orders + 1 for numbers in zip(*shipped, strict=True)):
            raise Violation(f"orders do not each have a number of their own: {shipped}")


@dataclass(frozen=True)
class TieToNodes(Step):
    """Gives the cluster or a table a setting of allocation that the present nodes satisfy, and their successors not."""

    #: ``names``, ``zones``, or for the cluster ``awareness``.
    by: str
    table: str = ""

    weight = 2.0

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        by = choices.pick(("names", "zones", "awareness"))
        return cls(by, choices.pick_table() if by != "awareness" and choices.happens(0.5) else "")

    def apply(self, database: Database) -> None:
        if self.table:
            require_table(database, self.table)

    async def run(self, cluster: Cluster, database: Database) -> None:
        attributes = [cluster.world.attributes[name] for name in cluster.world.names]
        name, values = {
            "names": ("include._name", cluster.world.names),
            "zones": ("include.zone", [of_node["zone"] for of_node in attributes]),
            "awareness": ("awareness.attributes", list(attributes[0])),
        }[self.by]
        if self.table:
            await cluster.sql(f"""ALTER TABLE {self.table} SET ("routing.allocation.{name}" = '{",".join(values)}')""")
        else:
            await cluster.sql(f"""SET GLOBAL PERSISTENT "cluster.routing.allocation.{name}" = '{",".join(values)}'""")
