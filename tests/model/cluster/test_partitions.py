"""Tests of partition identifiers and shard keys. The expected identifiers are those in CrateDB's system tables."""

from __future__ import annotations

import msgspec
import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.errors import PartitionUnknown
from cratepy.model.cluster.commands import CreatePartitions, DropPartitions, NewPartition
from cratepy.model.cluster.partitions import (
    NO_SHARD,
    all_shard_keys,
    full_definition,
    parse_key_string,
    partition_ident,
    partitions_of,
    resolve_shard_key,
    shard_key_of_id,
    shard_key_of_row,
)
from cratepy.model.cluster.routing import document_id, key_text, shard_of
from cratepy.model.cluster.state import ClusterState
from cratepy.types.registry import TYPE_NAMES
from tests.sql.analyze.helpers import with_tables


@pytest.mark.parametrize(
    ("values", "ident"),
    [
        (("1396915200000",), "04732cpp6osj2d9i60o30c1g"),
        (("1979",), "042j2e9n74"),
        ((None,), "0400"),
        (("",), "040g"),
        (("ä/x",), "042s791ff0"),
        (("t", "1.1.1.1", "5", "1.5", "1577836800000"), "0k17821h5ooisc9e6413a11h5oqgsc9l6srjgcpm70o30c1g60"),
    ],
)
def test_partition_identifiers_match_cratedb(values: tuple[str | None, ...], ident: str) -> None:
    assert partition_ident(values) == ident


@pytest.mark.parametrize(
    ("type_name", "value"),
    [
        ("boolean", True),
        ("boolean", False),
        ("bigint", -(2**63)),
        ("double precision", -1.5e300),
        ("real", 0.10000000149011612),
        ("text", "t"),
        ("ip", "::1"),
        ("timestamp with time zone", -1),
        ("date", 86_400_000),
        ("text", None),
    ],
)
def test_partition_values_survive_a_round_trip_through_key_strings(type_name: str, value: object) -> None:
    kind = TYPE_NAMES[type_name]
    assert parse_key_string(None if value is None else key_text(value, kind), kind) == value


def _with_partitions(ddl: str, *values: tuple[str | None, ...]) -> ClusterState:
    state = with_tables(ddl)
    new = tuple(NewPartition(f"part-{number}", value) for number, value in enumerate(values))
    return apply(state, CreatePartitions(table_uuid="table-0", partitions=new))


KEYED = _with_partitions(
    (
        "CREATE TABLE t (id text, day int, v int, PRIMARY KEY (day, id)) CLUSTERED BY (id) INTO 5 SHARDS "
        "PARTITIONED BY (day)"
    ),
    ("1",),
    ("2",),
)


def test_a_row_id_determines_the_shard_key_of_its_row() -> None:
    table = KEYED.tables["table-0"].definition
    for name in map(str, range(20)):
        place = shard_key_of_id(KEYED, table, document_id((2, name), table))
        entry, shard = resolve_shard_key(KEYED, table, place)
        assert (entry.uuid, shard) == ("part-1", shard_of(name, entry))
        assert place == shard_key_of_row(KEYED, table, ("2",), name)


@pytest.mark.parametrize("row_id", ["", "no key", "AgE=", "AgExATEx", "//////8="])
def test_a_malformed_id_or_one_of_an_unknown_partition_has_no_shard(row_id: str) -> None:
    assert shard_key_of_id(KEYED, KEYED.tables["table-0"].definition, row_id) == NO_SHARD


def test_a_partition_that_does_not_exist_has_no_shard_key() -> None:
    table = KEYED.tables["table-0"].definition
    assert shard_key_of_row(KEYED, table, ("3",), "x") == NO_SHARD
    with pytest.raises(PartitionUnknown):
        resolve_shard_key(KEYED, table, NO_SHARD)


def test_a_shard_key_never_refers_to_a_later_partition_with_the_same_values() -> None:
    table = KEYED.tables["table-0"].definition
    place = shard_key_of_row(KEYED, table, ("2",), "x")
    state = apply(KEYED, DropPartitions(table_uuid="table-0", partitions=("part-1",)))
    state = apply(state, CreatePartitions(table_uuid="table-0", partitions=(NewPartition("again", ("2",)),)))
    with pytest.raises(PartitionUnknown):
        resolve_shard_key(state, table, place)
    assert resolve_shard_key(state, table, shard_key_of_row(state, table, ("2",), "x"))[0].uuid == "again"


def test_the_partitions_of_a_state_do_not_depend_on_the_state_that_was_seen_before() -> None:
    """Unrelated states may use the same uuid, for example those of two clusters in one process."""
    ddl = "CREATE TABLE t (day int) PARTITIONED BY (day)"
    for day in "12":
        assert partitions_of(_with_partitions(ddl, (day,)), "table-0").by_values == {(day,): "part-0"}


def test_every_shard_has_exactly_one_shard_key() -> None:
    table = KEYED.tables["table-0"].definition
    places = [resolve_shard_key(KEYED, table, place) for place in all_shard_keys(KEYED, table)]
    assert [(entry.uuid, shard) for entry, shard in places] == [(f"part-{n}", s) for n in range(2) for s in range(5)]


def test_a_full_definition_is_rebuilt_only_when_it_changes() -> None:
    full = full_definition(KEYED, KEYED.tables["part-0"])
    assert full_definition(msgspec.structs.replace(KEYED, version=9), KEYED.tables["part-0"]) is full
    assert (full.uuid, full.shards, len(full.columns)) == ("part-0", 5, 3)
