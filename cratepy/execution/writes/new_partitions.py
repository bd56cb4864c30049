"""Asks the master for the partitions that a write needs. The tables of one request share one change of state."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import BadRequest, CrateError, NoMaster, Obstacle, PublicationTimeout, VersionConflict
from cratepy.execution.writes.replaced_tables import submit_for_table
from cratepy.execution.writes.routing.write_group import SharedStep
from cratepy.execution.writes.rows.identity import assign_partition_shards
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import CreatePartitions, NewPartition
from cratepy.model.cluster.partitions import PartitionValues
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.future import Future


class _Creation(NamedTuple):
    """The command of one table, and whether it was applied together with those of other tables."""

    command: CreatePartitions
    is_applied: Future[bool]


_CREATING: Final = SharedStep[_Creation]()


async def assign_shards(cluster: ClusterService, block: RowBlock, new_id: Callable[[], str]) -> None:
    """Assign each valid row of a partitioned table to its shard, creating missing partitions."""
    for _ in range(limits.DYNAMIC_ROUNDS_MAX):
        missing = assign_partition_shards(block, cluster.state)
        if not missing:
            return
        await create_partitions(cluster, block.layout.definition, missing, new_id)
    raise VersionConflict(f"Partitions of {block.layout.definition.name} were dropped by others again and again")


async def create_partitions(
    cluster: ClusterService, definition: TableDefinition, missing: Sequence[PartitionValues], new_id: Callable[[], str]
) -> None:
    """Create the missing partitions of a table, all or none. Raises BadRequest if there are too many."""
    partitions = tuple(NewPartition(new_id(), values) for values in missing)
    creation = _Creation(CreatePartitions(table_uuid=definition.uuid, partitions=partitions), Future())
    await _try_together(cluster, await _CREATING.gather([creation]))
    if await creation.is_applied.wait():
        return
    try:
        await submit_for_table(cluster, creation.command, definition.uuid)
    except BadRequest as error:
        error.obstacle = Obstacle.SHARD_LIMIT
        raise


async def _try_together(cluster: ClusterService, creations: Sequence[_Creation]) -> None:
    """Submit the commands of several tables as one, and tell each table the outcome, even if this is cancelled."""
    is_applied = False
    failure: CrateError | None = None
    try:
        if len(creations) > 1 and cluster.state.all_nodes_have(Capability.SHARED_WRITES):
            first, *others = (creation.command for creation in creations)
            await cluster.submit(replace(first, others=tuple(others)))
            is_applied = True
    except (NoMaster, PublicationTimeout) as error:
        failure = error
    except CrateError:
        pass  # One table's limit must not stop the others, so each table asks again and gets its own answer.
    finally:
        for creation in creations:
            creation.is_applied.complete(is_applied, failure)
