"""Compares lookups by id with a dictionary, for random keys of every type, with and without an ``ids`` file."""

from __future__ import annotations

import base64
import random
import uuid
from pathlib import Path
from typing import Any

import msgspec
import pytest

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.routing import IdGenerator, composite_id
from cratepy.resources.caches import COUNTERS, CacheName
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.segment import key_search, wanted_keys
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.shard import Shard
from cratepy.types.data_types import BIGINT, DOUBLE, TEXT, TIMESTAMP
from tests import effort
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.segment.keyed_shards import KEY_TYPES, batch_of, id_encodings, id_of, random_value
from tests.storage.shards import delete, open_shard, scanned, table

SERIES = table((("host", TEXT), ("time", TIMESTAMP), ("v", BIGINT)), primary_key=("host", "time"))


def misspell(row_id: str, chance: random.Random) -> str:
    """Return an id that a careless parser could take for this one."""
    at = chance.randrange(len(row_id) + 1)
    before, after = row_id[:at], row_id[at:]
    changed = before + chr(ord(after[0]) ^ 1) + after[1:] if after else before + "="
    return chance.choice(
        [f"0{row_id}", f"+{row_id}", f"{before}\n{after}", f"{before}_{after}", before, changed, changed]
    )


class History:
    """Writes random operations to a shard and to a dictionary from each id to its value."""

    def __init__(self, directory: Path, definition: TableDefinition, chance: random.Random) -> None:
        self.directory, self.definition, self.chance = directory, definition, chance
        self.shard = open_shard(directory, definition=definition)
        self.values: dict[str, int] = {}
        self.written: dict[str, tuple[Any, ...]] = {}
        self.generators = [IdGenerator(FakeClock(seed=seed)) for seed in range(3)]
        #: Each key column either rises, or takes turns among so many values.
        self.periods = [chance.choice([3, 40, 30_000]) for _ in definition.columns[:-1]]
        self.count = 0

    def write(self) -> None:
        chance, rows = self.chance, []
        earlier = list(self.written.items())
        for _ in range(chance.choice([1, 30, 200, 700])):
            if earlier and chance.random() < 0.2:
                rows.append(chance.choice(earlier))
                continue
            self.count += 1
            columns = zip(self.definition.columns, self.periods, strict=False)
            key = tuple(random_value(column.type, self.count % period, chance) for column, period in columns)
            is_generated = not self.definition.primary_key
            rows.append(
                (chance.choice(self.generators).take(3)[0] if is_generated else id_of(key, self.definition), key)
            )
        values = [chance.randrange(1_000) for _ in rows]
        is_insert, refused = chance.random() < 0.5, []
        for at, ((row_id, key), value) in enumerate(zip(rows, values, strict=True)):
            self.written[row_id] = key
            if is_insert and row_id in self.values:
                refused.append(at)
            else:
                self.values[row_id] = value
        cells = [(*key, value) for (_, key), value in zip(rows, values, strict=True)]
        batch = batch_of(cells, self.definition, kind="insert" if is_insert else "index", ids=[one for one, _ in rows])
        assert [at for at, _ in self.shard.write(batch).failures] == refused

    def delete(self) -> None:
        ids = self.chance.sample(list(self.written), min(len(self.written), self.chance.choice([2, 150])))
        missing = [at for at, row_id in enumerate(ids) if self.values.pop(row_id, None) is None]
        assert [at for at, _ in self.shard.write(delete(*ids)).failures] == missing

    def reopen(self) -> None:
        self.shard.close()
        self.shard = open_shard(self.directory, definition=self.definition, create=False)

    def check(self) -> None:
        chance, sources = self.chance, ["_id", f"c{len(self.definition.columns)}"]
        known = chance.choices(list(self.written), k=150)
        odd = [misspell(row_id, chance) for row_id in known[:30]]
        for ids in (known[:30] + odd, known, known + odd[:1], known + odd):
            assert self.shard.get(ids, sources) == [
                (one, self.values[one]) if one in self.values else None for one in ids
            ]


