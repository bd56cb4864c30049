"""Checks that no row is lost when text indexes hit panics, full disks, corruption or views that cannot be opened."""

from __future__ import annotations

import contextlib
import errno
import re
import threading
from pathlib import Path
from typing import Any

import pytest
import tantivy

from cratepy.errors import DiskFull, SegmentBuildFailed, ShardFailed
from cratepy.storage.operations import SearchRequest
from cratepy.storage.segment.mapped_segments import MappedSegments
from cratepy.storage.segment.segment import segment_name
from cratepy.storage.shard import Shard
from cratepy.storage.text import building, formats, joining, scratch, view
from cratepy.storage.text.failures import TextIndexFailed, translating_errors
from cratepy.storage.text.formats import EXTENSIONS
from cratepy.storage.text.shard_text import ShardText
from tests.storage.shards import delete, insert, open_shard, scanned
from tests.storage.simulated_disk import SimulatedDisk
from tests.storage.text.texts import bm25, found, fulltext, match

DIRECTORY = Path("/data/indices/table-1/0/copy-1")


def panic() -> None:
    """Trigger a real tantivy panic by searching with a limit of 0."""
    builder = tantivy.SchemaBuilder()
    builder.add_text_field("t")
    tantivy.Index(builder.build()).searcher().search(tantivy.Query.all_query(), limit=0)


def test_panics_become_errors_and_a_full_disk_becomes_an_os_error() -> None:
    with pytest.raises(TextIndexFailed, match="x: the index library panicked"), translating_errors("x"):
        panic()
    with pytest.raises(TextIndexFailed, match="x: bad"), translating_errors("x"):
        raise ValueError("bad")
    with pytest.raises(OSError, match="x: ") as caught, translating_errors("x"):
        raise ValueError("An IO error occurred: 'No space left on device (os error 28)'")
    assert caught.value.errno == errno.ENOSPC
    with pytest.raises(KeyboardInterrupt), translating_errors("x"):
        raise KeyboardInterrupt


def failing(monkeypatch: pytest.MonkeyPatch, fail: Any) -> None:
    def add_rows(*arguments: Any) -> None:
        fail()

    monkeypatch.setattr(building, "_add_rows", add_rows)


def test_a_build_that_panics_fails_text_searches_and_loses_no_row(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=fulltext())
    with pytest.MonkeyPatch.context() as patch:
        failing(patch, panic)
        shard.write(insert({"a": (1, "x")}))
        shard.refresh()
        assert re.match(
            r".*text index of .*seg-1 cannot be built: the index library pan", shard.build_problems[0].detail
        )
        with pytest.raises(SegmentBuildFailed, match="TextIndexFailed"):
            found(shard, match("x"))
        assert shard.failure is None
        assert shard.get(["a"], ["c2"]) == [("x",)]
        assert scanned(shard) == [("a", 1, "x")]
        shard.write(insert({"b": (2, "x")}))
        assert not (tmp_path / "s" / segment_name(1)).exists()
        shard.close()
        # The same holds at opening: rows are found by id, and by search once the index can be built.
        shard = open_shard(tmp_path / "s", definition=fulltext(), create=False)
        assert shard.get(["a", "b"], ["c2"]) == [("x",), ("x",)]
    shard.build_segment()
    assert found(shard, match("x")) == ["a", "b"]


def test_a_full_disk_during_an_index_build_raises_disk_full(tmp_path: Path) -> None:
    def full() -> None:
        raise ValueError("No space left on device")

    shard = open_shard(tmp_path / "s", definition=fulltext())
    shard.write(insert({"a": (1, "x")}))
    with pytest.MonkeyPatch.context() as patch:
        failing(patch, full)
        with pytest.raises(DiskFull):
            shard.refresh()
    shard.refresh()
    assert found(shard, match("x")) == ["a"]


