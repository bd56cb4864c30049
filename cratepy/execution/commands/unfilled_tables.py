"""Drops the table of a CREATE TABLE AS that has failed, timed out or been cancelled."""

from __future__ import annotations

import logging
from typing import Final

import trio

from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import CrateError, NoMaster, PublicationTimeout
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.commands import DropUnfilledTable
from cratepy.protocols.node.capabilities import Capability

log = logging.getLogger(__name__)

#: How long a CREATE TABLE AS that has failed tries to drop its table, and the pause while there is no master.
UNFILLED_TABLE_DROP_S: Final = 15.0
UNFILLED_TABLE_RETRY_S: Final = 0.2


async def drop_unfilled_table(name: RelationName, uuid: str, cluster: ClusterService) -> bool:
    """Drop the table that a statement has tried to create, and return False if it remains.

    The command is also sent if this node does not know the table, because the master may have just created it. An
    earlier version could only drop it by its name, which may belong to another table by now. This cannot be cancelled,
    and takes at most ``UNFILLED_TABLE_DROP_S``.
    """
    with trio.move_on_after(UNFILLED_TABLE_DROP_S, shield=True):
        while lowest_protocol_level(cluster) >= Capability.UNFILLED_TABLES:
            try:
                await cluster.submit(DropUnfilledTable(name=name, table_uuid=uuid))
            except NoMaster, PublicationTimeout:
                if uuid in cluster.state.tables:
                    await trio.sleep(UNFILLED_TABLE_RETRY_S)
                    continue
            except CrateError as error:
                log.warning("could not drop table [%s]: %s", name, error.message)
            break
    if remains := uuid in cluster.state.tables:
        log.warning("table [%s] remains although the statement that was to fill it has failed", name)
    return not remains
