"""Warns if an aggregation on a cluster may count a series twice, because two tables have it on different nodes.

For ``sum(requests)``, the nodes send sums for the table of remote write, and samples for that of OTLP. A sum no longer
says which series it contains. Sending their labels too would slow down every query for the sake of a rare one.

Remote write and OTLP are two protocols whose metrics go into different tables. A ``Part`` is the piece of a PromQL
query that the nodes compute. ``sampled`` has the labels of the series that came as samples, and ``computed`` those of
each node's partial results.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np

from cratepy.execution.promql.parts import Part
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.aggregations import Grouping
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.series import Context
from cratepy.functions.promql.stream_identities import STREAM_LABELS

#: The message for a related case, which ``promql.stages`` raises.
FLOATS_AND_HISTOGRAMS: Final = "A metric has both floats and native histograms, which are on different nodes"
#: The aggregations whose result stays the same if a series counts twice.
_IDEMPOTENT: Final = frozenset({"min", "max", "group"})


def warn_of_double_counts(part: Part, sampled: Labels, computed: Sequence[Labels], context: Context) -> None:
    """Warn if series that arrived as samples belong to a group for which other nodes have computed a partial state."""
    aggregate = part.aggregate
    if not computed or aggregate is None or aggregate.name in _IDEMPOTENT:
        return
    grouping = Grouping(aggregate.labels, is_without=aggregate.is_without)
    # STREAM_LABELS are internal labels of OTLP, which must not tell the groups apart.
    all_labels = (label_sets.drop(sampled, STREAM_LABELS), *computed)
    # This numbers the group of each series. The sampled ones come first, so the test looks for a number in both parts.
    groups, _ = label_sets.group(label_sets.concat(list(map(grouping.of, all_labels))))
    if np.isin(groups[: sampled.count], groups[sampled.count :]).any():
        context.warn(
            f"{aggregate.name} combines series from several tables, such as those of remote write and OTLP. "
            "A series that is in two of them counts twice. Choose one schema, or group by a label that tells them apart"
        )
