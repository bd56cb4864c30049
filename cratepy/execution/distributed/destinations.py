"""Chooses the receiver of each row of a hash-partitioned exchange: by its hash, by its shard, or where it is.

A *phase* is a part of a query's plan, and an *exchange* sends its rows to the nodes of the next phase. Rows go by shard
(``layout``) if they are to meet the rows of a table on the nodes that read it. They stay where they are
(``is_in_place``) if they are on the right nodes already. A batch names its columns ``c<id>``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.partitioning import choose_partitions
from cratepy.model.cluster.routing import hash_routing_columns, shards_of_slots
from cratepy.model.plan.plans import HashPartition, Phase, ShardLayout
from cratepy.model.plan.relations import OutputColumn, output_columns

#: Returns the index of each row's receiver, given the rows and the 32-bit hashes of their keys. The caller may change
#: the result.
Destinations = Callable[[pa.RecordBatch, np.ndarray], np.ndarray]


def choose_destinations(phase: Phase, receivers: Sequence[str], node_id: str) -> Destinations:
    """Return the function that finds the receivers of the rows that a phase computes on one node."""
    output = phase.output
    assert isinstance(output, HashPartition)
    if output.is_in_place:
        own_index = receivers.index(node_id)
        return lambda _, hashes: np.full(len(hashes), own_index)
    if output.layout is None:
        return by_hash(len(receivers))
    columns = {column.id: column for column in output_columns(phase.relation)}
    receiver_of_shard = np.array([receivers.index(node) for node in output.layout.nodes], np.uint16)
    return partial(_by_shard, [columns[key] for key in output.keys], output.layout, receiver_of_shard)


def by_hash(receiver_count: int) -> Destinations:
    """Return the function that spreads rows over the receivers by the hashes of their keys."""
    return lambda _, hashes: choose_partitions(hashes, receiver_count)


def _by_shard(
    keys: Sequence[OutputColumn],
    layout: ShardLayout,
    receiver_of_shard: np.ndarray,
    batch: pa.RecordBatch,
    _hashes: np.ndarray,
) -> np.ndarray:
    """Send each row to the node that has the shard to which its keys would be routed."""
    hashes = hash_routing_columns([batch.column(f"c{key.id}") for key in keys], [key.type for key in keys])
    return receiver_of_shard.take(shards_of_slots(hashes, layout.routing_shards, len(layout.nodes)))
