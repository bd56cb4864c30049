"""Tests the ids that log records get from their request: equal for a retry, and different for all other rows."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import replace
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.routing import routing_hashes, routing_shards_of
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import OnDuplicate, SentRecords, TableBatch, digest_request, json_column
from cratepy.telemetry.decoders.fixed_tables import RecordCollector
from cratepy.telemetry.decoders.otlp.tables import LOGS
from cratepy.telemetry.ingest.retries import IdScope, cannot_recur, list_record_ids, make_record_ids
from tests import effort

SECOND_NS = 1_800_000_000 * 10**9
FINE_NS = SECOND_NS + 123_456_789


def make_ids(
    positions: Any,
    *,
    body: bytes = b"",
    table: str = "logs",
    user: str = "crate",
    shards: int = 1,
    time_ns: int = FINE_NS,
    own: list[str | None] | None = None,
    unique: str = "",
    **columns: Any,
) -> list[str]:
    sent = SentRecords(digest=digest_request(body), times_ns=np.full(len(positions), time_ns), ids=own)
    batch = TableBatch(
        table=RelationName("otel", table),
        build_template=LOGS.build_template,
        rows=pa.record_batch(columns or {"body": [f"line {one}" for one in positions]}),
        on_duplicate=OnDuplicate.SKIP,
        positions=np.array(positions),
    )
    scope = IdScope(user=user, layout=(shards, routing_shards_of(shards)), unique=unique)
    found = make_record_ids(replace(batch, sent=sent), scope)
    return [] if found is None else found.at(batch.positions).to_pylist()


@pytest.mark.parametrize(
    ("offsets_ns", "is_unique"),
    [
        ([1_000], True),
        ([0, 0, 999_999_000], True),
        ([number * 10**9 for number in range(100)], False),
        ([7 * 10**6] * 100, False),
        ([123_000_064, 124_999_808], False),
        ([number * 10**6 for number in range(1, 8)], False),
        ([number * 10**6 for number in range(1, 9)], True),
    ],
)
def test_times_cannot_recur_if_one_has_microseconds_or_many_have_milliseconds(
    offsets_ns: list[int], is_unique: bool
) -> None:
    assert cannot_recur(np.array([0, *(SECOND_NS + one for one in offsets_ns)], np.uint64)) == is_unique


@pytest.mark.parametrize("seed", effort.seeds(short=5, long=100))
def test_an_id_never_belongs_to_two_rows_whichever_rows_and_shards_an_attempt_has(seed: int) -> None:
    chance, owners = random.Random(seed), dict[str, tuple[Any, ...]]()
    for _ in range(40):
        count, share = chance.choice([1, 17, 400, 5_000]), chance.choice([0.02, 0.9, 1])
        positions = [one for one in range(1, count + 1) if one == count or chance.random() < share]
        request = {"body": chance.choice([b"a", b"b"]), "table": chance.choice("tu"), "user": chance.choice("vw")}
        shards = chance.choice([1, 2, 3, 7, 64])
        ids = make_ids(positions, shards=shards, unique="first", **request)
        assert ids == make_ids(positions, shards=shards, unique="second", **request)
        for position, row_id in zip(positions, ids, strict=True):
            assert owners.setdefault(row_id, owner := (position, *request.values())) == owner


@pytest.mark.parametrize(
    ("lines", "is_recognized"),
    [("a" * 99, True), ("a" * 100, False), ("a" * 128 + "b", True), ("ab" * 50, False), ("b" + "a" * 128, True)],
    ids=lambda value: str(value)[:6],
)
def test_a_flood_of_equal_lines_may_go_on_in_an_equal_request(lines: str, is_recognized: bool) -> None:
    labels = json_column(["{}"], [0] * len(lines))
    assert bool(make_ids(range(1, len(lines) + 1), line=list(lines), labels=labels)) == is_recognized


@pytest.mark.parametrize("seed", effort.seeds(short=10, long=500))
def test_no_part_of_a_flood_of_stack_traces_hides_another(seed: int) -> None:
    chance = random.Random(seed)
    size = chance.choice([100, 128, 501])
    trace = chance.choices("abc", k=chance.randint(1, size // 2))
    flood, ids = trace * 2 * size, list[str]()
    for start in (0, size, size * len(trace)):
        lines = flood[start : start + size]
        ids += make_ids(range(1, size + 1), body="".join(lines).encode(), line=lines)
    assert len(set(ids)) == len(ids)
    assert make_ids(range(1, size + 1), line=[*flood[: size - 1], "the end"])


def test_stored_ids_do_not_change_between_versions() -> None:
    assert make_ids([1]) + make_ids(range(1, 21), shards=3)[-1:] + make_ids([1], own=["a"]) == [
        "HS7--mkevVjgviJBAAAB",
        "HS7-VbdLYuNpvRkgYAA3",
        "HS7-r1kKzj8E4CyVjGu1",
    ]


@pytest.mark.parametrize(("rows", "shards", "used"), [(500, 3, 1), (8_192, 8, 2), (16, 3, 3), (20_000, 2, 2)])
def test_a_request_goes_to_few_shards_and_all_shards_take_turns(rows: int, shards: int, used: int) -> None:
    def find_shards(body: bytes) -> set[int]:
        slots = routing_shards_of(shards)
        hashes = routing_hashes(make_ids(range(1, rows + 1), body=body, shards=shards))
        return set((hashes % slots // (slots // shards)).tolist())

    assert len(find_shards(b"")) == used
    if used == 1:
        turns = Counter(shard for number in range(60) for shard in find_shards(b"%d" % number))
        assert min(turns[shard] for shard in range(shards)) > 10


def test_a_record_with_its_own_id_is_recognized_in_any_request_but_only_with_equal_values() -> None:
    def identify(own: list[str | None], clock_us: int, **more: Any) -> list[str]:
        time = pa.array([clock_us] * len(own), pa.timestamp("us"))
        return make_ids(range(1, len(own) + 1), own=own, time_ns=0, unique=str(clock_us), time=time, **more)

    labels = json_column(['{"a":1}', None], [1, 0, 0, 0, 0])
    first = identify(["x", "y", "y", None, ""], 1, flags=[1, None, None, 1, 1], labels=labels)
    assert len(set(first)) == 5
    assert identify(["y", "y"], 2, labels=json_column(['{"a":1}'] * 2)) == first[1:3]
    assert identify(["x"], 3, flags=[1]) == first[:1]
    others = [
        *identify(["x"], 1, flags=[2]),
        *identify(["x"], 1, severity_number=[1]),
        *identify(["z"], 1, flags=[1]),
        *identify(["x"], 1, flags=[1], user="other"),
        *identify(["x"], 1, flags=[1], table="other"),
        *identify(["x", "y", "y", None, ""], 4, flags=[1, None, None, 1, 1], labels=labels)[3:],
    ]
    assert len({*first, *others}) == len(first) + len(others)


def test_tuples_get_the_ids_of_a_batch_with_the_same_records() -> None:
    chance, identified = random.Random(effort.seed(1)), 0
    for _ in range(300):
        count, shards, step_ns = chance.randint(1, 64), chance.choice([1, 3, 40]), chance.choice([10**3, 10**6, 10**9])
        positions = sorted(chance.sample(range(1, chance.choice([65, 250_000])), count))
        times = [np.array([chance.randrange(2**32) * step_ns for _ in positions], np.uint64) for _ in range(2)]
        sent = SentRecords(digest=chance.randbytes(16), times_ns=times[0], observed_ns=chance.choice([None, times[1]]))
        tuples = RecordCollector("otel", LOGS, Allowance()).make_tuples(LOGS, {"body": ["a"] * count}, positions)
        scope = IdScope(user="crate", layout=(shards, routing_shards_of(shards)), unique="")
        wanted = make_record_ids(replace(tuples.to_batch(range(count)), sent=sent), scope)
        assert list_record_ids(replace(tuples, sent=sent), scope) == (wanted and wanted.ids.to_pylist())
        identified += wanted is not None
    assert 100 < identified < 300
