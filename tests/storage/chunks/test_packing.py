"""Checks that packed column chunks give back every bit, that they are small, and that their format stays readable."""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import replace
from itertools import accumulate
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
import pytest

from cratepy.storage.chunks.decoding import decode
from cratepy.storage.chunks.dictionary_codes import has_codes, read_codes
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding, encode
from cratepy.storage.chunks.packing import (
    BALANCED,
    SMALLEST,
    Effort,
    Pages,
    find_series,
    pack_chunk,
    read_sections,
    unpack_chunk,
    unpack_ranges,
)
from cratepy.storage.chunks.statistics import value_bounds
from cratepy.types.fixed_width import from_numpy, is_fixed_width, view_numbers
from tests import effort
from tests.storage.shards import ALWAYS_PACK

STALE_MARKER = 0x7FF0000000000002
INTEGERS = (pa.int8(), pa.int16(), pa.int32(), pa.int64(), pa.date32(), pa.timestamp("us", "UTC"))
SERIES, POINTS = 90, 720


def pack(array: pa.Array, series: np.ndarray | None, how: Effort = BALANCED) -> tuple[ColumnChunk, bytes]:
    """Pack an array, and check that it decodes to the same bits, directly, in ranges and through its codes."""
    chunk, data = encode(array, *value_bounds(array))
    chunk, data = pack_chunk(chunk, data, rows=len(array), storage_type=array.type, series=series, effort=how)
    unpacked = unpack_chunk(chunk, pa.py_buffer(data)) if chunk.raw_size else pa.py_buffer(data)
    back = decode(chunk, unpacked, len(array), array.type)
    back.validate(full=True)
    assert as_bits(back).equals(as_bits(array))
    if chunk.raw_size and is_fixed_width(array.type):
        chance = np.random.default_rng(len(array))
        choices = [[range(1)], [range(len(array) - 1, len(array))], [range(1), range(1, len(array))]]
        boundaries = len(array) + 1
        for count in (1, 1, 1, 2, 9):
            ends = np.sort(chance.choice(boundaries, 2 * min(count, boundaries // 2), replace=False)).reshape(-1, 2)
            choices.append([range(*pair) for pair in ends.tolist()])
        for ranges in choices:
            part = unpack_ranges(chunk, read_sections(pa.py_buffer(data)), ranges, storage_type=array.type)
            expected = pa.concat_arrays([array[rows.start : rows.stop] for rows in ranges])
            assert as_bits(part).equals(as_bits(expected)) if part else not chunk.width
    if has_codes(chunk, array.type):
        coded = read_codes(chunk, unpacked, len(array), array.type).decode()
        assert as_bits(coded.cast(array.type)).equals(as_bits(array))
    return chunk, data


def as_bits(array: pa.Array) -> pa.Array:
    return array.view(f"int{array.type.bit_width}") if is_fixed_width(array.type) else array


def random_integers(chance: np.random.Generator, count: int, width: int) -> np.ndarray:
    """Return one series of integers: constant, regular, a counter, noise or extremes, of any magnitude."""
    top = 2 ** (8 * width - 1)
    start, scale = chance.integers(-top, top), 2 ** int(chance.integers(0, 8 * width - 1))
    start = start if chance.random() < 0.5 else start % 100
    noise = chance.integers(-scale, scale, count)
    shapes = (
        np.full(count, start),
        start + np.arange(count) * scale,
        start + np.abs(noise).cumsum(),
        start + noise,
        start + chance.integers(-3, 4, count).cumsum() * int(chance.choice([1, 1_000, 4_096, scale])),
        chance.choice(np.array([-top, top - 1, 0, -1]), count),
        chance.choice(np.array([-top, 0]), count),
    )
    return shapes[chance.integers(len(shapes))].astype(f"i{width}")


def random_floats(chance: np.random.Generator, count: int, width: int) -> np.ndarray:
    """Return one series of floats: decimals, near decimals or any bits, with special values among them."""
    integers, power = random_integers(chance, count, int(chance.choice([1, 2, 4, 8]))), 10.0 ** chance.integers(0, 22)
    shapes = (integers / power, integers * (1 / power), integers * power, chance.normal(size=count) * power)
    with np.errstate(over="ignore"):
        values: np.ndarray = shapes[chance.integers(len(shapes))].astype(f"f{width}")
    if chance.random() < 0.1:
        return random_integers(chance, count, width).view(values.dtype)
    limits = np.finfo(values.dtype)
    special = np.array([np.nan, -np.nan, -0.0, np.inf, -np.inf, limits.max, limits.smallest_subnormal, 0], values.dtype)
    special.view(f"i{width}")[-1] = STALE_MARKER if width == 8 else 0x7F800002
    places = np.flatnonzero(chance.random(count) < chance.choice([0, 0, 0.02, 0.9]))
    values[places] = chance.choice(special, len(places))
    return values


def random_block(chance: np.random.Generator, kind: pa.DataType) -> tuple[pa.Array, np.ndarray | None]:
    """Return a column of several series, and maybe where they start."""
    lengths = chance.integers(1, chance.choice([3, 40, 1_500]), chance.integers(1, 12))
    if pa.types.is_floating(kind):
        values = np.concatenate([random_floats(chance, count, kind.byte_width) for count in lengths])
    else:
        width = kind.byte_width if kind in INTEGERS else 2
        narrow = int(chance.choice([size for size in (1, 2, 4, 8) if size <= width]))
        values = np.concatenate([random_integers(chance, count, narrow) for count in lengths]).astype(f"i{width}")
    is_valid = chance.random(len(values)) < chance.choice([1, 1, 0.9, 0.02])
    if is_fixed_width(kind):
        array = from_numpy(values, kind, is_valid)
    else:
        makers: list[Callable[[int], Any]] = [lambda n: n % 2 == 0] if kind == pa.bool_() else [lambda n: [n] * (n % 3)]
        if kind == pa.string():
            makers = [lambda n: "ä\0" * (n % 5), lambda n: f"{n:06}", lambda n: f"{n}" * (n % 7)]
        array = pa.array(list(map(makers[chance.integers(len(makers))], values.tolist())), kind, mask=~is_valid)
    return array, np.cumsum(lengths) - lengths if chance.random() < 0.7 else None


@pytest.mark.parametrize(
    "kind", [*INTEGERS, pa.float32(), pa.float64(), pa.string(), pa.bool_(), pa.list_(pa.int32())], ids=str
)
def test_every_bit_survives(kind: pa.DataType) -> None:
    packed = 0
    for seed in effort.seeds(short=60 if pa.types.is_floating(kind) else 25, long=3_000):
        array, series = random_block(np.random.default_rng(seed), kind)
        chunk, data = pack(array, series, ALWAYS_PACK)
        if chunk.raw_size:
            packed += 1
            if len(array) < 1_000:
                assert unpack_as_specified(data) == unpack_chunk(chunk, pa.py_buffer(data)).to_pybytes(), seed
    assert packed


@pytest.mark.parametrize("kind", [pa.float32(), pa.float64()], ids=str)
def test_a_block_of_one_float_survives(kind: pa.DataType) -> None:
    chunk, _ = pack(pa.array([1.5], kind), None, ALWAYS_PACK)
    assert chunk.raw_size == 8


def unpack_as_specified(stored: bytes) -> bytes:
    """Unpack a chunk value by value, as docs/architecture/formats/segment.md says, without the code under test."""

    def page(data: bytes, size: int) -> bytes:
        return data if len(data) == size else pa.decompress(data, size, "zstd", asbytes=True)  # type: ignore[no-any-return]

    def integers(packed: list[Any]) -> list[int]:
        if packed[0] == 2:
            lengths, firsts, slopes, factors, residuals = map(integers, packed[1:])
            values: list[int] = []
            for length, first, slope, factor in zip(lengths, firsts, slopes, factors, strict=True):
                own = residuals[len(values) + 1 : len(values) + length]
                values += accumulate((slope + factor * residual for residual in own), initial=first)
        else:
            _, count, first, base, factor, planes = packed
            count -= first is not None
            planes = [page(plane, count) for plane in planes]
            values = [base + factor * sum(p[at] << 8 * n for n, p in enumerate(planes)) for at in range(count)]
            values = values if first is None else list(accumulate(values, initial=first))
        return [(value + 2**63) % 2**64 - 2**63 for value in values]

    def floats(packed: list[Any], width: int) -> list[int]:
        _, runs, exponents, positions, corrections = packed
        of_rows = [e for e, length in zip(integers(exponents), integers(runs[1]), strict=True) for _ in range(length)]
        bits = [
            n if e == 19 else int.from_bytes(struct.pack("<d" if width == 8 else "<f", float(n) / 10**e), "little")
            for n, e in zip(integers(runs), of_rows, strict=True)
        ]
        for position, correction in zip(integers(positions), integers(corrections), strict=True):
            bits[position] += correction
        return bits

    result = b""
    for tag, count, size, contents in msgspec.msgpack.decode(stored):
        if tag == 4:
            result += b"".join(page(data, min(size, count - n * size)) for n, data in enumerate(contents))
        else:
            values = floats(contents, size) if contents[0] == 3 else integers(contents)
            if len(values) < count:
                present = iter(values)
                values = [next(present) if result[row // 8] >> row % 8 & 1 else 0 for row in range(count)]
            result += b"".join((value % 256**size).to_bytes(size, "little") for value in values)
        result += bytes(-len(result) % 8)
    return result


def make_series(name: str) -> np.ndarray:
    """Return a block's values (series × points)."""
    chance, shape = np.random.default_rng(1), (SERIES, POINTS)
    walk = chance.integers(0, 10**6, (SERIES, 1)) + chance.integers(-3, 4, shape).cumsum(axis=1)
    shared = chance.integers(0, 1_000, POINTS)
    stale = walk / 100
    stale.view(np.int64)[:, 500] = STALE_MARKER
    return {
        "a scale for each series": walk / 10.0 ** chance.integers(0, 10, (SERIES, 1)),
        "stale markers": stale,
        "multiplied decimals": walk * 0.1,
        "reals": (walk % 10_000 / 10).astype(np.float32),
        "pages of memory": walk * 4_096.0 ** chance.integers(0, 3, (SERIES, 1)),
        "counters": walk + np.arange(POINTS) * chance.integers(0, 10**9, (SERIES, 1)),
        "noise with one decimal": chance.integers(0, 1_001, shape) / 10,
        "constants": np.repeat(chance.normal(size=(SERIES, 1)), POINTS, axis=1),
        "regular times": 2**50 + chance.integers(0, 10**7, (SERIES, 1)) + np.arange(POINTS) * 15_000_000,
        "shared jitter": np.tile(2**40 + np.arange(POINTS) * 15_000 + shared, (SERIES, 1)),
        "sequence numbers": np.arange(SERIES)[:, None] + (shared + SERIES).cumsum(),
    }[name]


@pytest.mark.parametrize(
    ("name", "bytes_max"),
    [
        ("a scale for each series", 0.45),
        ("stale markers", 0.45),
        ("multiplied decimals", 0.7),
        ("reals", 0.45),
        ("pages of memory", 0.45),
        ("counters", 0.45),
        ("noise with one decimal", 1.4),
        ("constants", 0.02),
        ("regular times", 0.02),
        ("shared jitter", 0.03),
        ("sequence numbers", 0.04),
    ],
)
def test_series_take_few_bytes_for_each_value(name: str, bytes_max: float) -> None:
    """A step of the walk is one of seven, which is 0.35 bytes. One of 1,001 values is 1.25 bytes."""
    values = make_series(name).ravel()
    _, data = pack(pa.array(values), np.arange(0, len(values), POINTS))
    assert len(data) / len(values) <= bytes_max


@pytest.mark.parametrize("value", [1.5, 2**40, "some text"], ids=repr)
def test_a_chunk_that_is_mostly_null_costs_little_more_than_its_values(value: Any) -> None:
    values = [value * (row % 5 + 1) if row % 3_001 == 0 else None for row in range(65_536)]
    assert len(pack(pa.array(values), None)[1]) < 400


def test_a_dictionary_of_many_short_runs_costs_little_more_than_its_strings() -> None:
    names = pa.array([f'{{"host":"host-{number}","job":"node"}}' for number in range(20_000)])
    shuffled = np.random.default_rng(1).permutation(len(names))
    array = pa.DictionaryArray.from_arrays(np.repeat(shuffled.argsort(), 3).astype(np.int32), names.take(shuffled))
    chunk, data = encode(array, None, None)
    chunk, data = pack_chunk(chunk, data, rows=len(array), storage_type=pa.string(), series=None, effort=BALANCED)
    assert decode(chunk, unpack_chunk(chunk, pa.py_buffer(data)), len(array), pa.string()) == array.dictionary_decode()
    assert chunk.encoding is Encoding.DICTIONARY
    assert len(data) < len(names)


def test_a_chunk_that_gains_little_stays_readable_in_place_unless_size_matters_most() -> None:
    array = pa.array(np.random.default_rng(1).normal(100, 1, 10_000))
    chunk, data = pack(array, None)
    assert (chunk.raw_size, data) == (0, view_numbers(array).tobytes())
    assert pack(array, None, SMALLEST)[0].raw_size == len(data)


def test_series_end_where_a_leading_column_of_the_sort_key_changes() -> None:
    metric = pa.array(["a"] * 40 + ["b"] * 20).dictionary_encode()
    host, time = pa.array([1] * 25 + [2] * 35), pa.array(range(60))
    found = find_series([metric, host, time, host])
    assert found is not None
    assert found.tolist() == [0, 25, 40]
    assert find_series([time, host]) is None
    assert find_series([]) is None


@pytest.mark.parametrize("null_share", [0, 0.3])
@pytest.mark.parametrize("distinct", [20, 1_000])
@pytest.mark.parametrize("kind", [pa.float64(), pa.float32(), pa.int64()], ids=str)
def test_the_numbers_of_a_tiny_block_are_compressed_as_bytes(
    kind: pa.DataType, distinct: int, null_share: float
) -> None:
    chance = np.random.default_rng(1)
    rows = 255
    values = np.sort(chance.integers(distinct, size=rows)) << 10
    array = pa.array(values, mask=chance.random(rows) < null_share).cast(kind)
    how = replace(ALWAYS_PACK, analyzes_tiny_blocks=BALANCED.analyzes_tiny_blocks)
    chunk, data = pack_chunk(
        *encode(array, *value_bounds(array)), rows=rows, storage_type=kind, series=None, effort=how
    )
    sections = read_sections(pa.py_buffer(data))
    assert [type(section) for section in sections] == [Pages]
    assert unpack_ranges(chunk, sections, [range(5)], storage_type=kind) is None
    assert decode(chunk, unpack_chunk(chunk, pa.py_buffer(data)), rows, kind).equals(array)


@pytest.mark.parametrize("kind", [pa.decimal128(20, 2), pa.decimal256(50, 2)])
def test_unpacked_decimals_are_aligned_for_the_engine(kind: pa.DataType) -> None:
    for rows in range(1_000, 1_300, 37):
        chunk, data = pack(pa.array([row % 7 or None for row in range(rows)], kind), None)
        values = decode(chunk, unpack_chunk(chunk, pa.py_buffer(data)), rows, kind).buffers()[1]
        assert values.address % 16 == 0
