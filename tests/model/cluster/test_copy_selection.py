"""A query reads one started copy of each shard, either on the handler node or spread over the nodes."""

import random

import pytest

from cratepy.errors import ShardUnavailable
from cratepy.model.cluster.copy_selection import choose_copies_to_read
from cratepy.model.cluster.state import ShardCopy, ShardRouting, TableState
from tests import effort
from tests.execution.fakes import table_definition


def table(*shards: str) -> TableState:
    """Build a table from one string per shard that lists its copies' nodes, primary first.

    ``~a`` is an initializing copy.
    """
    routing = []
    for number, nodes in enumerate(shards):
        copies = tuple(
            ShardCopy(
                allocation_id=f"{number}-{place}",
                node_id=name.strip("~"),
                is_primary=place == 0,
                state="initializing" if name.startswith("~") else "started",
            )
            for place, name in enumerate(nodes.split())
        )
        in_sync = tuple(copy.allocation_id for copy in copies)
        routing.append(ShardRouting(shard=number, primary_term=1, in_sync=in_sync, copies=copies))
    return TableState(table_definition(), tuple(routing))


def test_a_small_table_is_read_on_the_handler_node() -> None:
    spread = table("a b", "b a", "c a")
    assert choose_copies_to_read(spread, "abc", near="a", is_large=False) == {"a": [0, 1, 2]}
    assert choose_copies_to_read(spread, "abc", near="b", is_large=False) == {"b": [0, 1], "c": [2]}


def test_remote_shards_of_a_small_table_are_read_on_as_few_nodes_as_possible() -> None:
    assert choose_copies_to_read(table("b c", "c b", "b c"), "abc", near="a", is_large=False) == {"b": [0, 1, 2]}


def test_a_large_table_is_read_on_all_nodes() -> None:
    assert choose_copies_to_read(table("a b", "a b", "a", "a b"), "ab", near="a", is_large=True) == {
        "a": [1, 2],
        "b": [0, 3],
    }


def test_a_recovering_copy_or_one_on_a_departed_node_is_not_read() -> None:
    assert choose_copies_to_read(table("a ~b c"), "abc", near="b", is_large=False) == {"c": [0]}
    assert choose_copies_to_read(table("a b"), "bc", near="a", is_large=False) == {"b": [0]}


def test_primaries_only_excludes_replicas() -> None:
    chosen = choose_copies_to_read(table("a b", "b a"), "ab", near="a", is_large=False, primaries_only=True)
    assert chosen == {"a": [0], "b": [1]}


def test_an_initializing_primary_is_chosen_and_an_unavailable_shard_is_named_in_the_error() -> None:
    assert choose_copies_to_read(table("~a"), "ab", near="b", is_large=True) == {"a": [0]}
    with pytest.raises(ShardUnavailable, match=r"Shard 1 of table \[doc.t\]"):
        choose_copies_to_read(table("a b", "b"), "a", near="a", is_large=False)


@pytest.mark.parametrize("seed", effort.seeds(short=20, long=60))
def test_every_shard_is_read_once_and_the_work_is_even(seed: int) -> None:
    chance = random.Random(seed)
    shards = [" ".join(chance.sample("abcde", 3)) for _ in range(chance.randrange(1, 40))]
    for is_large in (False, True):
        chosen = choose_copies_to_read(table(*shards), "abcde", near="a", is_large=is_large)
        assert sorted(shard for of_node in chosen.values() for shard in of_node) == list(range(len(shards)))
        assert all(node in shards[shard].split() for node, of_node in chosen.items() for shard in of_node)
    sizes = [len(chosen.get(node, ())) for node in "abcde"]
    assert max(sizes) <= len(shards) / 5 + 3


def test_copies_on_busy_nodes_are_read_only_if_there_are_no_others() -> None:
    spread = table("a b", "a b", "a")
    assert choose_copies_to_read(spread, "abc", near="a", is_large=True, busy={"a"}) == {"a": [2], "b": [0, 1]}
    assert choose_copies_to_read(spread, "abc", near="c", is_large=False, busy={"a"}) == {"a": [2], "b": [0, 1]}


def test_a_busy_node_reads_its_own_small_tables() -> None:
    assert choose_copies_to_read(table("a b"), "ab", near="a", is_large=False, busy={"a"}) == {"a": [0]}


def _ring(size: int) -> tuple[list[str], TableState]:
    """Return nodes, and a table in which each has one primary and its predecessor's replica."""
    nodes = [f"n{number:02}" for number in range(size)]
    return nodes, table(*(f"{node} {nodes[(at + 1) % size]}" for at, node in enumerate(nodes)))


@pytest.mark.parametrize("size", [3, 12, 30])
def test_a_replica_halves_the_nodes_of_a_small_query_and_all_are_asked_equally_often(size: int) -> None:
    nodes, ring = _ring(size)
    asked = [node for near in nodes for node in choose_copies_to_read(ring, nodes, near=near, is_large=False)]
    assert {asked.count(node) for node in nodes} == {(size + 1) // 2}


@pytest.mark.parametrize("size", [3, 12, 30])
def test_no_node_reads_two_shards_of_a_large_table_while_another_is_idle(size: int) -> None:
    nodes, ring = _ring(size)
    for turn, near in enumerate(nodes):
        chosen = choose_copies_to_read(ring, nodes, near=near, is_large=True, turn=turn)
        assert sorted(chosen.values()) == [[shard] for shard in range(size)]
        assert all(node in (nodes[shard], nodes[(shard + 1) % size]) for node, (shard,) in chosen.items())
