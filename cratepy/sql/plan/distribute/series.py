"""Places the evaluation of a PromQL query: a partial stage on the nodes that hold the samples, and a final one on the
handler node.

Each input gets a *spread*, which says when the samples of a series are on one node. In a table that is routed by series
and partitioned by day, they are within each day. A node can then compute ``rate(requests[5m])`` alone, except at the
steps whose five minutes span midnight. The stages work that out (:mod:`cratepy.execution.promql.stages`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from cratepy.model.plan.expressions import Cast, Column
from cratepy.model.plan.promql import list_selectors
from cratepy.model.plan.relations import (
    OutputColumn,
    PartitionColumn,
    Scan,
    SeriesEvaluation,
    SeriesInput,
    SeriesSpread,
    with_children,
)
from cratepy.model.plan.walk import operators
from cratepy.model.settings.access_paths import AccessPath, is_closed
from cratepy.plan_analysis.time_buckets import as_time_bucket
from cratepy.sql.plan.distribute.fragments import Fragment, FragmentBuilder, merge_shard_sources
from cratepy.sql.plan.routing_columns import find_series_routing
from cratepy.sql.plan.rules.filters import is_empty_relation
from cratepy.types.data_types import BIGINT, DOUBLE, INTEGER, TEXT, array_of

_PARTIAL_COLUMNS: Final = (
    ("input", INTEGER),
    ("times", array_of(BIGINT)),
    ("label_names", array_of(TEXT)),
    ("label_values", array_of(TEXT)),
    ("values", array_of(DOUBLE)),
    ("histograms", array_of(DOUBLE)),
)


def distribute_series(evaluation: SeriesEvaluation, inputs: Sequence[Fragment], builder: FragmentBuilder) -> Fragment:
    """Place an evaluation above the fragments of its children."""
    nodes = tuple(sorted({node for fragment in inputs for node in fragment.nodes})) or (builder.handler_id,)
    # A node without shards of a table reads no rows of it. Any other input would be repeated on each node.
    if len(nodes) > 1 and not all(source.is_row_local or is_empty_relation(source.relation) for source in inputs):
        inputs, nodes = [builder.move_to_handler(fragment) for fragment in inputs], (builder.handler_id,)
    whole = with_children(evaluation, [source.relation for source in inputs])
    shards = merge_shard_sources(inputs)
    # The warnings of another node reach the client only as rows of a partial stage.
    if nodes == (builder.handler_id,):
        return Fragment(relation=whole, nodes=nodes, shards=shards)
    spreads = tuple(
        SeriesSpread(given.selector, () if len(nodes) == 1 else _find_partitions(given, fragment, builder))
        for given, fragment in zip(evaluation.inputs, inputs, strict=True)
    )
    if len(nodes) > 1:
        # The copies of a series from two servers are stored as two series, so they can be on any nodes.
        joining = {selector.number for selector, _ in list_selectors(evaluation.expression) if selector.replica_labels}
        spreads = tuple(
            replace(spread, partitions=None) if spread.selector in joining else spread for spread in spreads
        )
        spreads = tuple(
            replace(spread, marks_histograms=not given.layout and len(given.fields) > 1)
            for spread, given in zip(spreads, evaluation.inputs, strict=True)
        )
    if is_closed(AccessPath.SERIES_DIRECTORIES, builder.placement.paths):
        # A query is repeated in this way if a series turns out to be on several nodes.
        spreads = tuple(SeriesSpread(spread.selector, None) for spread in spreads)
    else:
        # A node can thin the samples of a long range if it has all those of a series within a partition.
        spreads = tuple(replace(spread, takes_thinned=bool(spread.partitions)) for spread in spreads)
    columns = tuple(OutputColumn(builder.new_id(), name, kind) for name, kind in _PARTIAL_COLUMNS)
    partial = replace(whole, spreads=spreads, columns=columns)
    gathered = builder.gather(Fragment(relation=partial, nodes=nodes, shards=shards))
    final = replace(evaluation, children=(gathered.relation,), inputs=(), spreads=spreads)
    return Fragment(relation=final, nodes=gathered.nodes)


def _find_partitions(
    given: SeriesInput, fragment: Fragment, builder: FragmentBuilder
) -> tuple[PartitionColumn, ...] | None:
    """Return the buckets of time within which a series is on one node: ``()`` if it always is, and None if unknown."""
    if not given.has_unique_keys:
        return None
    keys = {key.id for key in given.keys if isinstance(key, Column)}
    if fragment.has_whole_groups(keys):
        return ()
    scans = [step for step in operators(fragment.relation) if isinstance(step, Scan)]
    if len(scans) != 1 or not isinstance(given.time, Column):
        return None
    scan, table = scans[0], builder.state.tables[scans[0].table_uuid].definition
    routing = {column.id for column in find_series_routing(scan, table)}
    if not table.primary_key or not routing or not routing <= keys:
        return None
    # A series has one shard in each partition. That helps only if the time of a sample alone decides its partition.
    time_source = next((column.source for column in scan.columns if column.id == given.time.id), None)
    for column in scan.partition_columns:
        generated = column.generated
        # A bucket of microseconds is cast to the milliseconds of its column, which keeps the order of the buckets.
        if isinstance(generated, Cast) and generated.type.kind == generated.argument.type.kind:
            generated = generated.argument
        bucket = None if generated is None else as_time_bucket(generated)
        if bucket is None or bucket.has_zone or f"c{bucket.column.id}" != time_source:
            return None
    return scan.partition_columns
