"""Corrupts a small shard's files in one byte, block or length at a time, and checks how the shard responds.

The shard contains every feature (two codecs, objects, deletes, text indexes, a directory of series, filters, a
translog), and a second one has a head of series. Each corruption must be either *refused* (ShardFailed naming the file)
or harmless (*right*: all answers are unchanged). The files are real, on a RAM disk, and are read in separate processes
because a library may crash on bad bytes.

Only the newest translog may come back *shorter*, if its end is truncated or zeroed. That looks like a torn tail, so
acknowledged records cannot be distinguished from unacknowledged ones. A changed byte in it is always detected after a
clean stop.
"""

from __future__ import annotations

import random
import shutil
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final, Literal
from unittest import mock

from cratepy.errors import ShardFailed
from cratepy.storage.io.filesystem import RealFileSystem
from cratepy.storage.segment import key_scatter, segment_writing
from tests.crash.ledger import Ledger
from tests.crash.session import Session, Setup, Step, Write, always_write_directories
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.shards import ALWAYS_PACK

BLOCK: Final = 512
Verdict = Literal["refused", "right", "shorter"]


@dataclass(frozen=True, slots=True)
class Damage:
    """One corruption of a file: ``flip`` XORs a byte, ``cut`` truncates, ``zero`` wipes a block, ``longer`` appends,
    ``remove`` deletes.
    """

    file: str
    kind: Literal["flip", "cut", "zero", "remove", "longer"]
    at: int = 0
    mask: int = 0

    def __str__(self) -> str:
        return f"{self.kind} {self.file} at {self.at}" + (f" by {self.mask:#04x}" if self.mask else "")

    def of(self, content: bytes) -> bytes | None:
        match self.kind:
            case "flip":
                return content[: self.at] + bytes([content[self.at] ^ self.mask]) + content[self.at + 1 :]
            case "cut":
                return content[: self.at]
            case "zero":
                return content[: self.at] + bytes(len(content[self.at : self.at + BLOCK])) + content[self.at + BLOCK :]
            case "longer":
                return content + bytes([self.mask]) * self.at
            case "remove":
                return None


@dataclass(frozen=True, slots=True)
class Specimen:
    """The files of a closed shard and its ledger. ``flushed`` of the ledger's operations are in segments."""

    setup: Setup
    #: The file contents, by path relative to the shard's root.
    files: dict[str, bytes]
    ledger: Ledger
    flushed: int

    @property
    def newest_log(self) -> str:
        logs = [name for name in self.files if "/translog-" in name]
        return max(logs, key=lambda name: int(name.rpartition("-")[2]))

    def damages(self, *, seed: int, every: int = 1) -> Iterator[Damage]:
        """Yield corruptions of each file: every byte flipped, every block wiped, various lengths, and removal.

        Yields one in ``every``.
        """
        chance = random.Random(seed)
        everything: list[Damage] = []
        for file, content in sorted(self.files.items()):
            everything += [
                Damage(file, "flip", at, chance.choice((1, 0x80, chance.randrange(1, 256))))
                for at in range(len(content))
            ]
            everything += [Damage(file, "zero", at) for at in range(0, len(content), BLOCK)]
            lengths = {0, 1, len(content) - 1, *range(0, len(content), 61)}
            everything += [Damage(file, "cut", at) for at in sorted(lengths) if 0 <= at < len(content)]
            everything += [Damage(file, "longer", 1, 0x55), Damage(file, "longer", 4096, 0), Damage(file, "remove")]
        yield from everything[chance.randrange(every) :: every]


