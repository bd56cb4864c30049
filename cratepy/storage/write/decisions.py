"""Decides the outcome of each row of a write batch by the rules for versions, uniqueness and conflicts.

The functions are pure. Given the current location of each id, they return which rows are written and with which
versions, which rows these replace, and which are refused and why. Rows are decided in order, so each sees the earlier
rows of its batch. A new id starts at version 1. Source: Elasticsearch 7 ``InternalEngine`` (plans for index and
delete).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Final

import numpy as np

from cratepy.storage.operations import DEFAULT_RULE, EARLIER_IN_BATCH, KeyRefusal, Refusal, WriteBatch
from cratepy.storage.read.lookup import RowHolder, RowLocation, RowLocations, row_version_info, seq_nos_of, versions_of
from cratepy.storage.rows.versions import VersionArray
from cratepy.storage.unique.checks import UniqueCheck
from cratepy.support.records import dataclass

_DUPLICATE, _CONFLICT, _MISSING = 1, 2, 3
_REFUSALS: Final[tuple[Refusal, ...]] = ("duplicate", "duplicate", "conflict", "missing")


@dataclass(frozen=True, slots=True)
class Decision:
    """The outcome of a write batch. ``accepted`` lists the rows to write in order, or is None if all are accepted."""

    accepted: Sequence[int] | None
    failures: Sequence[tuple[int, Refusal | KeyRefusal]]
    #: The new version of each row of the batch, or 0 if the row is refused.
    versions: Sequence[int]
    #: The existing rows that the batch replaces or deletes.
    replaced: Sequence[tuple[RowHolder, Sequence[int]]]
    #: Indexes into the accepted rows of those that a later row of the same batch replaces.
    replaced_in_batch: Sequence[int]
    #: True if no id of the batch existed before and none repeats.
    is_all_new: bool = False


@dataclass(frozen=True, slots=True)
class _CurrentVersion:
    """The current version of an id, as the next row of the batch sees it.

    If the batch itself wrote that version, ``location`` is its index among the accepted rows.
    """

    seq_no: int
    primary_term: int
    version: int
    location: RowLocation | int


def decide_all_new(count: int) -> Decision:
    """Return the decision for a batch whose ids are all new and distinct and that has no version conditions."""
    return Decision(None, (), [1] * count, (), (), is_all_new=True)


def decide_distinct(batch: WriteBatch, locations: RowLocations) -> Decision:
    """Decide which rows of a write batch to accept or refuse, their new versions, and the rows they replace.

    No id may repeat in the batch. Its rows are then independent, so they are decided with array operations. Nothing is
    written.
    """
    exists = locations.holder_of >= 0
    #: Indexes into ``_REFUSALS``, or 0 for an accepted row.
    refused: np.ndarray = np.zeros(len(exists), dtype=np.int8)
    expected = None if batch.expected is None else _ExpectedVersions.of(batch.expected)
    if batch.kind == "insert":
        refused[exists] = _DUPLICATE
    if batch.kind == "delete":
        refused[~exists] = _MISSING
    elif expected is not None:
        refused[~exists & expected.is_given] = _MISSING
    versions: np.ndarray = np.ones(len(exists), dtype=np.int64)
    replaced: list[tuple[RowHolder, Sequence[int]]] = []
    for number, holder in enumerate(locations.holders):
        positions, rows = locations.in_holder(number)
        if expected is not None and len(rows):
            is_met = expected.are_met(positions, *seq_nos_of(holder, rows))
            refused[positions[~is_met]] = _CONFLICT
        is_written = refused[positions] == 0
        if is_written.any():
            positions, rows = positions[is_written], rows[is_written]
            versions[positions] = versions_of(holder, rows) + 1
            replaced.append((holder, rows.tolist()))
    versions[refused > 0] = 0
    failing = np.flatnonzero(refused)
    failures = list(zip(failing.tolist(), map(_REFUSALS.__getitem__, refused[failing].tolist()), strict=True))
    accepted = np.flatnonzero(refused == 0).tolist() if failures else None
    return Decision(accepted, failures, versions.tolist(), replaced, ())


@dataclass(frozen=True, slots=True)
class _ExpectedVersions:
    """The seq_no and primary term that each row of a batch expects to find (optimistic concurrency control)."""

    is_given: np.ndarray
    seq_nos: np.ndarray
    primary_terms: np.ndarray

    @staticmethod
    def of(expected: Sequence[tuple[int, int] | None]) -> _ExpectedVersions:
        """Convert (sequence number, primary term) pairs to arrays. None means that the row has no condition."""
        if isinstance(expected, VersionArray):
            pairs = expected.pairs
        else:
            numbers = chain.from_iterable([pair or (-1, -1) for pair in expected])
            pairs = np.fromiter(numbers, np.int64, 2 * len(expected)).reshape(-1, 2)
        # Valid sequence numbers are never negative.
        return _ExpectedVersions(pairs[:, 0] >= 0, pairs[:, 0], pairs[:, 1])

    def are_met(self, positions: np.ndarray, seq_nos: np.ndarray, primary_terms: np.ndarray) -> np.ndarray:
        """Return a mask of the rows at ``positions`` that have no version condition or whose condition holds."""
        is_same = (self.seq_nos[positions] == seq_nos) & (self.primary_terms[positions] == primary_terms)
        is_met: np.ndarray = ~self.is_given[positions] | is_same
        return is_met


def decide(
    batch: WriteBatch, locations: Mapping[str, RowLocation], first_seq_no: int, unique: UniqueCheck | None = None
) -> Decision:
    """Decide which rows of a write batch to accept or refuse, their new versions, and the rows they replace.

    ``locations`` gives the current location of each existing id. Works row by row, so ids may repeat. Nothing is
    written. With ``unique``, the keys of unique indexes and the batch's rule count too.
    """
    accepted: list[int] = []
    failures: list[tuple[int, Refusal | KeyRefusal]] = []
    versions = [0] * len(batch.ids)
    replaced: list[tuple[RowHolder, Sequence[int]]] = []
    replaced_in_batch: list[int] = []
    written: dict[str, _CurrentVersion | None] = {}
    rule, upserted_ids = batch.rule or DEFAULT_RULE, set[str]()
    if unique is not None and rule.scope == "all" and batch.expected is not None:
        # The rows are written together, so they may swap their keys.
        versions_now = enumerate(_current_version(locations.get(row_id)) for row_id in batch.ids)
        unique.free_keys(batch.ids[row] for row, now in versions_now if _refusal_reason(batch, row, now) is None)
    for row, row_id in enumerate(batch.ids):
        current = written[row_id] if row_id in written else _current_version(locations.get(row_id))
        refusal: Refusal | KeyRefusal | None = _refusal_reason(batch, row, current)
        if unique is not None and refusal in (None, "duplicate"):
            refusal = unique.find_refusal(row, row_id, rule, is_duplicate=refusal is not None)
            if refusal is None:
                unique.accept(row, row_id)
            elif not rule.is_violation(refusal):
                upserted_ids.add(refusal.owner if isinstance(refusal, KeyRefusal) else row_id)
            elif isinstance(refusal, KeyRefusal) and refusal.number in rule.updated and refusal.owner in upserted_ids:
                refusal = "conflict"  # The row is offered again after the DO UPDATE of an earlier one.
            elif rule.scope == "all":
                return _refuse_all(batch, row, refusal, locations)
            elif rule.scope == "rest":
                failures.append((row, refusal))
                failures += [(later, "conflict") for later in range(row + 1, len(batch.ids))]
                break
        if refusal is not None:
            failures.append((row, refusal))
            continue
        version = 1
        if current is not None:
            version = current.version + 1
            if isinstance(current.location, int):
                replaced_in_batch.append(current.location)
            else:
                replaced.append((current.location[0], current.location[1:]))
        versions[row] = version
        seq_no = first_seq_no + len(accepted)
        is_delete = batch.kind == "delete"
        written[row_id] = None if is_delete else _CurrentVersion(seq_no, batch.primary_term, version, len(accepted))
        accepted.append(row)
    everything = len(accepted) == len(batch.ids)
    return Decision(None if everything else accepted, failures, versions, replaced, replaced_in_batch)


def _refuse_all(
    batch: WriteBatch, row: int, refusal: Refusal | KeyRefusal, locations: Mapping[str, RowLocation]
) -> Decision:
    """Return the decision to write nothing, because one row violates a key."""
    failures: list[tuple[int, Refusal | KeyRefusal]] = [(other, "conflict") for other in range(len(batch.ids))]
    owner = refusal.owner if isinstance(refusal, KeyRefusal) and batch.expected is not None else ""
    # An owner that has changed since the statement read it may give up its key in the next attempt.
    current = _current_version(locations.get(owner))
    if current is None or _refusal_reason(batch, list(batch.ids).index(owner), current) is None:
        failures[row] = row, refusal
    return Decision([], failures, [0] * len(failures), (), ())


def _current_version(location: RowLocation | None) -> _CurrentVersion | None:
    """Return the version of the stored row at a location, or None if there is no location."""
    return None if location is None else _CurrentVersion(*row_version_info(location), location)


def _refusal_reason(batch: WriteBatch, row: int, current: _CurrentVersion | None) -> Refusal | None:
    """Return the reason to refuse a row given the current version of its id, or None to accept it."""
    expected = None if batch.expected is None else batch.expected[row]
    if current is None:
        return "missing" if batch.kind == "delete" or expected is not None else None
    if expected == EARLIER_IN_BATCH and isinstance(current.location, int):
        return None
    if expected is not None and expected != (current.seq_no, current.primary_term):
        return "conflict"
    return "duplicate" if batch.kind == "insert" else None