@pytest.mark.parametrize("seed", effort.seeds(short=len(KEY_TYPES) + 2, long=400))
def test_lookups_agree_with_a_dictionary(seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    chance, types = random.Random(seed), list(KEY_TYPES)
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", chance.choice([100, 400]))
    monkeypatch.setattr(key_search, "_GROUP_BOXES", chance.choice([3, 1_024]))
    if chance.random() < 0.3:
        monkeypatch.setattr(wanted_keys, "_MULTIPLIER", 1 << 21)  # Makes hashes collide.
    if chance.random() < 0.7:
        monkeypatch.setattr("cratepy.storage.segment.key_scatter._are_scattered", lambda *_: False)
    has_key = seed % (len(types) + 2) < len(types)
    kinds = [types[seed % (len(types) + 2) % len(types)], *chance.choices(types, k=chance.choice([0, 0, 1, 2]))]
    names = tuple(f"k{at}" for at in range(len(kinds)))
    definition = table(
        (*zip(names, kinds, strict=True), ("v", BIGINT)),
        primary_key=names if has_key else (),
        clustered_by=chance.choice([None, *names]),
        segment_format=chance.choice([2, 3, 3]),
    )
    if chance.random() < 0.5:
        definition = msgspec.structs.replace(definition, sort_key=(chance.choice(["v", names[-1]]),))
    history = History(tmp_path, definition, chance)
    for step in range(6):
        history.write()
        if chance.random() < 0.3:
            history.delete()
        if step == 2:
            history.definition = msgspec.structs.replace(definition, segment_format=3, version=definition.version + 1)
            history.shard.update_definition(history.definition)
        chance.choice([history.shard.build_segment] * 3 + [history.shard.optimize, history.reopen])()
        history.check()
    history.shard.build_segment()
    history.shard.optimize(max_num_segments=1)
    history.check()
    assert sorted(scanned(history.shard, ["_id", f"c{len(kinds) + 1}"])) == sorted(history.values.items())
    assert id_encodings(history.shard) <= {Encoding.PRIMARY_KEY if has_key else Encoding.COUNTERS}
    history.shard.close()


def write_scrapes(shard: Shard, times: range, hosts: int = 300) -> list[tuple[int, str]]:
    rows = [(f"host-{host}", 1_000 * time, time) for time in times for host in range(hosts)]
    return list(shard.write(batch_of(rows, SERIES)).failures)


def has_id_file(shard: Shard) -> bool:
    (segment,) = shard.segments()
    return segment.id_file is not None


@pytest.mark.parametrize("hosts", [1, 30, 1_000])
def test_new_times_read_nothing_of_older_segments_after_a_restart(
    hosts: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 1_000)
    shard = open_shard(tmp_path, definition=SERIES)
    for first in (0, 10):
        write_scrapes(shard, range(first, first + 10))
        shard.build_segment()
    shard.optimize(max_num_segments=1)
    shard.close()
    shard = open_shard(tmp_path, definition=SERIES, create=False)
    assert not has_id_file(shard)
    with monkeypatch.context() as patch:
        patch.delattr(StoredBlock, "_verified_chunk")
        assert write_scrapes(shard, range(20, 21), hosts) == []
    assert len(write_scrapes(shard, range(19, 20), hosts)) == min(hosts, 300)


def test_a_retried_batch_indexes_only_the_blocks_of_its_times_and_only_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 900)
    shard = open_shard(tmp_path, definition=SERIES)
    write_scrapes(shard, range(30))
    shard.build_segment()
    before = COUNTERS[CacheName.COLUMN_INDEXES].misses
    for _ in range(2):
        assert len(write_scrapes(shard, range(12, 15))) == 900
    assert COUNTERS[CacheName.COLUMN_INDEXES].misses == before + 1


@pytest.mark.parametrize(
    ("arrival", "is_indexed"),
    [("by time", False), ("backwards", False), ("by host", False), ("a wrong clock", False), ("at random", True)],
)
def test_only_keys_that_arrive_scattered_get_an_id_file(
    arrival: str, is_indexed: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 1_000)
    chance = random.Random(effort.seed(1))
    hosts = [f"{chance.getrandbits(32):x}" for _ in range(40)]
    rows = [(host, time, 0) for time in range(100) for host in hosts]
    if arrival == "backwards":
        rows.reverse()
    elif arrival == "by host":
        rows.sort(key=lambda row: hosts.index(row[0]))
    elif arrival == "a wrong clock":
        rows = [(host, time + 10**9 * (host == hosts[0]), 0) for host, time, _ in rows]
    elif arrival == "at random":
        chance.shuffle(rows)
    shard = open_shard(tmp_path, definition=SERIES)
    for half in (rows[:2_000], rows[2_000:]):
        shard.write(batch_of(half, SERIES))
        shard.build_segment()
    shard.optimize(max_num_segments=1)
    assert has_id_file(shard) == is_indexed


