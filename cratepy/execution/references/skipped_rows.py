"""Checks foreign keys for the statements that report an error for each row, or for each item of a batch.

Both write first, and return to a savepoint if the check fails. A key is therefore checked in only one way.

Suppose that a COPY writes three orders, and the second has no customer, which makes it an *orphan*. The check finds
that, all three are undone, and the first and the third are written again. :mod:`.service` supplies the savepoints.

``write_valid_rows`` serves such loads. ``write_valid_items`` serves a bulk request, in which each *item* is one set of
parameters for a statement. An error is a *fault of data* if the row's values cause it, and not a lock, a limit or a
failure. A ``WriteReport`` has ``errors`` and ``refused`` rows, such as duplicates, by the rows' indexes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any

import numpy as np
import trio

from cratepy.errors import CrateError, ForeignKeyViolation
from cratepy.execution.references.checker import KeyChecker
from cratepy.execution.results import BulkItem, run_length_encode
from cratepy.execution.writes.routing.router import WriteReport
from cratepy.execution.writes.routing.shard_batches import RowWrites, expand_series, take_rows

#: Opens a savepoint, to which it returns if its block raises. The block has to call the checker.
OpenSavepoint = Callable[[], AbstractAsyncContextManager[KeyChecker]]
WriteItems = Callable[[Sequence[Sequence[Any]]], Awaitable[list[BulkItem]]]


class _HasOrphans(Exception):
    """Some rows of a write have no parents, so it is undone and repeated without them."""


async def write_valid_rows(
    writes: RowWrites, write: Callable[[RowWrites], Awaitable[WriteReport]], open_savepoint: OpenSavepoint
) -> WriteReport:
    """Write the rows that have their parents, and report the others as failed. Raises CrateError."""
    # Rows of time series come in a packed form, from which single rows cannot be taken.
    writes, count = expand_series(writes), len(writes.ids)
    kept = list(range(count))
    report = WriteReport()
    errors: dict[int, CrateError] = {}
    # Each round leaves out at least one row. A third is needed only if rows refer to those that were left out.
    while kept:
        orphans: dict[str, CrateError] = {}
        part = writes if len(kept) == count else take_rows(writes, np.array(kept, np.int64))
        try:
            async with open_savepoint() as checker:
                report = await write(part)
                _raise_unless_faults_of_data(report.errors.values())
                # The checker then fills this with an error for each id, instead of raising the first.
                checker.orphans = orphans
                await checker.finish_statement()
                if orphans:
                    raise _HasOrphans
        except _HasOrphans:
            # `at` counts within this round's rows, and `kept[at]` within all. A refused row may share the id of an
            # orphan, but was never written.
            written = enumerate(part.ids)
            failed = {kept[at]: orphans[key] for at, key in written if key in orphans and at not in report.refused}
            if not failed:
                # The orphan is none of these rows, so a cascade has written it, and leaving out rows cannot help.
                raise next(iter(orphans.values())) from None
            errors |= failed
            kept, report = [row for row in kept if row not in failed], WriteReport()
        else:
            break
    return _spread(report, kept, errors) if errors else report


def _spread(report: WriteReport, kept: Sequence[int], errors: dict[int, CrateError]) -> WriteReport:
    """Return the report of all rows, given that of the kept ones and the errors of the others."""
    versions: list[tuple[int, int, int] | None] = [None] * (len(kept) + len(errors))
    for row, version in zip(kept, report.versions, strict=False):
        versions[row] = version
    report.refused = {kept[at]: reason for at, reason in report.refused.items()}
    report.errors = {kept[at]: error for at, error in report.errors.items()} | errors
    report.versions = versions
    return report


async def write_valid_items(
    rows: Sequence[Sequence[Any]],
    write: WriteItems,
    open_savepoint: OpenSavepoint,
    *,
    in_turn: bool,
    stops_at_error: bool,
) -> list[BulkItem]:
    """Write a batch so that an item which violates a key fails alone, and return the items' outcomes.

    Inserts are written together, and halved until the culprits are found. With ``in_turn``, each item is checked before
    the next begins, because it may have to see the cascades of the earlier ones.
    """
    items: list[BulkItem] = []
    # This is a stack of the ranges of items that are still to be written, with the earliest on top.
    pending = [range(at, at + 1) for at in reversed(range(len(rows)))] if in_turn else [range(len(rows))]
    while pending:
        part = pending.pop()
        try:
            async with open_savepoint() as checker:
                done = await write(rows if len(part) == len(rows) else rows[part.start : part.stop])
                # `run_length_encode` yields equal outcomes in a row only once.
                errors = [item.error for item, _ in run_length_encode(done) if item.error is not None]
                _raise_unless_faults_of_data(errors)
                if errors and len(part) == 1:
                    raise errors[0]  # The item may have written some of its rows.
                await checker.finish_statement()
        except CrateError as error:
            if len(part) > 1 and isinstance(error, ForeignKeyViolation):
                middle = len(part) // 2
                pending += [part[middle:], part[:middle]]
                continue
            # Only a single item can be blamed for an error, and only if its values caused it.
            if len(part) > 1 or not error.is_fault_of_data:
                raise
            done, errors = [BulkItem(0, error.without_frames())], [error]
        items += done
        if errors and stops_at_error:
            break
        if pending:
            await trio.lowlevel.checkpoint()
    return items


def _raise_unless_faults_of_data(errors: Iterable[CrateError]) -> None:
    """Raise an error after which a transaction cannot go on, such as a deadlock or a lost node."""
    for error in errors:
        if not error.is_fault_of_data:
            raise error
