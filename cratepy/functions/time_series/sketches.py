"""Implements the mergeable sketches ``hyperloglog`` and ``percentile_agg``, and the functions that merge and read them.

A sketch is a small summary that answers a question approximately. If a table has ``hyperloglog(1024, visitor)`` for
each hour, ``distinct_count(rollup(sketch))`` estimates the visitors of a whole day without the original rows.

A sketch is a ``bigint[]``: a header, and then one element ``slot * 2**35 + amount`` for each slot that is in use, in
ascending order. Tables store sketches, so this format and the hashes never change. A sketch does not depend on the
order of its values, so merged sketches equal the sketch of all their values.

- A HyperLogLog has its number of registers as header. The amount is the highest rank of a register (Flajolet, Fusy,
  Gandouet and Meunier, 2007). The estimate is that of Ertl, 2017.
- A percentile sketch has the header 0. It counts the values in bins whose bounds grow by 2 %, so a percentile is within
  1 % of its true value (DDSketch: Masson, Rim and Lee, 2019).

The names are those of the TimescaleDB Toolkit.
"""

from __future__ import annotations

import math
from typing import Any, Final

import numpy as np
import pyarrow as pa
import xxhash

from cratepy.errors import SQLParseError
from cratepy.functions.kernel_utils import as_large_string, to_mask, to_numbers
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc

_AMOUNT_BITS: Final = 35
_AMOUNT_MAX: Final = (1 << _AMOUNT_BITS) - 1
_SLOT_BITS: Final = 18
#: The numbers of registers that a HyperLogLog can have.
_REGISTERS: Final = tuple(1 << bits for bits in range(4, _SLOT_BITS + 1))
_RANK_MAX: Final = 41
_PERCENTILES: Final = 0
_GROWTH: Final = 1.02
#: The slot of zero. Each slot above it is a bin of positive numbers, and mirrors one below it. ``_UNIT_BIN`` ends at 1.
_ZERO_SLOT: Final = 1 << (_SLOT_BITS - 1)
_UNIT_BIN: Final = 40_000
_INFINITE_BIN: Final = 2 * _UNIT_BIN


def build_hyperloglogs(size_lists: Any, value_lists: Any) -> Any:
    """Return the HyperLogLog of each group's values, or NULL for a group without any.

    Both arguments are list arrays.
    """
    groups, values, is_valid = _list_values(value_lists)
    sizes = to_numbers(size_lists.flatten())[is_valid].astype(np.int64)
    if len(sizes) and not _REGISTERS[0] <= sizes.min() <= sizes.max() <= _REGISTERS[-1]:
        raise SQLParseError(f"The number of buckets of a hyperloglog must be from {_REGISTERS[0]} to {_REGISTERS[-1]}")
    registers = np.array(_REGISTERS)[np.searchsorted(_REGISTERS, sizes)]
    hashes = _hash_values(values)
    # The rank is one more than the number of leading zeros in the hash's top 40 bits. Its low bits choose the register.
    ranks = _RANK_MAX - np.frexp((hashes >> np.uint64(65 - _RANK_MAX)).astype(np.float64))[1]
    slots = hashes.view(np.int64) & (registers - 1)
    return _pack(len(value_lists), groups, registers, slots, ranks.astype(np.int64))


def build_percentile_sketches(value_lists: Any) -> Any:
    """Return the percentile sketch of each group's numbers, or NULL for a group without any. NaN sorts last."""
    groups, values, _ = _list_values(value_lists)
    numbers = to_numbers(values)
    with np.errstate(all="ignore"):
        bins = (np.ceil(np.log(np.abs(numbers)) / math.log(_GROWTH)) + _UNIT_BIN).clip(0, _INFINITE_BIN)
        signed = np.where(np.isnan(numbers), _INFINITE_BIN + 1, np.copysign(bins, numbers)).astype(np.int64)
    ones = np.ones_like(groups)
    return _pack(len(value_lists), groups, ones * _PERCENTILES, _ZERO_SLOT + signed, ones)


def merge_sketches(sketch_lists: Any) -> Any:
    """Return the union of each group's sketches, or NULL for a group without any."""
    groups, sketches, _ = _list_values(sketch_lists)
    lengths, flat = to_numbers(pc.list_value_length(sketches)), sketches.flatten()
    if flat.null_count or not lengths.all():
        raise _not_a_sketch_error()
    elements, starts = to_numbers(flat), np.cumsum(lengths) - lengths
    entries: np.ndarray = np.delete(elements, starts)
    if ((entries < 0) | (entries >> (_AMOUNT_BITS + _SLOT_BITS) > 0)).any():
        raise _not_a_sketch_error()
    slots = entries >> _AMOUNT_BITS
    numbers: np.ndarray = np.repeat(np.arange(len(lengths)), lengths - 1)
    if ((slots[1:] == slots[:-1]) & (numbers[1:] == numbers[:-1])).any():
        raise SQLParseError("The array is not a sketch. If it is a histogram, cast it to integer[]")
    owners: np.ndarray = np.repeat(groups, lengths - 1)
    headers: np.ndarray = np.repeat(elements[starts], lengths - 1)
    return _pack(len(sketch_lists), owners, headers, slots, entries & _AMOUNT_MAX)


def _list_values(lists: Any) -> tuple[np.ndarray, Any, np.ndarray]:
    """Return the group number of each value that is not NULL, those values, and which of all values they are."""
    values = lists.flatten()
    groups: np.ndarray = np.repeat(np.arange(len(lists)), to_numbers(pc.list_value_length(lists).fill_null(0)))
    is_valid = to_mask(values.is_valid())
    return groups[is_valid], values.drop_null(), is_valid


