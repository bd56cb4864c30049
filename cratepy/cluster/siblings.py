"""Sends a request to the other processes of this node's machine, so that the machine can answer as one server.

One supervisor starts all of them from one installation, so these requests need no capability.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Final

import msgspec
import trio

from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, PeerUnavailable, RequestTimeout
from cratepy.model.cluster.machines import find_machine_nodes, get_machine_id
from cratepy.model.cluster.state import NodeInfo

logger = logging.getLogger(__name__)

#: How long a process waits for the metrics of another process of its machine, or for the outcome of a cancel request.
SIBLING_ANSWER_S: Final = 3.0


async def ask_siblings[Reply](
    cluster: ClusterService, action: str, request: msgspec.Struct, reply_type: type[Reply]
) -> list[Reply]:
    """Send a request to the other processes of this machine, and return the replies that arrive in time."""
    me = cluster.state.nodes.get(cluster.node_id)
    nodes = () if me is None else find_machine_nodes(cluster.state, get_machine_id(me))
    return await ask_other_nodes(cluster, nodes, action, request, reply_type)


async def ask_other_nodes[Reply](
    cluster: ClusterService, nodes: Iterable[NodeInfo], action: str, request: msgspec.Struct, reply_type: type[Reply]
) -> list[Reply]:
    """Do the same for any nodes that know the action, except this one."""
    replies: list[Reply] = []

    async def ask(node: NodeInfo) -> None:
        try:
            reply = await cluster.transport.request(
                node.id, action, request, reply_type=reply_type, timeout_s=SIBLING_ANSWER_S
            )
        except (CrateError, PeerUnavailable, RequestTimeout) as error:
            logger.info("process %s did not answer the request %s: %s", node.name, action, error)
        else:
            replies.append(reply)

    async with trio.open_nursery() as nursery:
        for node in nodes:
            if node.id != cluster.node_id:
                nursery.start_soon(ask, node)
    return replies
