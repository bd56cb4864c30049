"""Exchanges the sort keys of candidate rows between the nodes of a top-k phase (see
:mod:`cratepy.execution.scan.late_materialization`).

Every node of the phase ends one stream to each other node, with or without keys; a node that has few rows anyway sends
none. Missing keys only make the other nodes keep more rows, and the handler node sorts the result again.
"""

from __future__ import annotations

import pyarrow as pa

from cratepy import limits
from cratepy.execution.distributed.messages import RunPlan
from cratepy.execution.distributed.side_streams import SideStreams
from cratepy.execution.scan.sources import count_late_values, find_shared_limit
from cratepy.functions.evaluate import limit_end
from cratepy.model.plan.plans import Gather, Phase
from cratepy.model.settings.access_paths import pays
from cratepy.support.records import dataclass


def exchanges_top_k_keys(phase: Phase, plan: RunPlan) -> bool:
    """Return True if the nodes of this phase exchange top-k sort keys. Every node reaches the same decision."""
    if (limit := find_shared_limit(phase)) is None:
        return False
    if (limit_end(limit, plan.context) or 0) > limits.TOP_ROWS_MAX:
        # A generous LIMIT on a query for a few rows is no deep page, and should not cost another round trip.
        return plan.has_page_samples and not (isinstance(phase.output, Gather) and phase.output.is_small)
    values = count_late_values(phase, plan.context) if plan.engine_hash_and_top_k else None
    return values is not None and pays(plan.context, values >= limits.TOP_K_PEER_VALUES_MIN)


@dataclass(slots=True)
class RemoteTopKPeers:
    """This node's position among the nodes of a top-k phase, and the streams to and from the others."""

    node_index: int
    streams: SideStreams

    async def exchange_keys(self, keys: pa.RecordBatch) -> list[pa.RecordBatch]:
        """Send this node's sort keys to the peer nodes, and return the keys received from them."""
        return await self.streams.exchange(keys)