@pytest.mark.parametrize("kind", ["uuid", "long prefix", "float"])
def test_keys_that_bounds_cannot_tell_apart_get_an_id_file(kind: str, tmp_path: Path) -> None:
    chance = random.Random(effort.seed(1))
    keys = {
        "uuid": [str(uuid.UUID(int=chance.getrandbits(128))) for _ in range(500)],
        "long prefix": [f"{'p' * 40}{number:04}" for number in range(500)],
        "float": [float(number) for number in range(500)],
    }[kind]
    definition = table((("k", DOUBLE if kind == "float" else TEXT),), primary_key=("k",))
    shard = open_shard(tmp_path, definition=definition)
    shard.write(batch_of([(key,) for key in keys], definition))
    shard.build_segment()
    assert has_id_file(shard)


@pytest.mark.parametrize("count", [1, 200])
def test_only_the_exact_text_of_an_id_finds_its_row(count: int, tmp_path: Path) -> None:
    shard = open_shard(tmp_path, definition=SERIES)
    shard.write(batch_of([("a", time, time) for time in range(100)], SERIES))
    shard.build_segment()
    right = composite_id(["a", "70"], None)
    assert (right, has_id_file(shard)) == ("AgFhAjcw", False)
    data = [b"\2\x81\0a\00270", b"\x82\0\1a\00270", b"\2\1a\00270\0", b"\3\1a\00270", b"\2\1a\00370", b"\2\1\xff\00270"]
    numbers = ["070", "+70", " 70", "7_0", "70.0", "٧٠", str(2**64 + 70), ""]
    wrong = [*(base64.b64encode(one).decode() for one in data), *(composite_id(["a", one], None) for one in numbers)]
    for row_id in (*wrong, f"{right}====", f"{right}\n", "AgFhATd=", "AgFhATc", "", "é" * 4):
        assert shard.get([right] * count + [row_id], ["c3"]) == [(70,)] * count + [None], row_id


@pytest.mark.parametrize("power", [1, 2, 5])
def test_ascending_numbers_are_found_however_they_are_spread(power: int, tmp_path: Path) -> None:
    definition = table((("id", BIGINT),), primary_key=("id",))
    keys = {number**power for number in random.Random(1).sample(range(-2_000, 2_000), 1_000)}
    shard = open_shard(tmp_path, definition=definition)
    shard.write(batch_of([(key,) for key in sorted(keys)], definition))
    shard.build_segment()
    assert not has_id_file(shard)
    for wanted in {key + step for key in keys for step in (-1, 0, 1)}:
        assert shard.get([str(wanted)], ["c1"]) == [(wanted,) if wanted in keys else None]


METRICS = table(
    (("series", TEXT), ("time", TIMESTAMP), ("day", TIMESTAMP), ("metric", BIGINT)),
    primary_key=("series", "time", "day"),
    sort_key=("metric", "series", "time"),
)


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=20))
def test_a_run_that_is_sorted_by_metric_finds_its_rows_and_reads_no_block_for_a_late_sender(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 500)
    chance, shard = random.Random(seed), open_shard(tmp_path, definition=METRICS)
    metrics = {f"{chance.getrandbits(64):x}": chance.randrange(30) for _ in range(200)}
    late = set(chance.sample(list(metrics), 150))
    everything = [(series, time, 0, metric) for time in range(30) for series, metric in metrics.items()]
    written = {row for row in everything if (row[1] < 20 or row[0] not in late) and chance.random() < 0.9}
    shard.write(batch_of([row for row in everything if row in written], METRICS))
    shard.build_segment()
    shard.optimize(max_num_segments=1)
    (segment,) = shard.segments()
    assert (segment.id_file, [len(run.blocks) > 5 for run in segment.runs]) == (None, [True])
    for count in (100, 300, len(everything)):
        wanted = chance.sample(everything, count)
        found = shard.get([id_of(row, METRICS) for row in wanted], ["c1", "c2", "c3", "c4"])
        assert found == [row if row in written else None for row in wanted]
    monkeypatch.delattr(key_search._BlockKeys, "find")
    monkeypatch.delattr(key_search._BlockKeys, "find_many")
    for time, count in ((20, 1), (21, 150)):
        assert not shard.write(
            batch_of([(one, time, 0, metrics[one]) for one in sorted(late)[:count]], METRICS)
        ).failures