def test_the_candidates_of_a_filter_include_all_buffered_rows_and_need_no_segment(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=fulltext())
    shard.write(insert({"a": (1, "x"), "b": (2, "y"), "c": (3, "x")}))
    shard.refresh()
    shard.write(insert({"c": (3, "y"), "d": (4, "x")}, kind="index"))
    shard.sync()
    shard.refresh_for_query()
    batches = shard.list_candidates(SearchRequest(queries=(match("x"),), required=1, sources=("_id", "c2"), scored=()))
    rows = [tuple(row.values()) for batch in batches for row in batch.to_pylist()]
    assert sorted(rows) == [("a", "x"), ("c", "y"), ("d", "x")]
    assert shard.segment_count == 1


def test_a_search_on_a_full_disk_finds_the_rows_that_have_no_segment(tmp_path: Path) -> None:
    def full(*_arguments: object, **_options: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    shard = open_shard(tmp_path / "s", definition=fulltext())
    shard.write(insert({"a": (1, "x"), "b": (2, "x")}))
    shard.refresh()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("cratepy.storage.maintenance.segment_files.write_buffer", full)
        for rows, expected in (({"a": (1, "y"), "c": (3, "x")}, "bc"), ({"c": (3, "y"), "d": (4, "x")}, "bd")):
            shard.write(insert(rows, kind="index"))
            shard.sync()
            shard.refresh_for_query()
            assert sorted(found(shard, match("x"))) == list(expected)
    shard.flush()
    assert sorted(found(shard, match("x"))) == ["b", "d"]


def test_an_index_that_lacks_rows_is_rejected(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=fulltext())
    shard.write(insert({"a": (1, "x")}))
    with pytest.MonkeyPatch.context() as patch:
        failing(patch, lambda: None)
        with pytest.raises(SegmentBuildFailed):
            shard.build_segment()
        assert "1 rows became index segments of" in shard.build_problems[0].detail
    shard.build_segment()
    assert found(shard, match("x")) == ["a"]


def test_a_merge_whose_index_cannot_be_built_changes_nothing(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=fulltext())
    for row_id in "abc":
        shard.write(insert({row_id: (1, "x")}))
        shard.refresh()
    with pytest.MonkeyPatch.context() as patch:
        failing(patch, panic)
        patch.setattr(joining, "_merge", lambda _work: panic())
        with pytest.raises(SegmentBuildFailed, match="cannot merge its segments: TextIndexFailed"):
            shard.optimize(max_num_segments=1)
    assert shard.failure is None
    assert found(shard, match("x")) == ["a", "b", "c"]
    shard.optimize(max_num_segments=1)
    assert shard.segment_count == 1
    assert found(shard, match("x")) == ["a", "b", "c"]


@pytest.mark.parametrize("name", ["text.meta", *(f"text.{extension}" for extension in EXTENSIONS)])
@pytest.mark.parametrize("place", [0.0, 0.5, 0.99])
def test_a_corrupt_text_file_is_detected_before_it_is_searched(tmp_path: Path, name: str, place: float) -> None:
    shard = open_shard(tmp_path / "s", definition=fulltext())
    shard.write(insert({f"i{n}": (n, f"x {n}") for n in range(50)}))
    shard.flush()
    shard.close()
    path = tmp_path / "s" / segment_name(1) / name
    data = bytearray(path.read_bytes())
    data[int(place * (len(data) - 1))] ^= 4
    path.write_bytes(data)
    shard = open_shard(tmp_path / "s", definition=fulltext(), create=False)
    with pytest.raises(ShardFailed, match=f"{name} is damaged"):
        shard.verify()
    with pytest.raises(ShardFailed, match=f"{name} is damaged"):
        found(shard, match("x"))
    assert shard.failure is not None, "the cluster makes another copy"


def test_a_missing_text_file_is_found_at_open(tmp_path: Path) -> None:
    shard = open_shard(tmp_path / "s", definition=fulltext())
    shard.write(insert({"a": (1, "x")}))
    shard.flush()
    shard.close()
    (tmp_path / "s" / segment_name(1) / "text.idx").unlink()
    with pytest.raises(ShardFailed, match=r"text\.idx is damaged: it is missing"):
        open_shard(tmp_path / "s", definition=fulltext(), create=False)


# --- views -----------------------------------------------------------------------------------------------------------


def several_segments(directory: Path) -> Shard:
    """Return a shard with rows i0 to i29 from three refreshes, with i5 and i15 deleted and i25 replaced."""
    shard = open_shard(directory / "s", definition=fulltext())
    for first in (0, 10, 20):
        shard.write(insert({f"i{n}": (n, "x" if n % 2 else "x y y") for n in range(first, first + 10)}))
        shard.refresh()
    shard.write(delete("i5", "i15"))
    shard.write(insert({"i25": (25, "z")}, kind="index"))
    shard.refresh()
    return shard


def test_a_view_that_cannot_be_opened_falls_back_to_one_index_per_segment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shard = several_segments(tmp_path)
    real = formats.encode_view_meta
    calls: list[int] = []

    def broken_once(*arguments: Any, **more: Any) -> bytes:
        # The per-segment fallback uses the same function, so fail only once.
        calls.append(1)
        return b"{not json" if len(calls) == 1 else real(*arguments, **more)

    monkeypatch.setattr(view, "encode_view_meta", broken_once)
    alive = [f"i{n}" for n in range(30) if n not in (5, 15, 25)]
    assert found(shard, match("x")) == alive
    assert shard.text_view_failure is not None
    assert "cannot be opened" in shard.text_view_failure
    flags = found(shard, match("x"), match("y"), required=0, sources=("_id", "_match_0", "_match_1"))
    assert [row[0] for row in flags] == [*alive, "i25"]
    assert {row[0] for row in flags if row[2]} == {f"i{n}" for n in range(0, 30, 2)}
    assert found(shard, match("y"), limit=3) == ["i0", "i2", "i4"]
    assert len(found(shard, match("x"), limit=100)) == 27
    assert all(score > 0 for score in found(shard, match("x"), sources=("_score",)))
    shard.write(delete("i0"))
    shard.refresh()
    assert found(shard, match("y"), limit=2) == ["i2", "i4"]
    shard.optimize(max_num_segments=1)
    assert found(shard, match("x")) == alive[1:]


def test_segments_with_incompatible_fields_are_searched_separately(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shard = several_segments(tmp_path)
    monkeypatch.setattr(view, "_are_compatible", lambda metas: False)
    assert len(found(shard, match("x"))) == 27
    assert found(shard, match("z")) == ["i25"]
    assert shard.text_view_failure == "its segments number their fields differently"


def test_a_search_is_retried_if_a_merge_removes_a_segment_while_the_view_is_built(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The view is then half updated, and later searches must not use it."""
    shard = several_segments(tmp_path)
    assert len(found(shard, match("x"))) == 27
    real = MappedSegments.link
    merged: list[bool] = []

    def expose(source: MappedSegments, number: int, file: Any, *others: Any) -> Any:
        if not merged and file.name == "text.term":
            merged.append(True)
            shard.optimize(max_num_segments=1)
        return real(source, number, file, *others)

    shard.write(insert({"new": (1, "fresh")}))
    shard.refresh()
    monkeypatch.setattr(MappedSegments, "link", expose)
    # A merge would drop the view and wait for the view lock, which this thread holds, so skip that step.
    monkeypatch.setattr(ShardText, "forget", lambda text, numbers: None)
    assert found(shard, match("fresh")) == ["new"]
    assert len(found(shard, match("x"))) == 27
    assert merged
    assert shard.failure is None
    assert shard.text_view_failure is None


def test_a_segment_merged_away_while_another_is_built_does_not_fail_the_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shard = several_segments(tmp_path)

    def gone(text: ShardText, segment: Any) -> Any:
        raise FileNotFoundError(2, "No such file or directory", "text.meta")

    monkeypatch.setattr(ShardText, "_fields_of", gone)
    shard.optimize(max_num_segments=1)
    assert shard.failure is None
    assert len(found(shard, match("x"))) == 27


def test_overlapping_tie_ranges_are_not_used(tmp_path: Path) -> None:
    assert view._are_distinct((10, -20, 15), (5, 5, 5))
    assert not view._are_distinct((10, 15), (6, 5))
    assert not view._are_distinct((), (6, 5))
    shard = several_segments(tmp_path)
    expected = found(shard, match("y"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(view, "_tie_bases", lambda _searcher, _rows: ())
        shard.write(insert({"new": (1, "other")}))
        shard.refresh()
        assert found(shard, match("y")) == expected


def test_a_view_follows_refreshes_and_removes_obsolete_files(tmp_path: Path) -> None:
    shard = several_segments(tmp_path)
    threads = set(threading.enumerate())
    directory = tmp_path / "s" / "view"
    for n in range(20):
        shard.write(insert({f"n{n}": (n, f"x new{n}")}))
        shard.write(delete(f"i{n}") if n not in (5, 15) else insert({f"m{n}": (n, "q")}))
        shard.refresh()
        assert found(shard, match(f"new{n}")) == [f"n{n}"]
        assert f"i{n}" not in found(shard, match("x"))
    shard.optimize(max_num_segments=1)
    assert found(shard, match("new7")) == ["n7"]
    shard.write(delete("n7"))
    shard.refresh()
    assert found(shard, match("new7")) == []
    (room,) = directory.iterdir()
    kept = sorted(path.suffix for path in room.iterdir() if path.name.startswith("0"))
    assert kept == sorted([".del", *(f".{extension}" for extension in EXTENSIONS)]), "of one segment and its dead rows"
    assert set(threading.enumerate()) <= threads, "no new thread remains; those of earlier tests may end meanwhile"
    # A view consists of hard links and takes no space.
    linked = [path for path in room.iterdir() if path.name.startswith("0") and path.suffix != ".del"]
    assert all(path.stat().st_nlink == 2 for path in linked)
    shard.close()
    assert not directory.exists()


def test_the_number_of_open_views_is_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cratepy.storage.text.shard_text.TEXT_VIEWS_MAX", 2)
    shards = []
    for name in "abc":
        shard = open_shard(tmp_path / name, definition=fulltext())
        shard.write(insert({name: (1, "x")}))
        shard.refresh()
        shards.append(shard)
    for _ in range(2):
        for name, shard in zip("abc", shards, strict=True):
            assert found(shard, match("x")) == [name]
    assert [(tmp_path / name / "view").exists() for name in "abc"] == [False, True, True]
    for shard in shards:
        shard.close()


def test_a_merge_frees_the_space_that_a_view_held(tmp_path: Path) -> None:
    shard = several_segments(tmp_path)
    assert len(found(shard, match("x"))) == 27
    shard.optimize(max_num_segments=1)
    assert not (tmp_path / "s" / "view").exists()
    assert len(found(shard, match("x"))) == 27


def test_leftovers_of_a_killed_process_are_removed_at_open(tmp_path: Path) -> None:
    shard = several_segments(tmp_path)
    shard.close()
    for name in (scratch.VIEW, scratch.BUILD):
        (tmp_path / "s" / name / "7").mkdir(parents=True)
        (tmp_path / "s" / name / "7" / "meta.json").write_text("{}")
    shard = open_shard(tmp_path / "s", definition=fulltext(), create=False)
    assert not (tmp_path / "s" / scratch.VIEW).exists()
    assert not (tmp_path / "s" / scratch.BUILD).exists()
    assert len(found(shard, match("x"))) == 27


def test_views_work_with_a_simulated_disk() -> None:
    disk = SimulatedDisk()
    shard = open_shard(DIRECTORY, files=disk, definition=fulltext())
    shard.write(insert({"a": (1, "x"), "b": (2, "y")}))
    shard.flush()
    assert found(shard, match("x")) == ["a"]
    shard.close()
    again = open_shard(DIRECTORY, files=disk, definition=fulltext(), create=False)
    assert found(again, match("y")) == ["b"]
    again.verify()
    again.close()


def test_big_segments_are_built_on_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cratepy.storage.text.scratch.TEXT_BUILD_MEMORY_BYTES_MAX", 0)
    shard = several_segments(tmp_path)
    assert len(found(shard, match("x"))) == 27
    assert not list((tmp_path / "s" / scratch.BUILD).iterdir())


def test_where_links_are_not_possible_files_are_copied(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def link(*arguments: Any) -> None:
        raise OSError(errno.EXDEV, "Invalid cross-device link")

    monkeypatch.setattr("os.link", link)
    shard = several_segments(tmp_path)
    assert len(found(shard, match("x"))) == 27
    assert shard.text_view_failure is None


def test_searches_keep_working_while_segments_are_added_and_merged(tmp_path: Path) -> None:
    """Four searchers run against one writer.

    Each result reflects some consistent state, so i100 is always found once.
    """
    shard = several_segments(tmp_path)
    shard.write(insert({"i100": (100, "steady")}))
    shard.refresh()
    is_over = threading.Event()
    errors: list[BaseException] = []

    def search() -> None:
        try:
            while not is_over.is_set():
                assert found(shard, match("steady"), limit=5) == ["i100"]
                assert found(shard, match("steady x"), match("steady")) == ["i100"]
        except BaseException as error:
            errors.append(error)

    searchers = [threading.Thread(target=search) for _ in range(4)]
    for thread in searchers:
        thread.start()
    for n in range(60):
        shard.write(insert({f"w{n}": (n, "x y"), "i100": (100 + n, "steady")}, kind="index"))
        shard.refresh()
        if n % 10 == 9:
            shard.optimize(max_num_segments=1)
    is_over.set()
    for thread in searchers:
        thread.join()
    assert not errors, errors[0]
    assert shard.text_view_failure is None


def test_scores_count_deleted_rows_until_they_are_merged_away(tmp_path: Path) -> None:
    """As in Lucene, the statistics are those of the segments."""
    shard = open_shard(tmp_path / "s", definition=fulltext())
    texts: dict[str, str | None] = {f"i{n}": "x" if n % 2 else "y y" for n in range(20)}
    shard.write(insert({row_id: (1, text) for row_id, text in texts.items()}))
    shard.refresh()
    before = dict(found(shard, match("x"), sources=("_id", "_score")))
    shard.write(delete("i1", "i3", "i0"))
    shard.refresh()
    after = dict(found(shard, match("x"), sources=("_id", "_score")))
    assert after == {row_id: score for row_id, score in before.items() if row_id not in ("i1", "i3")}
    shard.optimize(max_num_segments=1)
    left = {row_id: text for row_id, text in texts.items() if row_id not in ("i0", "i1", "i3")}
    assert dict(found(shard, match("x"), sources=("_id", "_score"))) == pytest.approx(bm25(left, "x"), rel=1e-5)


def test_a_build_shortens_no_file_that_tantivy_may_have_mapped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    build, contents = building._build, {}

    def build_and_open(directory: Path, *arguments: Any) -> Any:
        meta = build(directory, *arguments)
        for kind in EXTENSIONS:
            (path,) = directory.glob(f"*.{kind}")
            contents[stack.enter_context(path.open("rb"))] = path.read_bytes()
        return meta

    monkeypatch.setattr(building, "_build", build_and_open)
    with (
        contextlib.ExitStack() as stack,
        contextlib.closing(open_shard(tmp_path / "s", definition=fulltext())) as shard,
    ):
        shard.write(insert({"a": (1, "x")}))
        shard.refresh()
        assert [file.read() == built for file, built in contents.items()] == [True] * len(EXTENSIONS)
