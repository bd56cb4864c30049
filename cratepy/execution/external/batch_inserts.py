"""Inserts an Arrow batch that a client has sent. Its columns are converted like those of a Parquet file.

The plan is that of ``INSERT INTO t (…) VALUES (?, …)``, with a target for each column of the batch. Where it has
another expression than a parameter, such as DEFAULT, that gives the value for the column's NULLs. A row that fails does
not stop the others, and leaves no column, key or wider type behind: before the schema is changed, the rows are tried
against a private copy of the changed table.

Objects come as structs, maps or JSON texts (the extension type ``arrow.json``). The tags of a series repeat, so each
distinct object is checked and encoded once. The decoders for metrics also say which keys occur (`FlatRows`). Their
columns go to the write path unconverted if they have the table's types, and their objects are checked once for a batch.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import numpy as np
import orjson
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import ConversionError, CrateError, VersionConflict
from cratepy.execution.column_values import column_of_values, evaluate_constants
from cratepy.execution.external.batch_rows import SHARED_TEXTS, STORED_AS_GIVEN, list_rows
from cratepy.execution.external.files.formats.parquet_rows import column_type, parse_parquet
from cratepy.execution.external.files.formats.parquet_values import ParquetValueStats
from cratepy.execution.external.files.options import parse_copy_options
from cratepy.execution.external.files.values.cells import convert_strings
from cratepy.execution.external.files.values.rounded_times import choose_parsed_layout, round_times
from cratepy.execution.external.undeclared_labels import find_undeclared_labels, list_rows_of_labels
from cratepy.execution.results import BatchResult
from cratepy.execution.writes.block_writer import BlockWriter, ReadColumns, SchemaChangeNeeded
from cratepy.execution.writes.few_rows import FewRowsWriter
from cratepy.execution.writes.rows.known_objects import KnownObjects
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.object_cache import EncodedObjects, ObjectCache
from cratepy.execution.writes.rows.program import WriteProgram, insert_program
from cratepy.execution.writes.rows.row_block import RowBlock, TargetValues, encode_json
from cratepy.execution.writes.schema_evolution import definition_of, submit_inferred_columns
from cratepy.model.catalog.schema import Keys
from cratepy.model.plan.expressions import Expression, Parameter
from cratepy.model.plan.parameter_columns import ObjectTexts
from cratepy.model.plan.plans import InsertPlan, StatementContext
from cratepy.model.plan.walk import subexpressions
from cratepy.model.settings.access_paths import AccessPath, run_path
from cratepy.protocols.http import json_numbers
from cratepy.protocols.ingest.batches import FlatRows
from cratepy.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import INTERVAL, OBJECT, TEXT, TIME, DataType, TypeKind, array_of, is_undetermined
from cratepy.types.fixed_width import view_numbers
from cratepy.types.numeric_keys import has_numeric_keys, restore_from_text

_OPTIONS: Final = parse_copy_options({}, None)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Trial:
    """The valid rows of a batch with their indexes and their new types, and the errors of the others."""

    batch: pa.RecordBatch
    rows: np.ndarray
    types: dict[str, DataType]
    errors: dict[int, CrateError]
    #: The rows of the last round, or None if the batch is empty.
    block: RowBlock | None


@dataclass(frozen=True, slots=True, kw_only=True)
class BatchInserter:
    """Executes INSERT statements whose rows are Arrow batches."""

    cluster: ClusterService
    blocks: BlockWriter
    objects: ObjectCache
    few_rows: FewRowsWriter

    async def insert(
        self, plan: InsertPlan, context: StatementContext, batch: pa.RecordBatch, flat: FlatRows | None
    ) -> BatchResult:
        """Add the batch's new columns to the table, write its rows, and return the rows that failed or were skipped.

        ``flat`` is what one of the node's own decoders knows about the rows. It is trusted.
        """
        assert tuple(batch.schema.names) == plan.targets
        if flat is not None and (rows := list_rows(plan, batch, flat)) is not None:
            started = run_path(AccessPath.SINGLE_WRITES, context, self.few_rows.start, plan, context, rows)
            if started is not None:
                outcome = await self.few_rows.finish(started)
                return BatchResult(outcome.written, outcome.errors, outcome.skipped, ())
        return await self._insert_block(plan, context, batch, flat)

    async def try_insert(
        self, plan: InsertPlan, context: StatementContext, batch: pa.RecordBatch, flat: FlatRows | None
    ) -> BatchResult:
        """Return or raise the errors that :meth:`insert` is known to meet. This only creates missing partitions."""
        types = await trio.to_thread.run_sync(self._infer_types, plan, batch) if plan.new_columns else {}
        trial = await self._drop_invalid_rows(plan, context, batch, flat, types)
        if trial.block is not None:
            await self.blocks.prepare_shards(trial.block)
        return BatchResult(0, trial.errors, set(), ())

    async def _insert_block(
        self, plan: InsertPlan, context: StatementContext, batch: pa.RecordBatch, flat: FlatRows | None
    ) -> BatchResult:
        """Do the work of :meth:`insert` on the columnar path."""
        types = await trio.to_thread.run_sync(self._infer_types, plan, batch) if plan.new_columns else {}
        if not types:
            try:
                return await self._write(plan, context, batch, flat, may_change_schema=False)
            except SchemaChangeNeeded as needed:
                types = needed.types
        trial = await self._drop_invalid_rows(plan, context, batch, flat, types)
        rows, types = trial.rows, trial.types
        await _add_columns(
            plan, {new.name: types[new.name] for new in plan.new_columns if new.name in types}, self.cluster
        )
        result = await self._write(plan, context, trial.batch, flat, may_change_schema=True)
        errors = trial.errors | dict(zip(rows[list(result.errors)].tolist(), result.errors.values(), strict=True))
        return dataclasses.replace(result, errors=errors, skipped=set(rows[list(result.skipped)].tolist()))

    async def _drop_invalid_rows(
        self,
        plan: InsertPlan,
        context: StatementContext,
        batch: pa.RecordBatch,
        flat: FlatRows | None,
        types: dict[str, DataType],
    ) -> _Trial:
        """Try the rows against a private copy of the table, whose changes start with ``types``."""
        rows, errors, block = np.arange(batch.num_rows), dict[int, CrateError](), None
        for _ in range(limits.DYNAMIC_ROUNDS_MAX if batch.num_rows else 0):
            read = _make_reader(plan, context, batch, flat, ObjectCache(), {})
            block = await self.blocks.try_rows(_build_program(plan), read, len(rows), context, types)
            found = block.errors
            # An invalid row may have taken the room for the columns of a valid one, which gets another trial.
            invalid = {row: error for row, error in found.items() if error.obstacle is None} or found
            if invalid:
                errors |= zip(rows[list(invalid)].tolist(), invalid.values(), strict=True)
                rows = np.delete(rows, list(invalid))
                batch = await trio.to_thread.run_sync(_drop_rows, plan, batch, list(invalid))
                types = await trio.to_thread.run_sync(self._infer_types, plan, batch)
            if len(invalid) == len(found):
                break
        return _Trial(batch=batch, rows=rows, types=types, errors=errors, block=block)

    async def _write(
        self,
        plan: InsertPlan,
        context: StatementContext,
        batch: pa.RecordBatch,
        flat: FlatRows | None,
        *,
        may_change_schema: bool,
    ) -> BatchResult:
        """Write the rows of a batch whose columns exist, apart from those that can only be NULL."""
        if not batch.num_rows:
            return BatchResult(0, {}, set(), ())
        warnings: dict[str, str] = {}
        read = _make_reader(plan, context, batch, flat, self.objects, warnings)
        # The sender repeats the whole batch after a block, and a table without a key would store its other rows again.
        has_key = bool(definition_of(self.cluster, plan.table_uuid, plan.table).primary_key)
        program = _build_program(plan, may_change_schema=may_change_schema, checks_blocks_first=not has_key)
        may_inline = flat is not None and flat.text_bytes <= limits.INGEST_INLINE_BODY_BYTES
        block, started = await self.blocks.build_and_start_write(
            program, read, batch.num_rows, context, is_raw=True, may_inline=may_inline
        )
        outcome = await self.blocks.write(program, block, context, started=started)
        return BatchResult(outcome.written, outcome.errors, outcome.skipped, (*warnings.values(), *context.warnings))

    def _infer_types(self, plan: InsertPlan, batch: pa.RecordBatch) -> dict[str, DataType]:
        """Return the types of the columns that the table still lacks, without those that can only be NULL."""
        known = {column.name for column in definition_of(self.cluster, plan.table_uuid, plan.table).columns}
        names = [new.name for new in plan.new_columns if new.name not in known]
        return {name: kind for name in names if not is_undetermined(kind := infer_column_type(batch.column(name)))}


def _build_program(plan: InsertPlan, **options: Any) -> WriteProgram:
    """Return the write program. The values reach it in the types that the columns have by then."""
    return dataclasses.replace(insert_program(plan), new_columns=(), **options)


def _make_reader(
    plan: InsertPlan,
    context: StatementContext,
    batch: pa.RecordBatch,
    flat: FlatRows | None,
    cache: ObjectCache,
    warnings: dict[str, str],
) -> ReadColumns:
    """Return the function that converts the batch for one version of the table."""

    def read(block: RowBlock) -> list[TargetValues]:
        known = block.layout.find_known_objects(context)
        parsed_layout = choose_parsed_layout(block.layout, context)
        reader = _ColumnReader(block.layout, parsed_layout, known, cache, warnings, block.conflicts)
        columns = reader.read(batch, flat, block.errors)
        assert plan.rows is not None
        return [_fill_nulls(values, given, context) for values, given in zip(columns, plan.rows[0], strict=True)]

    return read


def _expand(texts: pa.Array, indices: pa.Array) -> pa.Array:
    """Return the text of each row. A scrape has each series once and in order, so its texts need no copy."""
    if len(texts) == len(indices) and not indices.null_count and (view_numbers(indices) == np.arange(len(texts))).all():
        return texts
    return texts.take(indices)


def _drop_rows(plan: InsertPlan, batch: pa.RecordBatch, rows: list[int]) -> pa.RecordBatch:
    """Return the batch without some rows. A new column in which only those rows had values loses its type."""
    rest = batch.take(np.delete(np.arange(batch.num_rows), rows))
    for new in plan.new_columns:
        index = rest.schema.get_field_index(new.name)
        if not rest.column(index).is_valid().true_count:
            rest = rest.set_column(index, new.name, pa.nulls(rest.num_rows))
    return rest


def infer_column_type(array: pa.Array) -> DataType:
    """Return the type of a new column for these values, or an undetermined type if they can only be NULL."""
    if _is_json(array.type):
        texts = (array.dictionary if pa.types.is_dictionary(array.type) else array).storage.cast(pa.large_string())
        return _infer_json_type(texts)
    if pa.types.is_time(array.type):
        return TIME
    if pa.types.is_large_list(array.type) or pa.types.is_list(array.type):
        return array_of(infer_column_type(array.flatten()))
    if pa.types.is_duration(array.type) or pa.types.is_interval(array.type):
        return INTERVAL
    seen = ParquetValueStats(has_bytes=True, narrows_decimals=True)
    seen.observe(array)
    return column_type(array.type, seen)


def _infer_json_type(texts: pa.Array) -> DataType:
    """Return OBJECT for the JSON texts of objects, an array type for those of arrays of objects, and otherwise TEXT."""
    if pc.all(pc.starts_with(texts, "{")).as_py() is not False:
        return OBJECT
    examples = texts.filter(pc.match_substring_regex(texts, r"^\[(?:[\[\],]|null)*\{"))
    if not len(examples) or not pc.all(pc.starts_with(texts, "[")).as_py():
        return TEXT
    opening, kind = examples[0].as_py().partition("{")[0], OBJECT
    if (depth := opening.count("[") - opening.count("]")) > limits.LIBRARY_NESTING_MAX:
        return TEXT
    for _ in range(depth):
        kind = array_of(kind)
    return kind


async def _add_columns(plan: InsertPlan, types: dict[str, DataType], cluster: ClusterService) -> None:
    """Add the columns that the table lacks. If another writer adds one first, its type stays."""
    definition = definition_of(cluster, plan.table_uuid, plan.table)
    for _ in range(limits.DYNAMIC_ROUNDS_MAX):
        known = {column.name for column in definition.columns}
        missing = {name: kind for name, kind in types.items() if name not in known}
        if not missing:
            return
        definition = await submit_inferred_columns(cluster, definition, missing)
    raise VersionConflict(f"Other writers changed the columns of {plan.table} again and again")


class _StoredObjects(EncodedObjects):
    """Objects that fit their column, as the array that it stores. The list itself is empty."""

    texts: pa.StringArray

    def to_array(self) -> pa.Array:
        return self.texts

    def decode(self) -> list[Any]:
        return list(map(orjson.loads, self.texts.to_pylist()))


@dataclass(frozen=True, slots=True)
class _ColumnReader:
    """Converts the columns of batches for one version of a table."""

    layout: TableLayout
    parsed_layout: TableLayout
    #: The checks of the object columns, or nothing if every object has to take the general path.
    known: dict[str, KnownObjects]
    cache: ObjectCache
    warnings: dict[str, str]
    #: The block's record of the values that are kept without a sub-column.
    conflicts: dict[tuple[str, Keys, str], list[int]]

    def read(self, batch: pa.RecordBatch, flat: FlatRows | None, errors: dict[int, CrateError]) -> list[TargetValues]:
        """Return the values of each column, and add the rows with a value that cannot be converted to ``errors``."""
        names, columns = batch.schema.names, dict[str, TargetValues]()
        for name, array in zip(names, batch.columns, strict=True):
            if flat is not None and (stored := self._find_stored(name, array, flat)) is not None:
                columns[name] = stored
            elif name in self.layout.known_objects and _is_json(array.type):
                columns[name] = self._read_json(name, array, errors)
            elif name in self.known and pa.types.is_struct(array.type):
                if (encoded := self._encode_structs(name, array)) is not None:
                    columns[name] = encoded
        if len(columns) < len(names):
            columns |= self._convert(batch.select([name for name in names if name not in columns]), errors)
        return [columns[name] for name in names]

    def _find_stored(self, name: str, array: pa.Array, flat: FlatRows) -> TargetValues | None:
        """Return the values of a decoder's column if the table stores them as they are, and otherwise None."""
        if (column := self.layout.find(name)) is None:
            return None
        if name in flat.keys:
            return self._find_stored_objects(name, array, flat.keys[name])
        if STORED_AS_GIVEN.get(array.type) != column.type:
            return None
        if array.type == SHARED_TEXTS:
            return _expand(array.dictionary, array.indices)
        return array.view(stored_type(column.type)) if column.type.is_timestamp else array

    def _find_stored_objects(self, name: str, array: pa.DictionaryArray, keys: frozenset[str]) -> TargetValues | None:
        """Return objects of strings if their column takes any string for each of their keys, and otherwise None."""
        known = self.known.get(name)
        if known is None or known.column.type.kind != TypeKind.OBJECT:
            return None
        undeclared = find_undeclared_labels(self.layout.definition, known.column, keys)
        # This string is no time, address or UUID. Only a limit on the length could refuse another one.
        example = dict.fromkeys(keys - undeclared, "?")
        if known.convert_all([example]) != ([example], []) or any(
            field.type.length is not None for field in known.column.type.fields
        ):
            return None
        if undeclared:
            self.conflicts[name, (), "field limit"] = list_rows_of_labels(array, undeclared)
        encoded = _StoredObjects()
        encoded.column, encoded.texts = known.column, _expand(array.dictionary.storage, array.indices)
        return encoded

    def _convert(self, batch: pa.RecordBatch, errors: dict[int, CrateError]) -> dict[str, TargetValues]:
        """Convert columns as COPY FROM converts those of a Parquet file."""
        parsed = parse_parquet(batch, batch.schema.names, self.parsed_layout, 1, unknown="ignored")
        convert_strings(parsed, self.parsed_layout, _OPTIONS, is_csv=False, may_widen=True)
        round_times(parsed, self.parsed_layout, self.layout)
        for row, name in parsed.failed_columns.items():
            parsed.errors[row].column = name
        errors.update(parsed.errors)
        self.warnings.update(parsed.warnings)
        return dict(zip(parsed.targets, parsed.columns, strict=True))

    def _read_json(self, name: str, array: pa.Array, errors: dict[int, CrateError]) -> TargetValues:
        """Return the values of an object column that are given as JSON texts."""
        if pa.types.is_dictionary(array.type):
            array = pa.DictionaryArray.from_arrays(array.indices, array.dictionary.storage, safe=False)
        else:
            array = array.storage.cast(pa.large_string()).dictionary_encode()
        # The dictionary may have texts that no row uses, which must not add keys to the table.
        used, indices = np.unique(array.indices.cast(pa.int64()).fill_null(-1).to_numpy(), return_inverse=True)
        distinct = array.dictionary.cast(pa.large_binary()).take(pa.array(used, mask=used < 0))
        texts: list[bytes] = distinct.fill_null(b"null").to_pylist()
        kind = self.layout.column(name).type
        if name in self.known and kind.kind == TypeKind.OBJECT:
            try:
                encoded = self.cache.encode(ObjectTexts(texts, partial(_decode_all, name, kind)), self.known[name])
            except ConversionError:
                encoded = None
            if encoded is not None:
                encoded.indices = indices
                return encoded
        values: list[Any] = []
        for row, index in enumerate(indices.tolist()):
            try:
                values += _decode_all(name, kind, texts[index : index + 1])
            except ConversionError as error:
                errors.setdefault(row, error.without_frames())
                values.append(None)
        return values

    def _encode_structs(self, name: str, array: pa.StructArray) -> EncodedObjects | None:
        """Return the stored texts of structs of scalars, or None if one of them needs the general path."""
        known = self.known[name]
        if known.column.type.kind != TypeKind.OBJECT or (groups := _group_structs(array)) is None:
            return None
        examples, indices = groups
        errors: dict[int, CrateError] = {}
        given = self._convert(pa.record_batch({name: array.take(examples)}), errors)[name]
        if errors or not isinstance(given, list):
            return None
        values, others = known.convert_all(given)
        if others:
            return None
        encoded = EncodedObjects(None if value is None else encode_json(value) for value in values)
        encoded.column, encoded.indices = known.column, indices
        return encoded


