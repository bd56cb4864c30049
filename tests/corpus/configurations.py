"""Defines the configurations of the corpus: node and shard counts, write form, protocol and closed access paths.

``make test-long`` creates each setup in two deployments and runs each query twice in each. ``make test`` runs each
query three times on one node, and only a sample on three nodes. The choices rotate with the record's number, so that
the records together cover every pair of choices (``test_configurations.py``). ``make corpus`` runs every record in all
combinations of nodes, shards and closed paths, and ``--close NAME`` runs it with just one path closed.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product
from typing import Final

from cratepy.execution.scan.indexes.order import INDEXES
from cratepy.model.settings.access_paths import AccessPath

NODES: Final = (1, 3)
SHARDS: Final = (1, 4)
#: How a statement is sent: see :mod:`tests.corpus.clients`.
PROTOCOLS: Final = ("http", "simple", "extended", "prepared")

Closed = tuple[AccessPath, ...]
_ALL: Final = tuple(AccessPath)

#: The closed paths for queries. Each step closes the paths that earlier steps used, so that the next one is exercised.
READ_STEPS: Final[tuple[Closed, ...]] = (
    (),
    (AccessPath.EVENT_LOOP,),
    (
        AccessPath.EVENT_LOOP,
        AccessPath.KEY_READS,
        AccessPath.PLAN_TEMPLATES,
        AccessPath.ROW_COUNTS,
        AccessPath.OBJECT_PARTS,
        AccessPath.SMALL_BATCHES,
    ),
    (AccessPath.KEY_READS, AccessPath.FEW_ROWS, AccessPath.LEADING_ROWS, AccessPath.TABLE_SIZES),
    (
        AccessPath.KEY_READS,
        AccessPath.FEW_ROWS,
        AccessPath.SHORT_FRAGMENTS,
        AccessPath.SMALL_BATCHES,
        AccessPath.TEXT_INDEX,
    ),
    _ALL,
)
#: The access paths of the indexes that choose a scan's rows. A new index is closed alone as soon as it is listed.
INDEX_PATHS: Final = tuple(dict.fromkeys(index.path for index in INDEXES))
#: The closed paths for statements that change something.
WRITE_STEPS: Final[tuple[Closed, ...]] = ((), (AccessPath.EVENT_LOOP,), _ALL)


@dataclass(frozen=True)
class SessionOptions:
    """The protocol of a session and the access paths that are closed in it."""

    protocol: str
    closed: Closed = ()

    def __str__(self) -> str:
        return f"{self.protocol} without {'all' if self.closed == _ALL else ', '.join(self.closed) or 'nothing'}"


@dataclass(frozen=True)
class Writer:
    """How the statements of a setup are sent, and how its INSERTs are written: see :mod:`tests.corpus.setups`."""

    form: str
    ask: SessionOptions


WRITERS: Final = (
    Writer("as-it-is", SessionOptions("http")),
    Writer("rows", SessionOptions("prepared")),
    Writer("long", SessionOptions("simple")),
    Writer("bulk", SessionOptions("http")),
    Writer("rows", SessionOptions("extended", (AccessPath.EVENT_LOOP,))),
    Writer("long", SessionOptions("prepared", _ALL)),
)


@dataclass(frozen=True)
class Deployment:
    """The node count, shard count and writer with which a setup is created."""

    nodes: int
    shards: int
    writer: Writer

    def __str__(self) -> str:
        return f"{self.nodes} nodes, {self.shards} shards, {self.writer.form} written by {self.writer.ask}"


class PairwiseConfigurations:
    """A covering subset: two deployments per setup, and four steps per query, including the first and the last."""

    def places(self, number: int) -> Iterator[Deployment]:
        """Yield a one-node and a three-node deployment with different shard counts, for the group with this number."""
        for turn, nodes in enumerate(NODES):
            writer = WRITERS[(number // 2 + 3 * turn) % len(WRITERS)]
            yield Deployment(nodes, SHARDS[(number + turn) % 2], writer)

    def reads(self, number: int, place: Deployment) -> Iterator[SessionOptions]:
        """Yield the session options for the query with this record number."""
        turn = NODES.index(place.nodes)
        outer, inner = (READ_STEPS[0], READ_STEPS[-1]), READ_STEPS[1:-1]
        protocol = number // len(inner) + 2 * turn
        yield SessionOptions(PROTOCOLS[protocol % len(PROTOCOLS)], outer[(number + turn) % 2])
        yield SessionOptions(PROTOCOLS[(protocol + 1) % len(PROTOCOLS)], inner[(number + 2 * turn) % len(inner)])

    def writes(self, number: int, place: Deployment) -> Iterator[SessionOptions]:
        """Yield the session options for the write with this group number. Each needs a fresh setup."""
        turn = number + NODES.index(place.nodes)
        yield SessionOptions(PROTOCOLS[number % len(PROTOCOLS)], WRITE_STEPS[turn % len(WRITE_STEPS)])


class ShortConfigurations(PairwiseConfigurations):
    """The same with three steps per query on one node. Three nodes cost most, so they run one step of some groups."""

    #: It has no factor in common with the numbers of choices, so that the sample meets them all.
    GROUPS_PER_SAMPLE: Final = 5

    def places(self, number: int) -> Iterator[Deployment]:
        return (place for place in super().places(number) if place.nodes == 1 or number % self.GROUPS_PER_SAMPLE == 0)

    def reads(self, number: int, place: Deployment) -> Iterator[SessionOptions]:
        inner = READ_STEPS[1:-1]
        steps = (READ_STEPS[0], READ_STEPS[-1], inner[number % len(inner)])
        for turn, closed in enumerate(steps):
            if place.nodes == 1 or turn == number % len(steps):
                yield SessionOptions(PROTOCOLS[(number // len(inner) + turn) % len(PROTOCOLS)], closed)


class AllConfigurations:
    """All combinations of nodes, shards and closed paths, including each path closed on its own.

    There are as many deployments as protocols, so each protocol runs every step of closed paths. The writers rotate.
    """

    def places(self, number: int) -> Iterator[Deployment]:
        for turn, (nodes, shards) in enumerate(_PLACES):
            yield Deployment(nodes, shards, WRITERS[(number + turn) % len(WRITERS)])

    def reads(self, number: int, place: Deployment) -> Iterator[SessionOptions]:
        return _rotate_protocols(place, tuple(dict.fromkeys((*READ_STEPS, *((path,) for path in AccessPath)))))

    def writes(self, number: int, place: Deployment) -> Iterator[SessionOptions]:
        return _rotate_protocols(place, WRITE_STEPS)


@dataclass(frozen=True)
class AloneConfigurations:
    """One node, on which each query runs with each of some paths closed on its own.

    Most records have too few rows for an index to pay, so each query runs once more with the other paths forced.
    """

    paths: tuple[AccessPath, ...]

    def places(self, number: int) -> Iterator[Deployment]:
        yield Deployment(1, SHARDS[number % len(SHARDS)], WRITERS[0])

    def reads(self, number: int, place: Deployment) -> Iterator[SessionOptions]:
        for path in self.paths:
            yield SessionOptions("http", (path,))
            yield SessionOptions("http", (path, AccessPath.SHORT_FRAGMENTS))

    def writes(self, number: int, place: Deployment) -> Iterator[SessionOptions]:
        yield SessionOptions("http", (self.paths[number % len(self.paths)],))


@dataclass(frozen=True)
class ProvingConfigurations:
    """Every step of closed paths on one node and on three, for the records that must be seen to take a path.

    On one node, the records that take an index also run with each index closed on its own.
    """

    #: The numbers of the records that take an index.
    taking_indexes: frozenset[int]

    def places(self, number: int) -> Iterator[Deployment]:
        for nodes in NODES:
            yield Deployment(nodes, SHARDS[-1], WRITERS[0])

    def reads(self, number: int, place: Deployment) -> Iterator[SessionOptions]:
        yield from _rotate_protocols(place, READ_STEPS)
        if place.nodes == 1 and number in self.taking_indexes:
            yield from (SessionOptions("http", (path,)) for path in INDEX_PATHS)

    def writes(self, number: int, place: Deployment) -> Iterator[SessionOptions]:
        return _rotate_protocols(place, WRITE_STEPS)


_PLACES: Final = tuple(product(NODES, SHARDS))


def _rotate_protocols(place: Deployment, steps: tuple[Closed, ...]) -> Iterator[SessionOptions]:
    first = _PLACES.index((place.nodes, place.shards))
    for i, closed in enumerate(steps, first):
        yield SessionOptions(PROTOCOLS[i % len(PROTOCOLS)], closed)


Configurations = PairwiseConfigurations | AllConfigurations | AloneConfigurations | ProvingConfigurations
