"""Packs arrays of integers and floats into few bytes, and restores every bit of them.

  Planes    base + factor · u for each value, or for each difference; each byte of u has a zstd frame of its own
  Runs      differences, less a slope and divided by a factor that each run of rows has for itself
  Decimals  floats as Runs of integers with a power of ten for each run, and corrections where that is not exact

All integer arithmetic wraps around, so no input overflows. The estimates in here decide only how small the result is.
docs/architecture/formats/segment.md#packed-chunks specifies the format.

Sources: Afroozeh, Kuffó and Boncz, "ALP: Adaptive Lossless floating-Point Compression", 2023, for decimals; Parquet's
BYTE_STREAM_SPLIT for the planes.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate, chain
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.runtime.loop_priority import give_way

#: The exponent of a run whose integers are the bits of its floats.
_BITS: Final = 19
#: The powers of ten for each exponent. A double holds them exactly.
_POWERS: Final = np.array([float(10**exponent) for exponent in range(_BITS)] + [1.0])
_BITS_PER_DIGIT: Final = 3.33
#: How many values of an array, and of each run, are looked at to choose a parameter.
_SAMPLE_VALUES: Final = 256
_RUN_SAMPLE_VALUES: Final = 8
#: Values and differences are compared by compressing this many of them.
_TRIAL_VALUES: Final = 4_096
#: Below this many bytes, a zstd frame is hardly ever smaller than its contents.
_FRAME_BYTES_MIN: Final = 32
#: Up to this many runs are unpacked one by one. More are unpacked together, which takes more passes but fewer calls.
_SINGLE_RUNS_MAX: Final = 48
#: The types of integers by their width in bytes.
_UNSIGNED: Final[dict[int, np.dtype]] = {width: np.dtype(f"u{width}") for width in (1, 2, 4, 8)}
_SIGNED: Final[dict[int, np.dtype]] = {width: np.dtype(f"i{width}") for width in (1, 2, 4, 8)}
_LOW_64_BITS: Final = 2**64 - 1
#: Decompression does not depend on the level.
_ZSTD: Final = pa.Codec("zstd", compression_level=1)


class Planes(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Integers ``base + factor · u``. If ``first`` is set, it is the first value and those are the differences."""

    count: int
    first: int | None
    base: int
    factor: int
    #: The lowest byte of each u, then the next byte of each, and so on.
    planes: list[memoryview]


