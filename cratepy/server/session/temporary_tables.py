"""Drops the temporary tables of sessions that have ended.

Each node handles its own sessions, and the master handles those of departed nodes.
"""

from __future__ import annotations

import logging

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError
from cratepy.model.catalog.temporary_schemas import is_temporary, process_prefix
from cratepy.model.cluster.commands import DropSchema
from cratepy.model.cluster.state import ClusterState
from cratepy.server.session.registry import SessionRegistry

logger = logging.getLogger(__name__)


async def sweep_temporary_tables(cluster: ClusterService, sessions: SessionRegistry) -> None:
    """Periodically drop the temporary schemas whose session has ended, until cancelled."""
    version, schemas = -1, set[str]()
    while True:
        await trio.sleep(limits.TEMPORARY_SWEEP_S)
        state = cluster.state
        if state.version != version:
            version, schemas = state.version, _temporary_schemas(state)
        if not schemas or cluster.node_id not in state.nodes:
            continue
        own = process_prefix(state.nodes[cluster.node_id].ephemeral_id)
        living = tuple(process_prefix(node.ephemeral_id) for node in state.nodes.values())
        unused = sorted(schemas.difference(session.settings.temporary_schema for session in sessions))
        ended = tuple(
            name for name in unused if name.startswith(own) or (cluster.is_master and not name.startswith(living))
        )
        if ended:
            try:
                await cluster.submit(DropSchema(names=ended, if_exists=True, cascade=True))
            except CrateError as error:
                logger.debug("could not drop temporary tables, will retry: %s", error.message)


def _temporary_schemas(state: ClusterState) -> set[str]:
    names = {table.definition.name.schema for table in state.tables.values()}
    return set(filter(is_temporary, names | {view.name.schema for view in state.views.values()}))