@pytest.mark.parametrize(
    ("key", "sort_key", "has_file"),
    [
        (("id",), ("device", "time"), True),
        (("id", "time"), ("device", "time"), True),
        (("id", "time", "day"), ("day", "device", "time"), True),
        (("id",), ("id",), False),
        (("id", "time", "day", "device"), ("device", "time"), False),
    ],
)
def test_keys_that_sorting_spreads_over_many_blocks_get_an_id_file(
    key: tuple[str, ...], sort_key: tuple[str, ...], has_file: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 500)
    columns = (("id", BIGINT), ("time", TIMESTAMP), ("day", BIGINT), ("device", BIGINT))
    definition = table(columns, primary_key=key, sort_key=sort_key)
    shard, rows = open_shard(tmp_path, definition=definition), [(n, 10 * n, 0, n % 100) for n in range(4_000)]
    shard.write(batch_of(rows, definition))
    shard.optimize(max_num_segments=1)
    assert has_id_file(shard) is has_file
    assert shard.get([id_of(row, definition) for row in rows[::7]], ["c1", "c2", "c3", "c4"]) == rows[::7]


@pytest.mark.parametrize("sort_key", [None, METRICS.sort_key])
@pytest.mark.parametrize("times", [range(20), range(130), range(130, 0, -1)], ids=str)
def test_a_history_that_is_loaded_series_by_series_needs_no_index_of_its_rows(
    times: range, sort_key: tuple[str, ...] | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # As with real blocks, the writer's sample has less than one row of each series.
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 1_000)
    monkeypatch.setattr("cratepy.storage.segment.key_scatter._SAMPLE_BLOCK_ROWS", 8)
    chance = random.Random(1)
    definition = msgspec.structs.replace(METRICS, sort_key=sort_key)
    names = [f"{chance.getrandbits(64):x}" for _ in range(12_000 // len(times))]
    rows = [(series, time, 0, number % 7) for number, series in enumerate(names) for time in times]
    shard = open_shard(tmp_path, definition=definition)
    shard.write(batch_of(rows, definition))
    shard.optimize()
    assert not has_id_file(shard)
    for count in (1, 300):
        wanted = chance.sample(rows, count)
        assert shard.get([id_of(row, definition) for row in wanted], ["c1", "c2", "c3", "c4"]) == wanted
        assert len(shard.write(batch_of(wanted, definition)).failures) == count
    if len(times) > limits.RUN_ROWS_PER_SERIES:  # Each block is a run, and its bounds contain the next series.
        monkeypatch.delattr(key_search._BlockKeys, "find")
        monkeypatch.delattr(key_search._BlockKeys, "find_many")
    for series, count in (("80", 1), ("81", len(times))):
        assert not shard.write(batch_of([(series, time, 0, 0) for time in times[:count]], definition)).failures


def test_samples_that_fill_the_gaps_of_their_series_bring_no_id_file(tmp_path: Path) -> None:
    chance = random.Random(1)
    names = [f"{chance.getrandbits(64):x}" for _ in range(100)]
    rows = [(series, time, 0, 0) for time in range(120) for series in names]
    late = chance.sample(rows, len(rows) // 3)
    shard = open_shard(tmp_path, definition=METRICS)
    shard.write(batch_of(sorted(set(rows).difference(late), key=lambda row: (row[1], row[0])), METRICS))
    shard.write(batch_of(late, METRICS))
    shard.optimize()
    assert not has_id_file(shard)
    assert len(shard.write(batch_of(rows[::7], METRICS)).failures) == len(rows[::7])
