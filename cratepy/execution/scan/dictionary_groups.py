"""Groups a scan by the dictionary codes of its strings instead of by the strings themselves.

::

  GROUP BY lower(agent)    becomes    (GROUP BY code) JOIN (code, lower(value) of the scan's dictionary)

A key expression is evaluated once for each distinct value, and the engine hashes four bytes per row. Strings short
enough to be inlined in an Arrow string view are left alone: hashing them is as fast as looking up their codes.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.execution.batches import batch_bytes, batch_of, distinct_values
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.dictionaries import ScanDictionary, build_scan_dictionary
from cratepy.execution.scan.dictionary_filters import may_have_dictionary
from cratepy.execution.scan.pre_execution import PreExecution, only_column
from cratepy.model.plan.expressions import Call, Column
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    ExchangeInput,
    Filter,
    Item,
    Join,
    OutputColumn,
    Project,
    Relation,
    output_columns,
)
from cratepy.model.plan.walk import identity_items, reference, referenced_column_ids
from cratepy.model.settings.access_paths import is_forced
from cratepy.records import dataclass
from cratepy.storage.segment.column_cache import VIEW_BYTES
from cratepy.types.arrow import arrow_schema
from cratepy.types.data_types import BOOLEAN, INTEGER, TEXT


@dataclass(frozen=True, slots=True)
class _CodedKey:
    """A grouping key that is replaced by an integer code."""

    key: Item
    #: The integer column that is added to the scan in place of the key.
    code: OutputColumn
    dictionary: ScanDictionary
    #: The distinct values of the key, and for each dictionary value the index of its key value.
    values: pa.Array
    groups: np.ndarray


@dataclass(frozen=True, slots=True)
class _CodedRows:
    """The rows of a block, with one column of codes appended for each encoded grouping key."""

    rows: BlockRows
    block_index: int
    keys: Sequence[_CodedKey]
    schema: pa.Schema

    @property
    def row_count(self) -> int:
        return self.rows.row_count

    def memory_bytes(self) -> int:
        """Return the memory needed for the rows and their 4-byte group codes."""
        return self.rows.memory_bytes() + 4 * len(self.keys) * self.row_count

    def read(self) -> pa.RecordBatch:
        """Read the rows, with an added column of group codes for each dictionary key."""
        tables = (
            (key.dictionary.remap(key.groups, self.block_index), key.dictionary.codes[self.block_index])
            for key in self.keys
        )
        codes = [pa.array(table.take(codes.numbers)) for table, codes in tables]
        return batch_of(self.schema, [*self.rows.read().columns, *codes], self.row_count)


async def group_by_codes(step: Aggregation, steps: PreExecution) -> Relation | None:
    """Rewrite an aggregation of a scan, or of its filter, to group by dictionary codes where that is worthwhile."""
    leaf = step.child.child if isinstance(step.child, Filter) else step.child
    if not isinstance(leaf, ExchangeInput) or not (blocks := steps.blocks(leaf.phase)):
        return None
    if not (keys := [one for key in step.keys if (one := await _encode_key(key, blocks, steps))]):
        return None
    inner = {one.key.id: Item(steps.new_id(), one.key.name, reference(one.code)) for one in keys}
    grouped = msgspec.structs.replace(step, keys=tuple(inner.get(key.id, key) for key in step.keys))
    named = referenced_column_ids(grouped)
    kept = tuple(column for column in blocks[0].columns if column.id in named)
    plain = tuple(column for column in leaf.columns if column.id in named)
    columns = (*plain, *(one.code for one in keys))
    schemas = arrow_schema(plain), arrow_schema(columns)
    coded = [
        _CodedRows(block.with_columns(kept, schemas[0]), index, keys, schemas[1]) for index, block in enumerate(blocks)
    ]
    source: Relation = steps.add_input(FragmentInput(columns, [], coded, is_streamed=True))
    found: Relation = msgspec.structs.replace(
        grouped, child=Filter(source, step.child.predicate) if isinstance(step.child, Filter) else source
    )
    for one in keys:
        found = _join_key_values(found, inner[one.key.id], one, steps)
    return Project(found, identity_items(output_columns(step)))


async def _encode_key(key: Item, blocks: Sequence[BlockRows], steps: PreExecution) -> _CodedKey | None:
    """Build the dictionary encoding of a grouping key, or return None if it cannot or should not be encoded."""
    column, kind = only_column(key.expression), key.expression.type
    if column is None or TEXT not in (column.type, kind) or not may_have_dictionary(column.type):
        return None
    if not (kind == TEXT or kind.is_integer or kind.is_timestamp) or not steps.is_repeatable(key.expression):
        return None
    source = blocks[0].source_of(column.id)
    dictionary = await steps.workers.compute(_dictionary_if_worthwhile, blocks, source, key, steps.context)
    if dictionary is None:
        return None
    values = dictionary.values
    groups: np.ndarray = np.arange(len(values), dtype=np.int32)
    if not isinstance(key.expression, Column):
        if (computed := await steps.evaluate_for_values(key.expression, column, values)) is None:
            return None
        values, groups = await steps.workers.compute(distinct_values, computed)
    return _CodedKey(key, OutputColumn(steps.new_id(), key.name, INTEGER), dictionary, values, groups)


def _dictionary_if_worthwhile(
    blocks: Sequence[BlockRows], source: str, key: Item, context: StatementContext
) -> ScanDictionary | None:
    """Return the scan's dictionary for a key's column, or None if its values are too many or too short to benefit."""
    if isinstance(key.expression, Column) and not is_forced(context):
        codes = max(blocks, key=lambda block: block.row_count).block.codes(source)
        if codes is None or batch_bytes(pa.record_batch([codes.dictionary], [""])) < 2 * VIEW_BYTES * codes.count:
            return None
    return build_scan_dictionary(blocks, source, context)


def _join_key_values(groups: Relation, code: Item, key: _CodedKey, steps: PreExecution) -> Relation:
    """Join groups keyed by a code with the table of codes and values, to restore the key's value."""
    count = len(key.values)
    columns = OutputColumn(steps.new_id(), "", INTEGER), OutputColumn(key.key.id, key.key.name, key.key.expression.type)
    batch = batch_of(arrow_schema(columns), [pa.array(np.arange(count, dtype=np.int32)), key.values], count)
    equal = Call("op_=", (Column(code.id, code.name, INTEGER), reference(columns[0])), BOOLEAN)
    values = steps.add_input(FragmentInput(columns, [[batch]]))
    return Join("inner", groups, values, equal, likely_rows=(count + 1, count), follows_key=True)
