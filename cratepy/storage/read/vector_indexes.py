"""Writes and opens the vector indexes of a segment.

An index consists of segment files, so it is verified, copied and restored like the others. Building it takes far longer
than writing the rows, so only background merges and OPTIMIZE do so. A graph is built in memory, so a segment with many
vectors gets several, each for some of its rows.

A *graph* is one HNSW index (:mod:`cratepy.storage.vectors.graphs`), and a *measure* is the distance that it is built
for. Its *effort* is the factor by which a search has to widen to find the true neighbours. A *bare* graph is the file
of an earlier version, which stores no effort, so that is measured when it is first opened.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.resources.memory import LEDGER, Use
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.segment.block_pieces import split_block
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.segment import VECTORS_PREFIX, Segment, segment_name
from cratepy.storage.segment.segment_writing import write_file
from cratepy.storage.vectors.building import build_graph
from cratepy.storage.vectors.calibration import PROBES, measure_effort
from cratepy.storage.vectors.graphs import Graph, encode_graph, view_graph
from cratepy.storage.vectors.matrices import normalize
from cratepy.types.data_types import TypeKind
from cratepy.types.vector_measures import Measure, read_measure

#: Segments with fewer rows have no vector index and are searched by brute force.
VECTOR_INDEX_ROWS_MIN: Final = 16_384
#: One graph takes about the node's memory divided by this at most. Building or saving it needs as much again.
VECTOR_INDEX_MEMORY_FRACTION: Final = 16
#: The links of one vector in the graph.
_LINK_BYTES: Final = 160
#: The number of vectors read between checks for whether the shard is closing.
_READ_AT_ONCE: Final = 256

#: Row numbers and their vectors.
_Vectors = tuple[np.ndarray, np.ndarray]


def indexed_sources(layout: Layout) -> dict[str, Measure]:
    """Return the measures of the vector columns that have a length and an index, by stored name (``c<oid>``)."""
    return {
        f"c{column.oid}": read_measure(column.index_options)
        for column in layout.definition.columns
        if column.type.kind == TypeKind.FLOAT_VECTOR and column.type.length and column.index != "off"
    }


def missing_indexes(segment: Segment, layout: Layout) -> dict[str, Measure]:
    """Return the vector columns that need a new index in this segment.

    They have none for their measure, or one of an earlier version that has turned out to miss neighbours.
    """
    wanted = indexed_sources(layout) if segment.rows >= VECTOR_INDEX_ROWS_MIN else {}
    return {
        source: measure
        for source, measure in wanted.items()
        if segment.blocks[0].has(source)
        and (not list_graphs(segment.vector_files, source, measure) or segment.vector_efforts.get(source, 1) != 1)
    }


def list_graphs(vector_files: Iterable[str], source: str, measure: Measure) -> list[str]:
    """Return the names of the graphs that together index a column of a segment, such as ``c3_cosine-0``.

    Earlier versions ignore these. Their own are Euclidean, and are called ``c3``, or ``c3-0``, ``c3-1`` and so on.
    """
    # The part of a name before the hyphen says which column and measure it belongs to.
    stems = (f"{source}_{measure}", source if measure is Measure.EUCLIDEAN else None)
    return [name for name in vector_files if name.partition("-")[0] in stems]


def add_vector_indexes(
    files: FileSystem, directory: Path, segment: Segment, layout: Layout, check: Callable[[], None]
) -> None:
    """Build and write the missing vector indexes of an unpublished segment.

    ``check`` is called regularly and may raise to abort.
    """
    path = directory / segment_name(segment.number)
    for source, measure in missing_indexes(segment, layout).items():
        length = layout.type_of(source).length or 1
        count = _count_vectors(segment, source)
        size_bytes = count * (length * np.dtype(np.float32).itemsize + _LINK_BYTES)
        graphs = math.ceil(size_bytes / LEDGER.share(VECTOR_INDEX_MEMORY_FRACTION))
        vectors = _read_vectors(segment, source, length, measure, check)
        for number in range(graphs):
            name = f"{VECTORS_PREFIX}{source}_{measure}-{number}"
            with LEDGER.accounts[Use.MERGES].hold(2 * size_bytes // graphs, check, fraction=1):
                with np.errstate(all="ignore"):
                    # No variable holds the matrix, so it is freed before the graph is saved.
                    graph = build_graph(*_take_vectors(vectors, length, math.ceil(count / graphs)), measure, check)
                file = write_file(files, path, name, encode_graph(graph))
                del graph  # Its memory is needed for the next one.
            segment.entry = msgspec.structs.replace(segment.entry, files=(*segment.entry.files, file))
    segment.open_vector_files()


def open_graphs(segment: Segment, source: str, length: int, measure: Measure) -> list[Graph]:
    """Return the graphs of a column, verifying them on first use. Raise SegmentDamaged if that fails."""
    names = list_graphs(segment.vector_files, source, measure)
    is_bare = names[0].partition("-")[0] == source

    def view(data: pa.Buffer) -> Graph:
        return view_graph(memoryview(data).cast("B"), length, measure, is_bare=is_bare)

    graphs = [segment.vector_files[name].load(view) for name in names]
    if not is_bare:
        return graphs
    if source not in segment.vector_efforts:
        segment.vector_efforts[source] = _measure_bare_graphs(graphs, segment, source, length)
    return [graph._replace(effort=segment.vector_efforts[source]) for graph in graphs]


def _measure_bare_graphs(graphs: list[Graph], segment: Segment, source: str, length: int) -> int:
    """Return the effort that the graphs of an earlier version need. They have linked all duplicates and hubs."""

    def read() -> Iterator[np.ndarray]:
        return (matrix for _, matrix in _read_vectors(segment, source, length, Measure.EUCLIDEAN, lambda: None))

    # A random sample of the vectors serves as queries. The dict leaves out their duplicates.
    # Each vector is chosen with the probability ``fraction``, which gives about four times ``PROBES`` of them.
    chance, fraction = np.random.default_rng(0), 4 * PROBES / _count_vectors(segment, source)
    probes = {probe.tobytes(): probe for matrix in read() for probe in matrix[chance.random(len(matrix)) < fraction]}
    effort = measure_effort(graphs, np.array(list(probes.values())), read()) if probes else 0
    # These queries are nodes of the graph, so their neighbours are easier to find than those of a user's query. An
    # effort of 0.5 is therefore not trusted, and is rounded up.
    return math.ceil(effort)


def _count_vectors(segment: Segment, source: str) -> int:
    chunks = (block.chunk_metadata(source) for block in segment.blocks)
    return max(segment.rows - sum(chunk.null_count for chunk in chunks if chunk is not None), 1)


def _read_vectors(
    segment: Segment, source: str, length: int, measure: Measure, check: Callable[[], None]
) -> Iterator[_Vectors]:
    """Yield the vectors of a column as a graph has them, a few at a time."""
    first = 0
    for block in itertools.chain.from_iterable(map(split_block, segment.blocks)):
        positions, matrix = to_matrix(block.column(source), length)
        for start in range(0, len(positions), _READ_AT_ONCE):
            check()
            rows: np.ndarray = positions[start : start + _READ_AT_ONCE] + first
            vectors = matrix[start : start + _READ_AT_ONCE]
            if measure is Measure.COSINE:
                has_direction = vectors.any(axis=1)
                rows, vectors = rows[has_direction], normalize(vectors[has_direction])
            yield rows, vectors
        first += block.row_count


def _take_vectors(vectors: Iterator[_Vectors], length: int, count: int) -> _Vectors:
    """Return at least the next ``count`` vectors, or all that are left."""
    rows: np.ndarray = np.empty(count + _READ_AT_ONCE, np.int64)
    matrix: np.ndarray = np.empty((count + _READ_AT_ONCE, length), np.float32)
    end = 0
    for more_rows, more_vectors in vectors:
        start, end = end, end + len(more_rows)
        rows[start:end], matrix[start:end] = more_rows, more_vectors
        if end >= count:
            break
    return rows[:end], matrix[:end]


def to_matrix(column: pa.Array, length: int) -> _Vectors:
    """Return the positions of the vectors with ``length`` finite components, and those vectors as a matrix."""
    positions = np.flatnonzero(np.asarray(column.value_lengths().fill_null(0)) == length)
    if len(positions) + column.null_count < len(column):  # The column was declared without a length.
        column = column.take(positions)
    matrix = column.flatten().to_numpy(zero_copy_only=False).reshape(-1, length)
    is_finite = np.isfinite(matrix).all(axis=1)
    return (positions, matrix) if is_finite.all() else (positions[is_finite], matrix[is_finite])
