"""Computes a row's document id from its primary key, and its shard from the id or the CLUSTERED BY value.

Writers, reads by key and the planner must compute exactly the same results, on every node and in every version: a row
written under another id or to another shard is lost.
- With one primary key column, ``_id`` is the value as a string. With several, it is the Base64 of ``vint(count)``
  followed by ``vint(length)`` and the UTF-8 bytes of each value; the CLUSTERED BY value comes first and the others in
  key order. Without a primary key, it is 20 generated characters.
- shard = floorMod(murmur3_x86_32(routing as UTF-16LE, seed 0), routing_shards) / (routing_shards / shards), where
  routing is the CLUSTERED BY value as a string, or ``_id`` if there is no such column or it is NULL.

Sources: CrateDB's ``Id`` and ``OperationRouting``, and Elasticsearch's ``Murmur3HashFunction``.
"""

from __future__ import annotations

import base64
import binascii
import threading
from collections.abc import Callable, Sequence
from typing import Any, Final

import mmh3
import numpy as np
import pyarrow as pa

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import KeyColumn, get_key_column
from cratepy.model.cluster.bulk_routing import hash_routing_numbers, hash_routing_tails, hash_routing_values
from cratepy.model.cluster.digest_ids import join_ids
from cratepy.runtime.clock import Clock
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import JSON_KINDS, TEXT_KINDS, from_arrow
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.fixed_width import is_constant, view_numbers

#: Below this many rows a Python loop is faster than the array operations.
_VECTOR_ROWS_MIN: Final = 256
#: The kinds whose stored string is their key string.
_STRING_KINDS: Final = TEXT_KINDS - JSON_KINDS
_SHORT_VINTS: Final = tuple(bytes((number,)) for number in range(0x80))
_NO_SEPARATOR: Final = pa.scalar("", pa.string())


# --- key values as strings -------------------------------------------------------------------------------------------


def key_text(value: Any, data_type: DataType) -> str:
    """Return a non-NULL key value as the string that is used in row ids and for routing.

    Booleans become ``t`` or ``f``, floats are formatted as in Java, and dates and timestamps stay epoch milliseconds.
    """
    if isinstance(value, str):
        return value
    if isinstance(value, bool):
        return "t" if value else "f"
    if isinstance(value, float):
        return _float_text(value, single=data_type.kind == TypeKind.REAL)
    return str(value)


def _float_text(value: float, *, single: bool) -> str:
    """Format a float like Java's Double.toString or Float.toString: shortest digits, scientific
    outside 10^-3 … 10^7.
    """
    if value != value:
        return "NaN"
    if value in (float("inf"), float("-inf")):
        return "Infinity" if value > 0 else "-Infinity"
    if value == 0:
        return "-0.0" if str(value)[0] == "-" else "0.0"
    shortest = np.format_float_scientific(np.float32(value) if single else np.float64(value), trim="0", exp_digits=1)
    mantissa, exponent = shortest.split("e")
    if -3 <= int(exponent) < 7:
        number = np.float32(value) if single else np.float64(value)
        return np.format_float_positional(number, trim="0")
    return f"{mantissa}E{int(exponent)}"


def key_array(array: pa.Array, data_type: DataType) -> pa.StringArray:
    """Convert a column of key values to an Arrow array of key strings. NULLs stay NULL."""
    if data_type.kind in _STRING_KINDS:
        return array if array.type == pa.string() else array.cast(pa.string())
    if len(array) > 1 and is_constant(array):
        return _repeat_text(key_text(from_arrow(array[:1], data_type)[0], data_type).encode(), len(array))
    if data_type.is_integer:
        return array.cast(pa.string())
    if data_type.is_timestamp:
        return array.view(pa.int64()).cast(pa.string())
    if pa.types.is_list(array.type):
        lists = from_arrow(array, data_type)
        return pa.array([None if value is None else key_text(value, data_type) for value in lists], pa.string())
    # Each distinct value is formatted once. Floats are compared by their bits, because 0.0 and -0.0 are different keys.
    is_float = pa.types.is_floating(array.type)
    encoded = (array.view(pa.binary(array.type.byte_width)) if is_float else array).dictionary_encode()
    values = from_arrow(encoded.dictionary.view(array.type), data_type)
    return pa.array([key_text(value, data_type) for value in values], pa.string()).take(encoded.indices)