@mock.patch.object(limits, "SPLIT_OBJECTS_MIN", 3)
@mock.patch.object(key_scatter, "is_tiny", mock.Mock(return_value=False))
@mock.patch.object(segment_writing, "BALANCED", ALWAYS_PACK)
@always_write_directories()
def make_specimen(root: Path) -> Specimen:
    """Write a small shard that uses nearly every storage feature, and close it cleanly."""
    setup = Setup(has_object=True, has_text_index=True, is_sorted=True, id_form="derived")
    ledger = Ledger()
    session = Session(setup, RealFileSystem(), ledger, FakeClock(seed=1), root=root)
    session.open(create=True)

    def write(seed: int, rows: int, kind: Literal["insert", "index", "delete"] = "index") -> Step:
        return Write(kind, seed, rows, is_plain=False)

    for step in (write(1, 4), write(2, 4), "optimize", write(3, 4), write(4, 1, "delete"), "flush"):
        session.perform(step)
    # From here on segments are compressed.
    compressed = replace(setup, codec="best_compression")
    session.shard.update_definition(compressed.definition())
    for step in (write(5, 4), write(6, 2), "flush", write(7, 2, "delete"), "term", write(8, 3), "flush"):
        session.perform(step)
    assert any(block.has("c3.shape") for segment in session.shard.segments() for block in segment.blocks)
    assert any(chunk.raw_size for chunk in session.shard.segments()[0].blocks[0].chunks)
    assert {segment.id_file is None for segment in session.shard.segments()} == {False, True}
    assert session.shard.segments()[0].has_directory
    assert any(segment.filters is not None for segment in session.shard.segments())
    flushed = ledger.count
    for step in (write(9, 2), write(10, 1), write(11, 1, "delete"), "sync", write(12, 2), "sync"):
        session.perform(step)
    session.shard.close()
    session.store.close()
    assert len({row for state in ledger.states for row in state}) > 4
    ledger.acknowledge()
    return Specimen(compressed, _read_files(root), ledger, flushed)


@mock.patch.object(segment_writing, "BALANCED", ALWAYS_PACK)
@always_write_directories()
def make_series_specimen(root: Path) -> Specimen:
    """Write a shard with a segment that was a head, and with records of series in its translog."""
    setup, ledger = Setup(is_sorted=True, id_form="series"), Ledger()
    session = Session(setup, RealFileSystem(), ledger, FakeClock(seed=1), root=root)
    session.open(create=True)
    for step in (Write("insert", 1, 5, False), Write("insert", 2, 5, False), Write("index", 3, 1, False), "flush"):
        session.perform(step)
    assert session.shard.segments()[0].has_directory
    flushed = ledger.count
    for seed in range(4, 8):
        session.perform(Write("delete" if seed == 5 else "insert", seed, 4, is_plain=False))
        session.perform("sync")
    assert session.shard.has_head
    session.store.close()
    ledger.acknowledge()
    return Specimen(setup, _read_files(root), ledger, flushed)


def _read_files(root: Path) -> dict[str, bytes]:
    return {str(path.relative_to(root)): path.read_bytes() for path in sorted(root.rglob("*")) if path.is_file()}


def examine(specimen: Specimen, damage: Damage | None, root: Path) -> Verdict:
    """Write the shard's files with the corruption, run all checks and return the verdict.

    Raises if the shard misbehaves.
    """
    shutil.rmtree(root, ignore_errors=True)
    for name, content in specimen.files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        laid = damage.of(content) if damage is not None and damage.file == name else content
        if laid is not None:
            path.write_bytes(laid)
    may_be_shorter = damage is not None and damage.kind in ("cut", "zero") and damage.file == specimen.newest_log
    known = specimen.ledger.fork(specimen.ledger.count, specimen.flushed if may_be_shorter else specimen.ledger.count)
    session = Session(specimen.setup, RealFileSystem(), known, FakeClock(seed=2), root=root)
    try:
        session.open(create=False)
        session.check_after_opening()
        session.check_more()
    except ShardFailed as failed:
        assert damage is not None, failed
        named = damage.file.partition("/a/")[2]
        assert named in failed.message, f"the reason does not name {named}: {failed.message}"
        return "refused"
    finally:
        # Text indexes hold their own threads and files.
        session.store.close()
    return "right" if known.count == specimen.ledger.count else "shorter"
