"""Tests that the configurations of ``make test`` cover every pair of choices across the existing records."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations, product

import pytest

from cratepy.model.settings.access_paths import AccessPath
from tests.corpus.configurations import (
    NODES,
    PROTOCOLS,
    READ_STEPS,
    SHARDS,
    WRITE_STEPS,
    WRITERS,
    AllConfigurations,
    PairwiseConfigurations,
    ShortConfigurations,
)
from tests.corpus.records import Record, read_all
from tests.corpus.running import groups


def _choices(ways: PairwiseConfigurations, *, of_changes: bool) -> Iterator[tuple[tuple[str, object], ...]]:
    """Yield the choices that each query, or each write, is run with."""
    for group in groups(read_all()):
        if group.changes is of_changes:
            for place in ways.places(group.number):
                for one in group.records:
                    for ask in ways.writes(group.number, place) if of_changes else ways.reads(one.number, place):
                        yield (
                            ("nodes", place.nodes),
                            ("shards", place.shards),
                            ("writer", place.writer),
                            ("protocol", ask.protocol),
                            ("closed", ask.closed),
                        )


def _pairs(steps: tuple[object, ...]) -> set[tuple[tuple[str, object], ...]]:
    sides = {"nodes": NODES, "shards": SHARDS, "writer": WRITERS, "protocol": PROTOCOLS, "closed": steps}
    return {
        ((one, left), (other, right))
        for one, other in combinations(sides, 2)
        for left, right in product(sides[one], sides[other])
    }


@pytest.mark.parametrize("ways", [ShortConfigurations(), PairwiseConfigurations()], ids=["short", "long"])
def test_queries_cover_every_pair_of_choices(ways: PairwiseConfigurations) -> None:
    met = {pair for choices in _choices(ways, of_changes=False) for pair in combinations(choices, 2)}
    assert met == _pairs(READ_STEPS)


@pytest.mark.parametrize("ways", [ShortConfigurations(), PairwiseConfigurations()], ids=["short", "long"])
def test_writes_cover_every_pair_of_choices(ways: PairwiseConfigurations) -> None:
    met = {pair for choices in _choices(ways, of_changes=True) for pair in combinations(choices, 2)}
    assert met == _pairs(WRITE_STEPS)


@pytest.mark.parametrize(
    ("ways", "count"), [(ShortConfigurations(), 3), (PairwiseConfigurations(), 4)], ids=["short", "long"]
)
def test_every_query_runs_with_all_paths_open_and_with_all_paths_closed(
    ways: PairwiseConfigurations, count: int
) -> None:
    for number in range(12):
        steps = {ask.closed for place in ways.places(number) for ask in ways.reads(number, place)}
        assert {READ_STEPS[0], READ_STEPS[-1]} < steps
        assert len(steps) == count
        assert all(any(ways.reads(number, place)) for place in ways.places(number))


def test_the_full_run_covers_each_step_with_each_protocol_on_all_node_and_shard_counts() -> None:
    ways = AllConfigurations()
    met = [(ask.protocol, ask.closed) for place in ways.places(0) for ask in ways.reads(0, place)]
    closed = {*READ_STEPS, *((path,) for path in AccessPath)}
    assert sorted(met) == sorted(product(PROTOCOLS, closed))
    assert {(place.nodes, place.shards) for place in ways.places(0)} == set(product(NODES, SHARDS))


def test_queries_share_their_setup_and_writes_run_alone() -> None:
    def record(name: str, sql: str, *setup: str) -> Record:
        return Record(name, setup, sql, (), {"rows": []})

    found = groups(
        [
            record("a", "SELECT 1", "CREATE TABLE t (a INT)"),
            record("b", "DELETE FROM t", "CREATE TABLE t (a INT)"),
            record("c", "SELECT 2", "CREATE TABLE t (a INT)"),
            record("d", "SELECT 2", "CREATE TABLE t (b INT)"),
            record("e", "SET search_path TO x", "CREATE TABLE t (a INT)"),
        ]
    )
    assert [[one.record.id for one in group.records] for group in found] == [["a", "c"], ["b"], ["d"], ["e"]]