def _repeat_text(text: bytes, count: int) -> pa.StringArray:
    """Return an array that has a text, which is not empty, ``count`` times."""
    offsets: np.ndarray = np.arange(0, len(text) * count + 1, len(text), dtype=np.int32)
    return pa.StringArray.from_buffers(count, pa.py_buffer(offsets), pa.py_buffer(text * count))


# --- document ids ----------------------------------------------------------------------------------------------------


def vint(number: int) -> bytes:
    """Encode a variable-length integer: seven bits per byte, lowest first, with the high bit set on all but the last
    byte.
    """
    if number < 0x80:
        return _SHORT_VINTS[number]
    parts = bytearray()
    while number >= 0x80:
        parts.append(number & 0x7F | 0x80)
        number >>= 7
    parts.append(number)
    return bytes(parts)


def composite_id(texts: Sequence[str], clustered_position: int | None) -> str:
    """Return the ``_id`` for a multi-column primary key.

    ``clustered_position`` is the CLUSTERED BY column's index in it.
    """
    if clustered_position:
        texts = list(texts)
        texts.insert(0, texts.pop(clustered_position))
    parts = [vint(len(texts))]
    for text in texts:
        data = text.encode()
        parts += vint(len(data)), data
    return binascii.b2a_base64(b"".join(parts), newline=False).decode()


def composite_integer_id(numbers: Sequence[int]) -> str:
    """Return :func:`composite_id` of integers of up to 64 bits, with the CLUSTERED BY value first, in half the time."""
    encoded = b"".join([_SHORT_VINTS[len(digits := b"%d" % number)] + digits for number in numbers])
    return binascii.b2a_base64(vint(len(numbers)) + encoded, newline=False).decode()


def composite_ids(columns: Sequence[pa.StringArray], clustered_position: int | None) -> pa.StringArray:
    """Return :func:`composite_id` of each row of key strings, which must not be NULL."""
    ordered = list(columns)
    if clustered_position:
        ordered.insert(0, ordered.pop(clustered_position))
    if not (count := len(ordered[0])):
        return pa.array([], pa.string())
    head, lengths = vint(len(ordered)), _byte_lengths(ordered)
    prefixes, prefix_lengths = _encode_vints(lengths)
    parts = [_repeat_text(head, count)]
    for index, column in enumerate(ordered):
        parts += [prefixes.slice(index * count, count), column]
    # With each row filled up to whole groups of three bytes, one call encodes all rows.
    sizes = (lengths + prefix_lengths).sum(axis=0) + len(head)
    groups = (sizes + 2) // 3
    fill, ends = 3 * groups - sizes, groups.cumsum()
    joined = pc.binary_join_element_wise(*parts, _make_strings(fill.cumsum(), bytes(2 * count)), _NO_SEPARATOR)
    encoded = binascii.b2a_base64(memoryview(joined.buffers()[2])[: 3 * int(ends[-1])], newline=False)
    characters = np.frombuffer(bytearray(encoded), np.uint8)
    ends *= 4
    characters[(ends - fill)[fill > 0]] = characters[ends[fill > 1] - 1] = ord("=")
    return _make_strings(ends, characters)


def _byte_lengths(columns: Sequence[pa.StringArray]) -> np.ndarray:
    """Return the length of each string in bytes, with one row for each of the columns."""
    assert all(texts.type == pa.string() for texts in columns)
    offsets = np.array(
        [np.frombuffer(column.buffers()[1], np.int32, len(column) + 1, 4 * column.offset) for column in columns]
    )
    return offsets[:, 1:] - offsets[:, :-1]


def _encode_vints(numbers: np.ndarray) -> tuple[pa.StringArray, np.ndarray | int]:
    """Return :func:`vint` of each number of a matrix, as strings that need not be UTF-8, and their lengths."""
    if numbers.max() < 0x80:
        offsets = pa.py_buffer(np.arange(numbers.size + 1, dtype=np.int32))
        return pa.StringArray.from_buffers(numbers.size, offsets, pa.py_buffer(numbers.astype(np.uint8))), 1
    distinct, indices = np.unique(numbers.ravel(), return_inverse=True)
    encoded = pa.array(map(vint, distinct.tolist()), pa.binary()).view(pa.string()).take(indices)
    return encoded, _byte_lengths([encoded]).reshape(numbers.shape)


def _make_strings(ends: np.ndarray, data: bytes | np.ndarray) -> pa.StringArray:
    """Cut consecutive strings with the given ends from the start of ``data``."""
    if len(data) >= 2**31:
        raise pa.ArrowInvalid("the ids of one batch take more than 2 GiB")
    offsets: np.ndarray = np.zeros(len(ends) + 1, np.int32)
    offsets[1:] = ends
    return pa.StringArray.from_buffers(len(ends), pa.py_buffer(offsets), pa.py_buffer(data))


