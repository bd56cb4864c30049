"""Finds the nearest neighbours of a vector in a shard, using a segment's index if it has one and an exact search
otherwise.

The index is usearch's HNSW graph (Malkov and Yashunin, 2016), keyed by the segment's row numbers. It is a segment file,
so it is verified, copied and restored like the others. Building it takes far longer than writing the rows, so only
background merges and OPTIMIZE do so. A graph is built in memory, so a segment with many vectors gets several, each
for some of its rows.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.resources.memory import LEDGER, Use
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.block_pieces import split_block
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.segment import VECTORS_PREFIX, Segment, segment_name
from cratepy.storage.segment.segment_writing import write_file
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.types.data_types import TypeKind

#: Segments with fewer rows have no vector index and are searched by brute force.
VECTOR_INDEX_ROWS_MIN: Final = 16_384
#: One graph takes about the node's memory divided by this at most. Saving it needs as much again.
VECTOR_INDEX_MEMORY_FRACTION: Final = 16
#: The links of one vector in the graph.
_LINK_BYTES: Final = 160
#: The number of candidates that a search keeps while walking the graph. More improve recall but take longer.
_CANDIDATES: Final = 128
#: The number of candidates while adding a vector. Doubling it doubles the build time and barely improves searches.
_BUILD_CANDIDATES: Final = 64
#: One graph candidate costs as much as this many sequential vector comparisons.
_CANDIDATE_COST: Final = 32
#: The number of vectors added between checks for whether the shard is closing.
_ADDED_AT_ONCE: Final = 512


class Neighbour(NamedTuple):
    """A row found by a nearest-neighbour search, with its squared distance from the query vector."""

    squared_distance: float
    #: The index of the row's block among those searched, and its position in that block.
    block: int
    position: int


def indexed_sources(layout: Layout) -> list[str]:
    """Return the stored names (``c<oid>``) of the table's vector columns that are not declared INDEX OFF."""
    columns = layout.definition.columns
    return [
        f"c{column.oid}" for column in columns if column.type.kind == TypeKind.FLOAT_VECTOR and column.index != "off"
    ]


def missing_indexes(segment: Segment, layout: Layout) -> list[str]:
    """Return the stored names of the vector columns that should have an index in this segment but do not.

    A segment with fewer than ``VECTOR_INDEX_ROWS_MIN`` rows needs none.
    """
    wanted = indexed_sources(layout) if segment.rows >= VECTOR_INDEX_ROWS_MIN else ()
    return [
        source for source in wanted if segment.blocks[0].has(source) and not list_graphs(segment.vector_files, source)
    ]


def list_graphs(vector_files: Iterable[str], source: str) -> list[str]:
    """Return the names of the graphs that together index a column of a segment: ``c3``, or ``c3-0``, ``c3-1`` …

    Earlier versions know only the first form, so they never take one of several graphs for the whole index.
    """
    return [name for name in vector_files if name.partition("-")[0] == source]