def _hash_values(values: Any) -> np.ndarray:
    """Return a 64-bit hash of each string, number or time. An integer and the float that equals it hash alike."""
    if not pa.types.is_primitive(values.type):
        encoded = as_large_string(values).dictionary_encode()
        distinct = encoded.dictionary.cast(pa.large_binary()).to_pylist()
        hashes: np.ndarray = np.fromiter(map(xxhash.xxh3_64_intdigest, distinct), np.uint64)
        return hashes[to_numbers(encoded.indices)]
    numbers = to_numbers(values)
    if numbers.dtype.kind == "f":
        is_integer = (np.abs(numbers) < 2.0**63) & (numbers == np.trunc(numbers))
        bits = np.where(np.isnan(numbers), np.nan, numbers).view(np.int64)
        numbers = np.where(is_integer, np.where(is_integer, numbers, 0).astype(np.int64), bits)
    words: np.ndarray = numbers.astype(np.int64).view(np.uint64) + np.uint64(0x9E3779B97F4A7C15)
    for factor in (0xFF51AFD7ED558CCD, 0xC4CEB9FE1A85EC53, 1):  # The finalizer of MurmurHash3.
        words = (words ^ (words >> np.uint64(33))) * np.uint64(factor)
    return words


def _pack(count: int, groups: np.ndarray, headers: np.ndarray, slots: np.ndarray, amounts: np.ndarray) -> Any:
    """Combine the amounts of each slot of each of ``count`` groups, and return the sketches as a list array."""
    header_of: np.ndarray = np.zeros(count, np.int64)
    header_of[groups] = headers
    if (header_of[groups] != headers).any():
        raise SQLParseError("Sketches of different kinds or sizes cannot be merged")
    keys, places = np.unique(groups << _SLOT_BITS | slots, return_inverse=True)
    owners, totals, highest = keys >> _SLOT_BITS, np.zeros_like(keys), np.zeros_like(keys)
    np.add.at(totals, places, amounts)
    np.maximum.at(highest, places, amounts)
    combined = np.where(header_of[owners] == _PERCENTILES, totals, highest)
    if (combined > _AMOUNT_MAX).any():
        raise SQLParseError(f"A sketch cannot count more than {_AMOUNT_MAX} similar values")
    entries = (keys & ((1 << _SLOT_BITS) - 1)) << _AMOUNT_BITS | combined
    used, firsts, sizes = np.unique(owners, return_index=True, return_counts=True)
    lengths: np.ndarray = np.zeros(count, np.int64)
    lengths[used] = sizes + 1
    offsets = pa.array(np.append(0, np.cumsum(lengths)), pa.int32())
    return pa.ListArray.from_arrays(offsets, np.insert(entries, firsts, header_of[used]), mask=pa.array(lengths == 0))


def _unpack(sketch: list[int | None], headers: tuple[int, ...]) -> tuple[int, np.ndarray, np.ndarray]:
    """Return the header, the slots and the amounts of a sketch.

    Raise SQLParseError unless it has one of the headers.
    """
    if len(sketch) < 2 or None in sketch or sketch[0] not in headers:
        raise _not_a_sketch_error()
    elements = np.array(sketch, np.int64)
    return int(elements[0]), elements[1:] >> _AMOUNT_BITS, elements[1:] & _AMOUNT_MAX


def _not_a_sketch_error() -> SQLParseError:
    return SQLParseError("The array is not a sketch of the kind that the function takes")


def _estimate_distinct_count(sketch: list[int | None]) -> int:
    """Estimate the number of distinct values in a HyperLogLog, without bias for small and large counts alike."""
    registers, _, ranks = _unpack(sketch, _REGISTERS)
    if len(ranks) > registers or not 0 < ranks.min() <= ranks.max() <= _RANK_MAX:
        raise _not_a_sketch_error()
    empty = 1 - len(ranks) / registers
    of_empty = empty + sum(empty ** (2**step) * 2 ** (step - 1) for step in range(1, 2 * _SLOT_BITS))
    return round(registers**2 / (2 * math.log(2)) / (registers * of_empty + float(np.exp2(-ranks).sum())))


def _estimate_percentile(fraction: float, sketch: list[int | None]) -> float:
    """Estimate the first value at which a fraction of a percentile sketch's values is reached."""
    _, slots, counts = _unpack(sketch, (_PERCENTILES,))
    if not 0 <= fraction <= 1:
        raise SQLParseError(f"percentile value {fraction} is not between 0 and 1")
    reached = np.cumsum(counts)
    signed = int(slots[reached.searchsorted(fraction * reached[-1])]) - _ZERO_SLOT
    if signed == 0 or abs(signed) >= _INFINITE_BIN:
        return 0.0 if signed == 0 else math.nan if signed > _INFINITE_BIN else math.copysign(math.inf, signed)
    with np.errstate(all="ignore"):
        middle = np.float64(_GROWTH) ** (abs(signed) - _UNIT_BIN - 1) * (2 * _GROWTH / (1 + _GROWTH))
    return math.copysign(float(middle), signed)


DECLARATIONS: Final = (
    Declaration(name="distinct_count", signatures=signatures("bigint[] -> bigint"), row=_estimate_distinct_count),
    Declaration(name="approx_percentile", signatures=signatures("double,bigint[] -> double"), row=_estimate_percentile),
)