def clustered_position(definition: TableDefinition) -> int | None:
    """Return the index of the CLUSTERED BY column in the primary key, or None if it is not part of it."""
    if definition.clustered_by in definition.primary_key:
        return definition.primary_key.index(definition.clustered_by)
    return None


def document_id(values: Sequence[Any], definition: TableDefinition) -> str:
    """Return the ``_id`` of the row with these primary key values, which are in key order and not NULL."""
    key = definition.primary_key
    assert key
    assert len(values) == len(key)
    types = [get_key_column(definition, name).type for name in key]
    texts = [key_text(value, data_type) for value, data_type in zip(values, types, strict=True)]
    return texts[0] if len(texts) == 1 else composite_id(texts, clustered_position(definition))


class IdGenerator:
    """Generates ids for rows without a primary key: 72 random bits per process plus a counter, as 20 base64url
    characters.
    """

    def __init__(self, clock: Clock) -> None:
        seed = bytes.fromhex(clock.new_id().replace("-", ""))
        # Bits 48-51 and 64-65 of a UUID are fixed, so use the random bytes at both ends.
        self._prefix = base64.urlsafe_b64encode(seed[:6] + seed[-3:]).decode()
        self._next = int.from_bytes(seed[9:13], "big")
        self._lock = threading.Lock()

    def take(self, count: int) -> list[str]:
        """Return ``count`` new ids. Any thread may call this."""
        first = self._reserve(count)
        if count == 1:
            return [self._prefix + base64.urlsafe_b64encode(first.to_bytes(6, "big")).decode()]
        prefix, tails = self._prefix, _encode_counters(first, count).decode()
        return [prefix + tails[i : i + 8] for i in range(0, len(tails), 8)]

    def take_array(self, count: int) -> pa.StringArray:
        """Return ``count`` new ids as an array, without a Python string for each."""
        return join_ids([self._prefix], None, self._reserve(count) + np.arange(count, dtype=np.int64))

    def take_routed(self, count: int) -> tuple[pa.StringArray, np.ndarray]:
        """Return ``count`` new ids as an array, and the routing hash of each."""
        ids = self.take_array(count)
        characters = np.frombuffer(ids.buffers()[2], np.uint8).reshape(count, -1)
        return ids, hash_routing_tails(self._prefix, characters[:, len(self._prefix) :])

    def _reserve(self, count: int) -> int:
        """Return the first of ``count`` unused counter values."""
        with self._lock:
            self._next += count
            return self._next - count


def _encode_counters(first: int, count: int) -> bytes:
    """Return consecutive 48-bit numbers as 8 base64url characters each."""
    numbers: Any = np.arange(first, first + count, dtype=">u8").view(np.uint8).reshape(-1, 8)[:, 2:]
    return base64.urlsafe_b64encode(numbers.tobytes())


# --- shards ----------------------------------------------------------------------------------------------------------


def routing_shards_of(shards: int) -> int:
    """Return the default number of routing shards: the hash slots that are divided among a table's shards.

    As in CrateDB, it lets the shard count double up to 1,024, and at least once.
    """
    bits = (shards - 1).bit_length()
    return shards << max(1, 10 - bits)


def routing_hash(routing: str) -> int:
    """Return the murmur3 hash of a routing value as a signed 32-bit integer."""
    return mmh3.hash(routing.encode("utf-16-le"), 0)


def shard_of(routing: str, definition: TableDefinition) -> int:
    """Return the number of the shard that holds rows with this routing value."""
    factor = definition.routing_shards // definition.shards
    return mmh3.hash(routing.encode("utf-16-le"), 0) % definition.routing_shards // factor


def shard_router(definition: TableDefinition) -> Callable[[str], int]:
    """Return a function that maps a routing value to its shard: :func:`shard_of`, bound to one table for hot paths."""
    routing_shards = definition.routing_shards
    factor = routing_shards // definition.shards
    if definition.shards == 1:
        return lambda _routing: 0
    return lambda routing: mmh3.hash(routing.encode("utf-16-le"), 0) % routing_shards // factor


