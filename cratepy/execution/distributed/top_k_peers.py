"""Exchanges the sort keys of candidate rows between the nodes of a top-k phase (see
:mod:`cratepy.execution.scan.late_materialization`).

Every node of the phase ends one stream to each other node, with or without keys; a node that has few rows anyway sends
none. Missing keys only make the other nodes keep more rows, and the handler node sorts the result again.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.execution.distributed.exchange import Outbox, Receiver, forward_batches
from cratepy.execution.distributed.messages import RunPlan
from cratepy.execution.scan.block_rows import forces_optimizations
from cratepy.functions.evaluate import limit_end
from cratepy.model.plan.plans import Phase
from cratepy.model.plan.relations import Limit, Project, Scan, Sort, output_columns
from cratepy.model.plan.walk import referenced_column_ids


def exchanges_top_k_keys(phase: Phase, plan: RunPlan) -> bool:
    """Return True if the nodes of this phase exchange top-k sort keys. Every node reaches the same decision.

    A limit in a phase on several nodes is always a partial one, and the handler node applies the final limit.
    """
    relation = phase.relation
    while isinstance(relation, Project):
        relation = relation.child
    match relation:
        case Limit(Sort(Scan() as scan)) if len(phase.nodes) > 1 and plan.engine_hash_and_top_k:
            count = limit_end(relation, plan.context) or 0
            values = count * (len(output_columns(scan)) - len(referenced_column_ids(relation)))
            return 0 < count <= limits.TOP_ROWS_MAX and (
                values >= limits.TOP_K_PEER_VALUES_MIN or forces_optimizations(plan.context)
            )
    return False


class RemoteTopKPeers:
    """The streams to and from the other nodes of a top-k phase.

    ``open_outbox`` opens the streams to them, and ``receivers`` are the streams from them.
    """

    def __init__(
        self,
        node_index: int,
        open_outbox: Callable[[], contextlib.AbstractAsyncContextManager[Outbox]],
        receivers: list[Receiver],
    ) -> None:
        self.node_index = node_index
        self._open_outbox, self._receivers = open_outbox, receivers
        self._has_sent = False

    async def exchange_keys(self, keys: pa.RecordBatch) -> list[pa.RecordBatch]:
        """Send this node's sort keys to the peer nodes, and return the keys received from them."""
        found: list[pa.RecordBatch] = []

        async def keep(batch: pa.RecordBatch) -> bool:
            found.append(batch)
            return True

        # Send and receive concurrently: long keys may exceed what a stream accepts before it is read.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send_keys, keys)
            await forward_batches(self._receivers, keep)
        return found

    async def skip_exchange(self) -> None:
        """End the streams without sending any keys, unless the keys were already exchanged."""
        if not self._has_sent:
            for receiver in self._receivers:
                receiver.close()
            await self._send_keys(None)

    async def _send_keys(self, keys: pa.RecordBatch | None) -> None:
        """Send the keys, if any, to the other nodes and end the streams."""
        self._has_sent = True
        async with self._open_outbox() as box:
            if keys is not None:
                await box.send(0, keys)