def _is_json(arrow_type: pa.DataType) -> bool:
    """Return True for JSON texts, or a dictionary of them."""
    return isinstance(arrow_type.value_type if pa.types.is_dictionary(arrow_type) else arrow_type, pa.JsonType)


def _decode_all(name: str, data_type: DataType, texts: Sequence[bytes]) -> list[Any]:
    """Decode the JSON texts of a column, keeping the digits of long numbers. Raises ConversionError."""
    try:
        if has_numeric_keys(data_type):
            return [restore_from_text(json_numbers.loads(text), text, data_type) for text in texts]
        return list(map(json_numbers.loads, texts))
    except (orjson.JSONDecodeError, RecursionError) as error:
        raise ConversionError(f"A value of column {name} is not JSON: {error}") from None


def _group_structs(array: pa.StructArray) -> tuple[np.ndarray, np.ndarray] | None:
    """Return a row of each distinct struct and each row's index among them, or None if a field is not a plain scalar.

    A field is hashed only if the earlier ones do not decide it, as the name of a host decides its other tags.
    """
    parts = array.flatten()
    for kind in (part.type for part in parts):
        # Floats rarely repeat, and Arrow need not tell 0.0 from -0.0.
        if pa.types.is_floating(kind) or pa.types.is_nested(kind) or isinstance(kind, pa.BaseExtensionType):
            return None
    examples: np.ndarray = np.zeros(1, np.int64)
    indices: np.ndarray = np.zeros(len(array), np.int64)
    example_of_row = pa.array(indices)
    for part in (array.is_valid(), *parts):
        if len(examples) == len(array) or part.take(example_of_row).equals(part):
            continue
        try:
            encoded = part.dictionary_encode()
        except pa.ArrowNotImplementedError:
            return None
        codes = encoded.indices.cast(pa.int64()).fill_null(len(encoded.dictionary)).to_numpy()
        pairs = pa.array(codes * len(examples) + indices).dictionary_encode()
        examples, indices = np.empty(len(pairs.dictionary), np.int64), pairs.indices.to_numpy().astype(np.int64)
        examples[indices] = np.arange(len(array))
        example_of_row = pa.array(examples.take(indices))
    return examples, indices


def _fill_nulls(values: TargetValues, expression: Expression, context: StatementContext) -> TargetValues:
    """Replace each NULL of a column by a value of the plan's expression for it, unless that is a parameter."""
    if type(expression) is Parameter or any(isinstance(part, Parameter) for part in subexpressions(expression)):
        return values
    if isinstance(values, list):
        values = values.decode() if isinstance(values, EncodedObjects) else values
        given = iter(evaluate_constants((expression,) * values.count(None), context))
        return [next(given) if value is None else value for value in values]
    fills = column_of_values(evaluate_constants((expression,) * values.null_count, context), expression.type)
    is_null = values.is_null().to_numpy(zero_copy_only=False)
    order = np.where(is_null, len(values) + np.cumsum(is_null) - 1, np.arange(len(values)))
    return pa.concat_arrays([values, fills.cast(values.type)]).take(order)