class Runs(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Integers in runs. After a run's first value, each is the one before it + ``slope + factor · residual``."""

    lengths: Planes
    firsts: Planes
    slopes: Planes
    factors: Planes
    #: One for each value. That of a run's first value is not used.
    residuals: Planes


class Decimals(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Floats ``integer / 10^exponent``, with an exponent for each run. Corrections are added to their bits."""

    integers: Runs
    exponents: Planes
    positions: Planes
    corrections: Planes


PackedNumbers = Planes | Runs | Decimals


# --- packing ---------------------------------------------------------------------------------------------------------


def compress(data: Any, zstd: pa.Codec) -> memoryview:
    """Return a zstd frame of contiguous bytes, or the bytes themselves if the frame would not be shorter."""
    plain = memoryview(data)
    if len(plain) < _FRAME_BYTES_MIN:
        return plain
    give_way()
    frame = zstd.compress(plain, asbytes=True)
    return memoryview(frame) if len(frame) < len(plain) else plain


def packed_size(packed: msgspec.Struct) -> int:
    return len(msgspec.msgpack.encode(packed))


def pack_integers(values: np.ndarray, zstd: pa.Codec) -> Planes:
    """Pack integers of any width as they are or as differences, whichever a trial finds to be smaller."""
    values = values.view(f"i{values.itemsize}")
    if len(values) <= _TRIAL_VALUES:
        packed = _pack_values(values, zstd)
        if not packed.planes:
            return packed  # All values are equal.
        return min(packed, pack_differences(values, zstd), key=packed_size)
    trial = values[(len(values) - _TRIAL_VALUES) // 2 :][:_TRIAL_VALUES]
    # Differences take longer to read, so they have to save a little.
    is_smooth = packed_size(pack_differences(trial, _ZSTD)) * 1.05 < packed_size(_pack_values(trial, _ZSTD))
    return pack_differences(values, zstd) if is_smooth else _pack_values(values, zstd)


def pack_differences(values: np.ndarray, zstd: pa.Codec) -> Planes:
    """Pack signed integers as the difference of each from the one before."""
    if not len(values):
        return _pack_values(values, zstd)
    differences = _pack_values(values[1:] - values[:-1], zstd)
    return msgspec.structs.replace(differences, count=len(values), first=int(values[0]))


def _pack_values(values: np.ndarray, zstd: pa.Codec) -> Planes:
    """Pack signed integers without taking differences."""
    count, width = len(values), values.itemsize
    low, high = (int(values.min()), int(values.max())) if count else (0, 0)
    if low == high:
        return Planes(count, None, low, 1, [])
    numbers = (values - values.dtype.type(low)).view(_UNSIGNED[width])
    if high - low <= 255:
        return Planes(count, None, low, 1, [compress(numbers.astype(np.uint8), zstd)])
    sample = np.sort(values[:: count // _SAMPLE_VALUES | 1])
    middle, factor = int(sample[len(sample) // 2]), 1
    if (common := int(np.gcd.reduce(numbers[:: count // _SAMPLE_VALUES | 1]))) > 1:
        quotients = numbers // common
        if (quotients * common == numbers).all():
            numbers, factor = quotients, common
    span = (high - low) // factor
    planes = (span.bit_length() + 7) // 8
    # A value near the median must differ from it in the lowest byte only, so the median moves to the middle of that
    # byte's range, and of as many further bytes as have room.
    median = (middle - low) // factor
    shifts = ((int.from_bytes(b"\x80" * size, "little") - median) % 256**size for size in range(planes - 1, 0, -1))
    shift = next((shift for shift in shifts if span + shift < 256**planes), 0)
    if shift:
        numbers += shift
    by_byte = numbers.view(np.uint8).reshape(count, width)
    packed = [compress(np.ascontiguousarray(by_byte[:, plane]), zstd) for plane in range(planes)]
    return Planes(count, None, (low - shift * factor + 2**63) % 2**64 - 2**63, factor, packed)


def pack_runs(values: np.ndarray, starts: np.ndarray, zstd: pa.Codec) -> Runs:
    """Pack int64 values in runs that begin at the ascending positions ``starts``, of which the first is 0."""
    lengths = np.diff(starts, append=len(values))
    steps: np.ndarray = np.empty_like(values)
    np.subtract(values[1:], values[:-1], out=steps[1:])
    steps[starts] = 0
    sampled = steps[_spread(starts + (lengths > 1), np.maximum(lengths - 1, 1))]
    slopes = np.sort(sampled, axis=1)[:, _RUN_SAMPLE_VALUES // 2]
    steps -= np.repeat(slopes, lengths)
    steps[starts] = 0
    factors = _divide_runs(steps, starts, lengths)
    parameters = (pack_integers(numbers, zstd) for numbers in (lengths, values[starts], slopes, factors))
    return Runs(*parameters, _pack_values(steps, zstd))  # type: ignore[call-arg]


def _spread(starts: np.ndarray, lengths: np.ndarray) -> np.ndarray:
    """Return evenly spread positions in each of the ranges, none of which is empty (ranges × samples)."""
    places: np.ndarray = 2 * np.arange(_RUN_SAMPLE_VALUES) + 1
    spread: np.ndarray = starts[:, None] + lengths[:, None] * places // (2 * _RUN_SAMPLE_VALUES)
    return spread


def _divide_runs(steps: np.ndarray, starts: np.ndarray, lengths: np.ndarray) -> np.ndarray:
    """Divide each run in place by a common factor, such as the page size of a memory gauge. Return the factors."""
    factors: np.ndarray = np.ones(len(starts), np.int64)
    changed = np.flatnonzero(steps)
    firsts = np.asarray(changed.searchsorted(starts))
    counts = np.diff(firsts, append=len(changed))
    runs = np.flatnonzero(counts > 1)
    # The divisor of the smallest int64 is negative.
    factors[runs] = np.maximum(np.gcd.reduce(steps[changed[_spread(firsts[runs], counts[runs])]], axis=1), 1)
    runs = np.flatnonzero(factors > 1)
    if len(runs):
        rows = changed[np.repeat(factors > 1, counts)]
        run_of_row: np.ndarray = np.repeat(runs, counts[runs])
        factors[run_of_row[steps[rows] % factors[run_of_row] != 0]] = 1
        steps[rows] //= factors[run_of_row]
    return factors


def pack_floats(values: np.ndarray, starts: np.ndarray, zstd: pa.Codec) -> Decimals:
    """Pack float32 or float64 values in runs that begin at the ascending positions ``starts``; the first is 0."""
    bits: np.ndarray = values.view(f"i{values.itemsize}")
    lengths = np.diff(starts, append=len(values))
    with np.errstate(all="ignore"):
        exponents = _choose_exponents(values, starts)
        scaled = np.rint(values * np.repeat(_POWERS[exponents], lengths))
        integers, fits = scaled.astype(np.int64), np.abs(scaled) < 2.0**62
    if (exponents == _BITS).any():
        is_bits: np.ndarray = np.repeat(exponents == _BITS, lengths)
        integers, fits = np.where(is_bits, bits, integers), fits | is_bits
    if not fits.all():
        # NaN and the like repeat the integer before them, so that they do not disturb the differences.
        integers[0] *= fits[0]
        integers = integers[np.maximum.accumulate(np.where(fits, np.arange(len(values)), 0))]
    corrections = bits - _float_bits(integers, exponents, lengths, values.itemsize)
    positions = np.flatnonzero(corrections)
    return Decimals(
        pack_runs(integers, starts, zstd),
        pack_integers(exponents, zstd),
        pack_differences(positions, zstd),
        _pack_values(corrections[positions].astype(np.int64), zstd),
    )


def _choose_exponents(values: np.ndarray, starts: np.ndarray) -> np.ndarray:
    """Return the exponent with which each run is estimated to be smallest, from a sample of its changes."""
    bits: np.ndarray = values.view(f"i{values.itemsize}")
    is_new: np.ndarray = np.empty(len(values), bool)
    np.not_equal(bits[1:], bits[:-1], out=is_new[1:])
    is_new[starts] = True
    changed = np.flatnonzero(is_new)
    firsts = np.asarray(changed.searchsorted(starts))
    sample = values[changed[_spread(firsts, np.diff(firsts, append=len(changed)))]]
    needed = _find_exponents(sample.ravel()).reshape(sample.shape)
    needed.sort(axis=1)
    # With the exponent of the n-th sample, all pay for its digits, and the samples after it need corrections.
    precision = np.finfo(values.dtype).nmant
    digits = np.where(needed == _BITS, precision, np.minimum(needed * _BITS_PER_DIGIT, precision - 1))
    costs = digits * _RUN_SAMPLE_VALUES + np.arange(_RUN_SAMPLE_VALUES)[::-1] * 2 * precision
    chosen: np.ndarray = needed[np.arange(len(starts)), costs.argmin(axis=1)]
    return chosen


def _find_exponents(values: np.ndarray) -> np.ndarray:
    """Return the fewest digits after the point that give each float, or nearly so. ``_BITS`` means too many."""
    exponents: np.ndarray = np.where(np.isfinite(values), _BITS, 0)
    left = np.flatnonzero(exponents)
    integer_max = 2.0 ** (np.finfo(values.dtype).nmant - 2)
    # Arithmetic on decimals leaves doubles such as 0.30000000000000004, whose corrections are small.
    tolerance = 2 * np.finfo(np.float64).eps
    for exponent, power in enumerate(_POWERS[:_BITS]):
        if not len(left):
            break
        wanted = values[left]
        integers = np.rint(wanted * power)
        fits = np.abs(integers) < integer_max
        is_found = fits & (np.abs((integers / power).astype(values.dtype) - wanted) <= np.abs(wanted) * tolerance)
        exponents[left[is_found]] = exponent
        left = left[fits & ~is_found]
    return exponents


# --- unpacking -------------------------------------------------------------------------------------------------------


def decompress(stored: memoryview, size: int) -> memoryview:
    """Return the ``size`` bytes that :func:`compress` was given."""
    return stored if len(stored) == size else memoryview(_ZSTD.decompress(stored, size)).cast("B")


def unpack_numbers(packed: PackedNumbers, width: int, wanted: Sequence[range] | None = None) -> np.ndarray:
    """Return the bits of the numbers as signed integers of ``width`` bytes: all, or those of some ranges.

    The ranges ascend, do not overlap, and are not empty. The planes are decompressed as a whole, but all further steps
    are taken only for the ranges, or for the runs that they touch.
    """
    if isinstance(packed, Planes):
        return _unpack_planes(packed, width, wanted)
    integers = packed if isinstance(packed, Runs) else packed.integers
    exponents = None if isinstance(packed, Runs) else packed.exponents
    offsets = [0, *accumulate(_list_planes(integers.lengths, range(integers.lengths.count)))]
    wanted = wanted or [range(offsets[-1])]
    runs, rows, kept = _widen_to_runs(wanted, offsets)
    if sum(map(len, runs)) <= _SINGLE_RUNS_MAX and width == 8:
        values = _unpack_single_runs(integers, exponents, offsets, runs, rows)
    else:
        lengths = take_ranges(np.diff(offsets), runs)
        values = _unpack_runs(integers, lengths, runs, rows)
        if exponents is not None:
            values = _float_bits(values, take_ranges(_unpack_planes(exponents), runs), lengths, width)
    bits: np.ndarray = take_ranges(values, kept).astype(_SIGNED[width], copy=False)
    if isinstance(packed, Decimals) and packed.positions.count:
        _add_corrections(bits, packed, wanted)
    return bits


def unpack_small_steps(packed: Planes, wanted: Sequence[range], *, step_bits: int) -> np.ndarray | None:
    """Return the differences from some 64-bit numbers to their successors, in units of ``packed.factor``.

    The caller knows that these are at least 0 and below ``2**step_bits``, so their higher planes are not needed. For
    example, the times of a block take four planes because of the jumps between its series, but two within a series.
    Return None if the numbers are packed in another way.
    """
    base, rest = divmod(packed.base, packed.factor)
    step_max = 2**step_bits // packed.factor
    has_wrapped = abs(packed.base) >= 2**62
    if packed.first is None or not packed.planes or rest or has_wrapped or step_max >= 2**32 or step_bits > 62:
        return None
    width = 2 if step_max < 2**16 else 4
    planes = [take_ranges(plane, wanted) for plane in _decompress_planes(packed, packed.count - 1, width)]
    steps: np.ndarray = np.add(_join_planes(planes), base % 256**width, dtype=_UNSIGNED[width])
    return steps


def take_ranges(values: np.ndarray, wanted: Sequence[range] | None) -> np.ndarray:
    """Return one or more ranges of an array, one after the other. None stands for all of it."""
    if wanted is None:
        return values
    if len(wanted) == 1:
        return values[wanted[0].start : wanted[0].stop]
    return np.concatenate([values[rows.start : rows.stop] for rows in wanted])


def append_range(ranges: list[range], start: int, stop: int) -> None:
    """Add a range to ascending ones, or extend the last of those if it reaches the start."""
    if ranges and ranges[-1].stop >= start:
        start = ranges.pop().start
    ranges.append(range(start, stop))


def _widen_to_runs(wanted: Sequence[range], offsets: list[int]) -> tuple[list[range], list[range], list[range]]:
    """Return the runs that ranges of rows touch, all rows of those runs, and the places of the wanted among those."""
    runs: list[range] = []
    kept: list[range] = []
    skipped_rows = 0
    end = 0
    for rows in wanted:
        first = bisect_right(offsets, rows.start) - 1
        skipped_rows += max(offsets[first] - offsets[end], 0)
        end = bisect_right(offsets, rows.stop - 1)
        append_range(runs, first, end)
        append_range(kept, rows.start - skipped_rows, rows.stop - skipped_rows)
    return runs, [range(offsets[adjacent.start], offsets[adjacent.stop]) for adjacent in runs], kept


def _add_corrections(bits: np.ndarray, packed: Decimals, wanted: Sequence[range]) -> None:
    """Correct the bits of the floats in some ranges, in place."""
    positions = _unpack_planes(packed.positions)
    corrections = None
    done = 0
    for rows in wanted:
        first, end = np.asarray(positions.searchsorted((rows.start, rows.stop))).tolist()
        if first < end:
            if corrections is None:
                corrections = _unpack_planes(packed.corrections, bits.itemsize)
            bits[positions[first:end] + (done - rows.start)] += corrections[first:end]
        done += len(rows)


def _unpack_planes(packed: Planes, width: int = 8, wanted: Sequence[range] | None = None) -> np.ndarray:
    if packed.first is not None:
        return _unpack_differences(packed, width, wanted or [range(packed.count)])
    values: np.ndarray = np.empty(packed.count if wanted is None else sum(map(len, wanted)), _UNSIGNED[width])
    _fill_from_planes(values, packed, _decompress_planes(packed, packed.count, width), wanted)
    return values.view(_SIGNED[width])


def _unpack_differences(packed: Planes, width: int, wanted: Sequence[range]) -> np.ndarray:
    """Return ranges of numbers whose planes have, at each position, the difference to the next number."""
    assert packed.first is not None
    planes = _decompress_planes(packed, packed.count - 1, width)
    values: np.ndarray = np.empty(sum(map(len, wanted)), _UNSIGNED[width])
    *earlier, last = wanted
    _fill_from_planes(values[1:], packed, planes, [*earlier, last[:-1]])
    # Each range starts with the sum of all differences since the range before it, so that one sum restores them all.
    done = 0
    previous_row = 0
    for rows in wanted:
        step = packed.base * (rows.start - previous_row) + (0 if done else packed.first)
        for number, plane in enumerate(planes if rows.start else ()):
            # Ranges are read only from a block, whose bytes are too few for their sum to overflow.
            step += packed.factor * int(np.add.reduce(plane[previous_row : rows.start], dtype=np.uint32)) << 8 * number
        values[done] = step % 256**width
        done += len(rows)
        previous_row = rows.stop - 1
    np.add.accumulate(values, dtype=values.dtype, out=values)
    return values.view(_SIGNED[width])


def _decompress_planes(packed: Planes, count: int, width: int) -> list[np.ndarray]:
    return [np.frombuffer(decompress(plane, count), np.uint8) for plane in packed.planes[:width]]


def _fill_from_planes(
    values: np.ndarray, packed: Planes, planes: list[np.ndarray], wanted: Sequence[range] | None
) -> None:
    """Fill an array of unsigned integers with ``base + factor · u``, for the u in some ranges of the planes."""
    modulus = 256**values.itemsize
    if not planes:
        values.fill(packed.base % modulus)
        return
    values[:] = _join_planes([take_ranges(plane, wanted) for plane in planes])
    if packed.factor != 1:
        values *= packed.factor % modulus
    if packed.base:
        values += packed.base % modulus


def _join_planes(planes: list[np.ndarray]) -> np.ndarray:
    """Return the unsigned integers that have these bytes. Shifting narrow arrays is faster than strided copies."""
    while len(planes) > 1:
        wider = _UNSIGNED[2 * planes[0].itemsize]
        joined = []
        for low, high in zip(planes[::2], planes[1::2], strict=False):
            both: np.ndarray = high.astype(wider)
            both <<= 8 * low.itemsize
            both |= low
            joined.append(both)
        planes = [*joined, planes[-1].astype(wider)] if len(planes) % 2 else joined
    return planes[0]


def _list_planes(packed: Planes, runs: Sequence[int]) -> list[int]:
    """Return a parameter of some runs, modulo 2**64. For a few, Python is several times as fast as NumPy."""
    first = packed.first
    if not packed.planes and first is None:
        return [packed.base & _LOW_64_BITS] * len(runs)
    if packed.count >= _FRAME_BYTES_MIN:
        listed: list[int] = _unpack_planes(packed).view(np.uint64).tolist()
        return listed if len(runs) == len(listed) else [listed[run] for run in runs]
    count = packed.count - (first is not None)
    highest_first = [decompress(plane, count) for plane in reversed(packed.planes)]
    numbers = []
    for run in runs:
        total = 0
        for plane in highest_first:
            total = 256 * total + (plane[run] if first is None else sum(plane[:run]))
        base = packed.base if first is None else first + run * packed.base
        numbers.append((base + packed.factor * total) & _LOW_64_BITS)
    return numbers


def _unpack_single_runs(
    packed: Runs, packed_exponents: Planes | None, offsets: list[int], runs: list[range], rows: list[range]
) -> np.ndarray:
    """Return the integers of some runs or, with exponents, the bits of their doubles before the corrections."""
    residuals = packed.residuals
    if residuals.first is None and residuals.planes:
        # The base and the factor of the residuals are applied together with those of each run.
        numbers = _join_planes([take_ranges(plane, rows) for plane in _decompress_planes(residuals, offsets[-1], 8)])
        values: np.ndarray = numbers.astype(np.uint64)
        base = residuals.base
        scale = residuals.factor
    else:
        values = _unpack_planes(residuals, 8, rows).view(np.uint64)
        base = 0
        scale = 1
    indexes = list(chain.from_iterable(runs))
    firsts = _list_planes(packed.firsts, indexes)
    slopes = _list_planes(packed.slopes, indexes)
    factors = _list_planes(packed.factors, indexes)
    exponents = [_BITS] * len(indexes) if packed_exponents is None else _list_planes(packed_exponents, indexes)
    integers: np.ndarray = values.view(np.int64)
    floats: np.ndarray = values.view(np.float64)
    end = 0
    for run, first, slope, factor, exponent in zip(indexes, firsts, slopes, factors, exponents, strict=True):
        start = end
        end += offsets[run + 1] - offsets[run]
        steps = values[start:end]
        if factor * scale != 1:
            steps *= factor * scale & _LOW_64_BITS
        steps += (slope + factor * base) & _LOW_64_BITS
        steps[0] = first
        np.add.accumulate(steps, out=steps)
        if exponent != _BITS:
            floats[start:end] = integers[start:end]
            if exponent:
                floats[start:end] /= _POWERS[exponent]
    return integers


def _unpack_runs(packed: Runs, lengths: np.ndarray, runs: list[range], rows: list[range]) -> np.ndarray:
    """Return the values (int64) of some runs, given their lengths, indexes and rows."""
    values = _unpack_planes(packed.residuals, 8, rows)
    factors = take_ranges(_unpack_planes(packed.factors), runs)
    if np.count_nonzero(factors - 1):
        values *= factors.repeat(lengths)
    slopes = take_ranges(_unpack_planes(packed.slopes), runs)
    if np.count_nonzero(slopes):
        values += slopes.repeat(lengths)
    starts = np.add.accumulate(lengths) - lengths
    values[starts] = take_ranges(_unpack_planes(packed.firsts), runs)
    if len(starts) > 1:
        # Each run starts with the step from the last value of the run before it, so that one sum restores them all.
        values[starts[1:]] -= np.add.reduceat(values[: starts[-1]], starts[:-1])
    np.add.accumulate(values, out=values)
    return values


def _float_bits(integers: np.ndarray, exponents: np.ndarray, lengths: np.ndarray, width: int) -> np.ndarray:
    """Return the bits of the floats before their corrections. IEEE 754 makes them the same on every machine."""
    floats: np.ndarray = integers.astype(np.float64)
    has_exponents = np.count_nonzero(exponents)
    if has_exponents:
        floats /= _POWERS[exponents].repeat(lengths)
    bits: np.ndarray = floats.astype(f"f{width}", copy=False).view(_SIGNED[width])
    if has_exponents and np.count_nonzero(exponents == _BITS):
        np.copyto(bits, integers, casting="unsafe", where=np.repeat(exponents == _BITS, lengths))
    return bits
