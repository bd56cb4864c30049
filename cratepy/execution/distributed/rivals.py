"""Exchanges the sort keys of candidate rows between the nodes of a top-k phase (see
:mod:`cratepy.execution.access.late_reading`).

Every node of the phase ends one stream to each other node, with or without keys; a node that has few rows anyway sends
none. Missing keys only make the other nodes keep more rows, and the handler node sorts the result again.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.execution.access.block_rows import takes_all_ways
from cratepy.execution.distributed.exchange import Outbox, Receiver, pass_on
from cratepy.execution.distributed.messages import RunPlan
from cratepy.execution.engine.trees import limit_end, named_columns
from cratepy.model.plan import Phase
from cratepy.model.relations import Limit, Project, Scan, Sort, output_columns

#: An exchange of keys takes as long as reading and sending this many values on each node.
_VALUES_MIN: Final = 2_048


def has_rivals(phase: Phase, plan: RunPlan) -> bool:
    """Return True if the nodes of this phase exchange top-k sort keys. Every node reaches the same decision.

    A limit in a phase on several nodes is always a partial one, and the handler node applies the final limit.
    """
    relation = phase.relation
    while isinstance(relation, Project):
        relation = relation.child
    match relation:
        case Limit(Sort(Scan() as scan)) if len(phase.nodes) > 1 and plan.has_current_nodes:
            count = limit_end(relation, plan.context) or 0
            values = count * (len(output_columns(scan)) - len(named_columns(relation)))
            return 0 < count <= limits.TOP_ROWS_MAX and (values >= _VALUES_MIN or takes_all_ways(plan.context))
    return False


class RivalNodes:
    """The streams to and from the other nodes of a top-k phase.

    ``open_outbox`` opens the streams to them, and ``receivers`` are the streams from them.
    """

    def __init__(
        self,
        place: int,
        opened: Callable[[], contextlib.AbstractAsyncContextManager[Outbox]],
        receivers: list[Receiver],
    ) -> None:
        self.place = place
        self._opened, self._receivers = opened, receivers
        self._has_told = False

    async def compare(self, keys: pa.RecordBatch) -> list[pa.RecordBatch]:
        found: list[pa.RecordBatch] = []

        async def keep(batch: pa.RecordBatch) -> bool:
            found.append(batch)
            return True

        # Send and receive concurrently: long keys may exceed what a stream accepts before it is read.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._tell, keys)
            await pass_on(self._receivers, keep)
        return found

    async def abstain(self) -> None:
        """End the streams without sending any keys, unless the keys were already exchanged."""
        if not self._has_told:
            for receiver in self._receivers:
                receiver.close()
            await self._tell(None)

    async def _tell(self, keys: pa.RecordBatch | None) -> None:
        """Send the keys, if any, to the other nodes and end the streams."""
        self._has_told = True
        async with self._opened() as box:
            if keys is not None:
                await box.send(0, keys)
