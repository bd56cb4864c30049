"""Lists the sorted indexes that may serve a scan: those of CREATE INDEX, and those that a node may build in memory.

The first kind is called *stored*, and the second *adaptive*. For ``WHERE customer = $1 ORDER BY created LIMIT 10``, a
:class:`LookupPlan` has the indexes that match the filter in ``choices``, and those that give the order in ``orders``.
It does not depend on parameters, so all executions of a statement share it.

A ``ScanProgram`` is a compiled scan, with the ``conditions`` of its filter and the operators above it as ``parents``. A
set of conditions is a mask of bits. A ``Layout`` describes the columns of one version of the table, and a *source* is a
column's name in storage. An ``IndexSpec`` has one *part* for each column of an index. :mod:`.few_rows` and
``indexes.sorted_indexes`` call ``find_lookup_plan``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from cratepy.execution.scan.block_rows import check_layout
from cratepy.execution.scan.programs import ScanProgram
from cratepy.model.catalog.subcolumns import get_key_column
from cratepy.model.plan.walk import column_ids, count_nodes
from cratepy.model.settings.access_paths import AccessPath
from cratepy.plan_analysis.index_conditions import IndexMatcher, find_order, list_keys
from cratepy.resources.work_budget import spend_bytes
from cratepy.storage.index.keys import Form
from cratepy.storage.index.specs import IndexSpec, list_declared, make_spec
from cratepy.storage.read.fetching import can_fetch
from cratepy.storage.segment.blocks import Layout
from cratepy.support.backoff import Backoff
from cratepy.types.data_types import DataType

#: The columns of one scan for which an adaptive index is considered.
ADAPTIVE_COLUMNS_MAX: Final = 16
#: What one execution has found out about the data is assumed for this many more.
EXECUTIONS_PER_SAMPLE: Final = 15
#: The rough time in nanoseconds for matching a node of a condition with an index.
_MATCHED_NODE_NS: Final = 2_000


class OfferedIndex(NamedTuple):
    spec: IndexSpec
    #: ``stored_indexes`` or ``adaptive_indexes``.
    path: AccessPath


class LookupPlan:
    """The indexes that match a scan, for one version of its table. Any thread may use it."""

    def __init__(self, program: ScanProgram, layout: Layout) -> None:
        check_layout(program.plan, layout)
        definition = layout.definition
        self._types: Mapping[str, DataType] = layout.types
        self._declared = definition.sorted_indexes
        key = [get_key_column(definition, name) for name in definition.primary_key]
        #: True if rows are entities, such as orders. Events and samples have no key, or one with a time, and are mostly
        #: served by the bounds of blocks, by filters and by directories.
        self.has_entities = bool(key) and not any(column.type.is_timestamp for column in key)
        self.indexes = _list_indexes(program, layout, [column.source for column in key] if self.has_entities else [])
        # This charges the budget of the event loop, in which a byte and a nanosecond count the same.
        spend_bytes(_MATCHED_NODE_NS * len(self.indexes) * sum(map(count_nodes, program.conditions)))
        matcher = IndexMatcher(program.plan, [index.spec.parts for index in self.indexes])
        self.choices = matcher.match_filter()
        self.orders = [
            order
            for order in matcher.match_order(program.parents)
            if self.indexes[order.key.number].path is AccessPath.STORED_INDEXES
            # An index in memory is worth building for an order only if no other condition can thin its rows out.
            or (self.has_entities and order.conditions == program.all_conditions)
        ]
        paths = {self.indexes[key.number].path for match in self.choices.matches for key in list_keys(match)}
        #: True if a stored index matches the filter.
        self.has_stored = AccessPath.STORED_INDEXES in paths
        #: True if all scanned columns can be read for single rows.
        self.can_fetch = all(can_fetch(column.source) for column in program.plan.columns)

        # The rest only predicts what is worth trying. No result depends on it.
        #: True if an adaptive index has served the latest execution, or may exist from other statements.
        self.has_adaptive = self.has_entities and bool(self.choices.matches)
        #: Keeps executions from reading an index in order while that passes over too many rows.
        self.walks = Backoff()
        #: The numbers of the indexes that a sample has found selective, and the executions until the next sample.
        #: Unlike the pauses of a Backoff, that interval is fixed, and follows a success too.
        self.selective: frozenset[int] = frozenset()
        self.executions_until_sample = 0

    def fits(self, layout: Layout) -> bool:
        """Return True if a shard has the columns and indexes for which this plan was made."""
        types, declared = layout.types, layout.definition.sorted_indexes
        return (types is self._types or types == self._types) and declared == self._declared


def find_lookup_plan(program: ScanProgram, layout: Layout) -> LookupPlan:
    """Return the plan for a shard's layout. Raises StaleRouting if a scanned column has been widened."""
    # `analyze` calls a function once and keeps its result, so this is the same list in each execution.
    latest = program.analyze(_create_slot)
    plan = latest[0]
    if plan is None or not plan.fits(layout):
        plan = latest[0] = LookupPlan(program, layout)
    return plan


def _create_slot(_program: ScanProgram) -> list[LookupPlan | None]:
    """Return the place in which a scan's program keeps its latest plan."""
    return [None]


def _list_indexes(program: ScanProgram, layout: Layout, key_sources: Sequence[str]) -> list[OfferedIndex]:
    """Return the table's indexes, and an adaptive one for its key and for each used column that begins no other."""
    indexes = [OfferedIndex(spec, AccessPath.STORED_INDEXES) for spec in list_declared(layout).values()]
    sort_keys = find_order(program.parents)[0]
    expressions = [*program.conditions, *(key.expression for key in sort_keys[:1])]
    used = frozenset[int]().union(*map(column_ids, expressions))
    columns = [[column.source] for column in program.plan.columns if column.id in used]
    for sources in (key_sources, *columns[:ADAPTIVE_COLUMNS_MAX]):
        # Skip a missing key, and columns with INDEX OFF.
        if not sources or not layout.indexed.issuperset(sources):
            continue
        if any(index.spec.parts[0].source == sources[0] for index in indexes):
            continue
        spec = make_spec(layout, *sources)
        # The keys of numerics and the like are computed in Python, which is too slow to be done unasked.
        if spec is not None and all(part.form is not Form.ORDER_KEY for part in spec.parts):
            indexes.append(OfferedIndex(spec, AccessPath.ADAPTIVE_INDEXES))
    return indexes
