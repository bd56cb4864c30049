"""Reads the terms of one field from tantivy's ``.term`` file. Its Python binding can list them only by prefix.

For the terms "car", "cat" and "dog", which have the numbers 0, 1 and 2, looking up "cat" follows the edges c, a and t.
Their outputs 0, 0 and 1 add up to 1, and entry 1 says where the term's rows and positions are stored.

  section   transducer | entries | their length (u64) | two versions (u32)
  entries   length of the headers (u64) | terms (u64) | a header for each 256 terms | the other entries, bit-packed

The transducer is a graph whose paths spell the terms, a byte for each edge. The outputs along a path add up to the
term's number. A node's address is that of its last byte, and its parts are read backwards from there.

Source: tantivy 0.27, ``termdict/fst_termdict``, and ``raw/node.rs`` of tantivy-fst 0.5. A test compares all that this
module reads with what tantivy was given.

Besides looking up one term, the module counts and extends prefixes for phrase searches. For fuzzy searches,
:meth:`TermDictionary.list_terms` follows thousands of paths at once in NumPy. An edge's *label* is its byte, its
*target* is the node to which it leads, and a node is *final* if a term ends there.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa

#: A node with a single edge stores one of these labels as its index, and any other in a byte of its own.
_COMMON_LABELS: Final = b"\0te/oasripcnw.hlm-du012g=:bf3y5&_4v9678k%?xCDASFIBEjPTzRNM+LOqHG"
#: A node with more edges also has a table of 256 bytes.
_EDGES_WITHOUT_TABLE_MAX: Final = 32
_TERMS_PER_HEADER: Final = 256
#: The offset of the packed entries, the entry of the first term, and the three bit widths of the other entries.
_HEADER: Final = struct.Struct("<QIQ4xQ4xBBB")
_TWO_U64: Final = struct.Struct("<QQ")
#: The paths that a walk extends at once, which bounds its memory.
_PATHS_MAX: Final = 8_192


class TermEntry(NamedTuple):
    """The number of rows that have a term, and where its data starts in the field's postings and positions."""

    row_count: int
    postings_start: int
    positions_start: int


class _Node(NamedTuple):
    """The layout of a node as integers, or of many nodes as arrays. The edges are listed backwards from each end."""

    is_final: Any
    edge_count: Any
    #: The index in ``_COMMON_LABELS``, or 0 if the labels are stored.
    common_label: Any
    labels_end: Any
    targets_end: Any
    #: The size of a target's distance from ``start``. It is 0 if the target is the node just before this one.
    target_bytes: Any
    output_bytes: Any
    start: Any