def shards_of(
    routings: Sequence[str] | pa.StringArray, definition: TableDefinition
) -> np.ndarray[Any, np.dtype[np.int64]]:
    """Return the shard number for each routing value."""
    count = len(routings)
    if definition.shards == 1:
        return np.zeros(count, dtype=np.int64)
    return shards_of_hashes(routing_hashes(routings), definition)


def shards_of_hashes(
    hashes: np.ndarray[Any, np.dtype[np.int64]], definition: TableDefinition
) -> np.ndarray[Any, np.dtype[np.int64]]:
    """Return the shard number for each routing hash."""
    return shards_of_slots(hashes, definition.routing_shards, definition.shards)


def shards_of_slots(
    hashes: np.ndarray[Any, np.dtype[np.int64]], routing_shards: int, shards: int
) -> np.ndarray[Any, np.dtype[np.int64]]:
    """Return the shard number for each routing hash, if so many hash slots are divided among so many shards."""
    # NumPy divides by a constant several times as fast as it takes a remainder.
    slots = hashes - hashes // routing_shards * routing_shards
    return slots // (routing_shards // shards)


def hash_routing_columns(columns: Sequence[pa.Array], types: Sequence[DataType]) -> np.ndarray[Any, np.dtype[np.int64]]:
    """Return each row's routing hash, given its CLUSTERED BY column, or else the columns of its primary key.

    A NULL counts as an empty string, so all rows with NULL in the same places and otherwise equal keys stay together.
    """
    if len(columns) == 1 and types[0].is_integer and not columns[0].null_count:
        numbers = view_numbers(columns[0])
        if numbers.min(initial=0) >= 0:
            return hash_routing_numbers(numbers)
    texts = [_key_array_with_nulls(column, kind) for column, kind in zip(columns, types, strict=True)]
    return hash_routing_values(texts[0] if len(texts) == 1 else composite_ids(texts, None))


def _key_array_with_nulls(array: pa.Array, data_type: DataType) -> pa.StringArray:
    if array.null_count == len(array):
        return pa.repeat(_NO_SEPARATOR, len(array))
    return key_array(array, data_type).fill_null(_NO_SEPARATOR)


def routing_column(definition: TableDefinition) -> KeyColumn | None:
    """Return the CLUSTERED BY column, or None if rows are routed by ``_id``, as they are when it is the whole primary
    key.
    """
    name = definition.clustered_by
    if name is None or name == "_id" or definition.primary_key == (name,):
        return None
    return get_key_column(definition, name)


def possible_shards(ids: Sequence[str], definition: TableDefinition) -> tuple[list[int], list[int]]:
    """Return the shards that may hold each id, as two parallel lists: indexes into ``ids``, and shard numbers.

    If the table is not routed by ``_id``, each id is paired with every shard. Partitions are not considered.
    """
    if routing_column(definition) is None:
        return list(range(len(ids))), shards_of(ids, definition).tolist()
    count = definition.shards
    return [position for position in range(len(ids)) for _ in range(count)], list(range(count)) * len(ids)


def routing_hashes(routings: Sequence[str] | pa.StringArray) -> np.ndarray[Any, np.dtype[np.int64]]:
    """Return :func:`routing_hash` of each routing value."""
    if isinstance(routings, pa.Array) or len(routings) >= _VECTOR_ROWS_MIN:
        return hash_routing_values(routings if isinstance(routings, pa.Array) else pa.array(routings, pa.string()))
    return np.fromiter((mmh3.hash(text.encode("utf-16-le"), 0) for text in routings), np.int64, len(routings))


def decode_document_id(row_id: str, definition: TableDefinition) -> list[str]:
    """Decode an ``_id`` to the strings of its primary key values, in key order.

    Raises ValueError if it is malformed.
    """
    key = definition.primary_key
    if len(key) == 1:
        return [row_id]
    data = base64.b64decode(row_id, validate=True)
    count, offset = _read_vint(data, 0)
    texts = []
    for _ in range(count):
        length, offset = _read_vint(data, offset)
        texts.append(data[offset : offset + length].decode())
        offset += length
    if count != len(key) or offset != len(data):
        raise ValueError(f"[{row_id}] is not made of {len(key)} values")
    position = clustered_position(definition)
    if position:
        texts.insert(position, texts.pop(0))
    return texts


def _read_vint(data: bytes, offset: int) -> tuple[int, int]:
    """Decode the variable-length integer at ``offset``, and return it with the offset that follows it."""
    number = shift = 0
    while offset < len(data):
        byte = data[offset]
        offset += 1
        number |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return number, offset
    raise ValueError("the id ends in the middle of a variable-length integer")