def add_vector_indexes(
    files: FileSystem, directory: Path, segment: Segment, layout: Layout, check: Callable[[], None]
) -> None:
    """Build and write the missing vector indexes of an unpublished segment.

    ``check`` is called regularly and may raise to abort.
    """
    path = directory / segment_name(segment.number)
    for source in missing_indexes(segment, layout):
        length = layout.type_of(source).length or 1
        chunks = (block.chunk_metadata(source) for block in segment.blocks)
        count = max(segment.rows - sum(chunk.null_count for chunk in chunks if chunk is not None), 1)
        size_bytes = count * (length * np.dtype(np.float32).itemsize + _LINK_BYTES)
        graphs = math.ceil(size_bytes / LEDGER.share(VECTOR_INDEX_MEMORY_FRACTION))
        vectors = _read_vectors(segment, source, length, check)
        for number in range(graphs):
            name = VECTORS_PREFIX + (source if graphs == 1 else f"{source}-{number}")
            with LEDGER.accounts[Use.MERGES].hold(2 * size_bytes // graphs, check, fraction=1):
                file = write_file(files, path, name, (_build_graph(vectors, length, math.ceil(count / graphs)),))
            segment.entry = msgspec.structs.replace(segment.entry, files=(*segment.entry.files, file))
    segment.open_vector_files()


def _read_vectors(
    segment: Segment, source: str, length: int, check: Callable[[], None]
) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Yield the row numbers and vectors of a column, a few at a time."""
    first = 0
    for block in itertools.chain.from_iterable(map(split_block, segment.blocks)):
        positions, matrix = _to_matrix(block.column(source), length)
        for start in range(0, len(positions), _ADDED_AT_ONCE):
            check()
            part = slice(start, start + _ADDED_AT_ONCE)
            yield positions[part] + first, matrix[part]
        first += block.row_count


def _build_graph(vectors: Iterator[tuple[np.ndarray, np.ndarray]], length: int, count: int) -> bytes:
    """Return the contents of an index file with at least the next ``count`` vectors, or with all that are left."""
    index = _empty_index(length)
    for rows, matrix in vectors:
        index.add(rows, matrix, threads=1)
        if len(index) >= count:
            break
    saved: bytes = index.save()
    return saved


def find_nearest(
    blocks: Sequence[LiveBlock],
    allowed: Sequence[np.ndarray | None],
    source: str,
    target: np.ndarray,
    count: int,
    *,
    uses_index: bool,
) -> list[Neighbour]:
    """Return up to ``count`` rows whose vector in column ``source`` is nearest to ``target``, nearest first.

    ``allowed`` has a row mask for each block, or None to allow all rows. Distances are squared Euclidean. With
    ``uses_index``, segments that have a vector index may be searched with it, so the result is approximate.
    """
    found: list[Neighbour] = []
    for segment, group in itertools.groupby(range(len(blocks)), lambda number: blocks[number].live.segment):
        segment_blocks = {number: (blocks[number], allowed[number]) for number in group}
        near = (
            _search_index(segment_blocks, source, target, count)
            if uses_index and list_graphs(segment.vector_files, source)
            else []
        )
        if len(near) < count:
            near = [
                neighbour
                for number in segment_blocks
                for neighbour in _search_exact(number, *segment_blocks[number], source, target, count)
            ]
        found += near
    return sorted(found)[:count]


def _search_exact(
    number: int, block: LiveBlock, allowed: np.ndarray | None, source: str, target: np.ndarray, count: int
) -> list[Neighbour]:
    """Return the ``count`` nearest allowed rows of one block by exact search."""
    from usearch.index import MetricKind, search

    def make() -> tuple[tuple[np.ndarray, np.ndarray], int]:
        column = block.column(source)
        positions, matrix = _to_matrix(column, len(target))
        is_file_view = (
            block.selection is None and len(positions) == len(column) and not column.values.buffers()[1].is_mutable
        )
        return (positions, matrix), positions.nbytes + (0 if is_file_view else matrix.nbytes)

    positions, matrix = block.compute_cached(source, "matrix", make)
    if allowed is not None:
        positions, matrix = positions[allowed[positions]], matrix[allowed[positions]]
    if not len(positions):
        return []
    near = search(matrix, target, min(count, len(positions)), MetricKind.L2sq, exact=True, threads=1)
    return [Neighbour(distance, number, int(positions[key])) for key, distance in near.to_list()]


def _search_index(
    blocks: dict[int, tuple[LiveBlock, np.ndarray | None]], source: str, target: np.ndarray, count: int
) -> list[Neighbour]:
    """Search one segment's vector index, asking for extra candidates as it knows neither filters nor deletes.

    Returns up to ``count`` rows for each block, not sorted across blocks. There are fewer than ``count`` in all if too
    few candidates qualify, and none if the index would not pay off.
    """
    any_block, _ = next(iter(blocks.values()))
    segment = any_block.live.segment
    allowed_rows = sum(
        block.row_count if flags is None else int(np.count_nonzero(flags)) for block, flags in blocks.values()
    )
    candidates = 2 * count * segment.rows // max(allowed_rows, 1)
    if candidates > limits.NEAREST_ROWS_MAX or candidates * _CANDIDATE_COST > allowed_rows:
        return []
    rows, distances = _search_graphs(any_block, source, target, max(candidates, _CANDIDATES))
    found = []
    for number, (block, allowed) in blocks.items():
        stored: np.ndarray = rows - segment.starts[block.index]
        positions = (stored if block.selection is None else block.selection.searchsorted(stored)).clip(
            0, block.row_count - 1
        )
        qualifies = (block.stored_positions(positions) == stored) & (True if allowed is None else allowed[positions])
        pairs = zip(distances[qualifies][:count].tolist(), positions[qualifies].tolist(), strict=False)
        found += [Neighbour(distance, number, place) for distance, place in pairs]
    return found


def _search_graphs(block: LiveBlock, source: str, target: np.ndarray, count: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the numbers and distances of the ``count`` nearest rows in all graphs of a block's segment, in order."""
    found = []
    for name in list_graphs(block.live.segment.vector_files, source):
        index, _mapped_file = _open_graph(block, name, len(target))
        found.append(index.search(target, count, threads=1))
    distances = np.concatenate([near.distances for near in found])
    nearest = distances.argsort(kind="stable")[:count]
    return np.concatenate([near.keys for near in found]).astype(np.int64)[nearest], distances[nearest]


def _open_graph(block: LiveBlock, name: str, length: int) -> tuple[Any, pa.Buffer]:
    """Return a graph of the segment's vector index, verifying and opening it on first use.

    The index is a view of the returned bytes, which the caller must keep for as long as it searches.
    """

    def view(data: pa.Buffer) -> tuple[object, pa.Buffer]:
        index = _empty_index(length)
        index.view(memoryview(data).cast("B"))
        return index, data

    segment = block.live.segment
    assert isinstance(segment, Segment), "buffered rows have no index"
    try:
        return segment.vector_files[name].load(view)
    except SegmentDamaged as error:
        raise block.fail_as_corrupt(error) from error


def _empty_index(length: int) -> Any:
    """Create an empty USearch index for vectors of ``length`` dimensions, with squared Euclidean distance."""
    from usearch.index import Index

    return Index(ndim=length, metric="l2sq", dtype="f32", expansion_add=_BUILD_CANDIDATES, enable_key_lookups=False)


def _to_matrix(column: pa.Array, length: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the positions of the non-NULL vectors with finite components, and those vectors as a matrix."""
    positions = np.flatnonzero(column.is_valid().to_numpy(zero_copy_only=False))
    matrix = column.flatten().to_numpy(zero_copy_only=False).reshape(-1, length)
    is_finite = np.isfinite(matrix).all(axis=1)
    return (positions, matrix) if is_finite.all() else (positions[is_finite], matrix[is_finite])