class TermDictionary:
    """The terms of one field in one segment."""

    def __init__(self, section: memoryview) -> None:
        # The last 16 bytes begin with the length of the entries. The transducer ends with its count of terms and the
        # address of its root. ``entries``, ``_headers`` and ``_packed`` are offsets in the section.
        end = len(section) - _TWO_U64.size
        entries = end - _TWO_U64.unpack_from(section, end)[0]
        self._data = section
        self._headers = entries + _TWO_U64.size
        self._packed = self._headers + _TWO_U64.unpack_from(section, entries)[0]
        self.term_count: int
        self.term_count, self._root = _TWO_U64.unpack_from(section, entries - _TWO_U64.size)

    def find(self, term: str) -> TermEntry | None:
        """Return the entry of a term, or None if the segment lacks it."""
        node, number = self._follow(term.encode())
        return self._read_entry(number) if node is not None and node.is_final else None

    def count_completions(self, prefix: str) -> int:
        """Return the number of terms with a prefix, from the numbers of the first and the last one."""
        node, count = self._follow(prefix.encode())[0], 1
        if node is None:
            return 0
        # The last edge of each node leads to the last term, and the outputs add up to its distance from the first.
        while node.edge_count:
            node, output = self._take_edge(node, node.edge_count - 1)
            count += output
        return count

    def extend_prefix(self, prefix: str) -> Iterator[str]:
        """Yield the prefixes of terms that have one more character than this one."""
        pending = [prefix.encode()]
        while pending:
            node, _ = self._follow(start := pending.pop())
            for label in b"" if node is None else self._read_labels(node):
                longer = start + bytes([label])
                if longer.decode(errors="ignore") == prefix:
                    pending.append(longer)  # The character has more bytes.
                else:
                    yield longer.decode()

    def _follow(self, path: bytes) -> tuple[_Node | None, int]:
        """Return the node at the end of a path, if there is one, and the number of the first term that starts so."""
        node, number = _read_node(self._data.__getitem__, self._root), 0
        for byte in path:
            if (edge := self._read_labels(node).find(byte)) < 0:
                return None, 0
            node, output = self._take_edge(node, edge)
            number += output
        return node, number

    def _read_labels(self, node: _Node) -> bytes:
        if node.common_label:
            return _COMMON_LABELS[node.common_label : node.common_label + 1]
        return bytes(self._data[node.labels_end - node.edge_count : node.labels_end])[::-1]

    def _take_edge(self, node: _Node, edge: int) -> tuple[_Node, int]:
        """Return the target and the output of a node's edge."""
        # Read backwards, a node has its labels, then the distance to each edge's target, and then each edge's output.
        data, end = self._data, node.targets_end - edge * node.target_bytes
        distance = int.from_bytes(data[end - node.target_bytes : end], "little") if node.target_bytes else 1
        end = node.targets_end - node.edge_count * node.target_bytes - edge * node.output_bytes
        output = int.from_bytes(data[end - node.output_bytes : end], "little")
        # A distance of 0 stands for the address 0, which is the final node without edges.
        return _read_node(data.__getitem__, distance and node.start - distance), output

    def _read_entry(self, number: int) -> TermEntry:
        header, index = divmod(number, _TERMS_PER_HEADER)
        offset, rows, postings, positions, row_bits, postings_bits, positions_bits = _HEADER.unpack_from(
            self._data, self._headers + header * _HEADER.size
        )
        # The first term's entry is in the header. The others have their two starts as distances from its starts.
        if index:
            # From its lowest bit, an entry has the start of the postings, that of the positions, and the row count.
            width = row_bits + postings_bits + positions_bits
            start, shift = divmod(8 * (self._packed + offset) + (index - 1) * width, 8)
            bits = int.from_bytes(self._data[start : start + width // 8 + 2], "little") >> shift
            postings += bits % (1 << postings_bits)
            positions += (bits >> postings_bits) % (1 << positions_bits)
            rows = (bits >> (postings_bits + positions_bits)) % (1 << row_bits)
        return TermEntry(rows, postings, positions)

    def list_terms(self, costs: np.ndarray, cost_max: int) -> Iterator[pa.Array]:
        """Yield arrays of the terms whose characters cost at most ``cost_max`` together, in no particular order.

        ``costs[i, byte]`` is the cost of a byte in character i, and a character costs as much as its costliest byte.
        Terms with more than ``len(costs)`` characters are left out.
        """
        # One more row, in which every byte costs too much, ends the paths that get too long.
        costs = np.vstack([costs, np.full(256, cost_max + 1)])
        zero: np.ndarray = np.zeros(1, np.int64)
        # Each item is a batch of paths of equal length, as five arrays: the node at the end of each path, its bytes,
        # the index of its last character, and its cost without and with that character. The first has only the empty
        # path.
        pending: list[tuple[np.ndarray, ...]] = [(zero + self._root, np.empty((1, 0), np.uint8), zero - 1, zero, zero)]
        while pending:
            addresses, texts, characters, earlier, total = pending.pop()
            is_final, parents, labels, targets = self._list_edges(addresses)
            if (terms := texts[is_final]).size:
                offsets = np.arange(0, terms.size + 1, terms.shape[1], dtype=np.int32)
                yield pa.StringArray.from_buffers(len(terms), pa.py_buffer(offsets), pa.py_buffer(terms))
            # Each edge extends the path ``parents[edge]`` by its label. Paths that then cost too much are dropped.
            starts_character = (labels >> 6) != 2  # The further bytes of a character in UTF-8 begin with the bits 10.
            characters, total = characters[parents] + starts_character, total[parents]
            earlier = np.where(starts_character, total, earlier[parents])
            total = np.maximum(total, earlier + costs[characters, labels])
            kept = np.flatnonzero(total <= cost_max)
            for first in range(0, len(kept), _PATHS_MAX):
                some = kept[first : first + _PATHS_MAX]
                longer = np.column_stack([texts.take(parents[some], axis=0), labels[some]])
                pending.append((targets[some], longer, characters[some], earlier[some], total[some]))

    def _list_edges(self, addresses: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray, np.ndarray]:
        """Return whether each node ends a term, and for all their edges the node's index, the label and the target."""
        data: np.ndarray = np.frombuffer(self._data, np.uint8)
        nodes = _read_node(lambda at: data[at].astype(np.int64), addresses)
        parents: np.ndarray = np.repeat(np.arange(len(addresses)), nodes.edge_count)
        # The edges of each node are numbered from 1. Nodes with 2 and 3 edges give 1 2 1 2 3.
        edges = np.arange(1, len(parents) + 1) - (nodes.edge_count.cumsum() - nodes.edge_count)[parents]
        common = np.frombuffer(_COMMON_LABELS, np.uint8)[nodes.common_label][parents]
        labels = np.where(common, common, data[nodes.labels_end[parents] - edges])
        sizes = nodes.target_bytes[parents]
        numbers: np.ndarray = np.ndarray(len(data) - 7, "<i8", data, strides=(1,))
        # ``numbers[i]`` reads eight bytes from offset i, of which the mask keeps those of the distance.
        masks = (1 << (8 * sizes)) - 1
        distances = (numbers[nodes.targets_end[parents] - edges * sizes] & masks) + (sizes == 0)
        return nodes.is_final, parents, labels, np.where(distances, nodes.start[parents] - distances, 0)


def _read_node(read_byte: Callable[[Any], Any], address: Any) -> _Node:
    """Decode the node at an address, or those at an array of addresses. It has no branches, so that it serves both.

    The two high bits of the last byte give the kind: 0 has any number of edges, 1 is the same at the end of a term, 2
    has one edge, and 3 has one edge to the node before it. The other bits are the number of edges or a common label.
    If they are 0, the byte before them has that value. The address 0 stands for the end of a term without edges.
    """
    # Multiplying by a condition takes the place of an ``if``.
    # Backwards from its address, a node has those of these parts that its kind needs: the last byte, an extra byte for
    # the count or the label, a byte of sizes, the table of 256 bytes, the labels, the targets, the outputs, and the
    # output of a final node.
    last = read_byte(address)
    kind, value = last >> 6, last & 63
    is_single, is_list, has_sizes = kind >= 2, kind < 2, kind != 3
    end = address - (value == 0) - has_sizes
    # The high four bits are the size of each target, and the low four that of each output.
    sizes = read_byte(end) * has_sizes
    target_bytes, output_bytes = sizes >> 4, sizes & 15
    # The count is 1 for a single edge, ``value`` or else the extra byte for a list, and 0 for the address 0.
    count = (is_single + is_list * (value + (value == 0) * read_byte(address - 1))) * (address != 0)
    end = end - 256 * (count > _EDGES_WITHOUT_TABLE_MAX)
    targets_end = end - count * is_list
    is_final = (kind == 1) | (address == 0)
    start = targets_end - count * (target_bytes + output_bytes) - is_final * output_bytes
    # The label of a single edge is the extra byte, just before the address.
    labels_end = address * is_single + end * is_list
    return _Node(is_final, count, value * is_single, labels_end, targets_end, target_bytes, output_bytes, start)
