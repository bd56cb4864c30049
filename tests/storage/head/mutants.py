"""Defines deliberate bugs, each of which removes one rule of the head, to show that the twins detect them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Final
from unittest import mock

import numpy as np

from cratepy.storage.buffer.segment_order import SegmentOrder
from cratepy.storage.buffer.write_buffer import WriteBuffer
from cratepy.storage.head import series_head, sorted_rows
from cratepy.storage.head.series_head import EARLIEST_TIME, SeriesHead
from cratepy.storage.head.series_numbers import SeriesNumbers
from cratepy.storage.head.time_bounds import TimeBounds
from cratepy.storage.maintenance.maintainer import ShardMaintainer
from cratepy.storage.translog import shard_log
from cratepy.storage.translog.shard_log import ShardLog
from cratepy.storage.write import series_writes

Patch = Callable[[], AbstractContextManager[Any]]


def _replace(owner: Any, name: str, replacement: Callable[..., Any]) -> Patch:
    return lambda: mock.patch.object(owner, name, replacement)


def _wrap(owner: Any, name: str, wrapper: Callable[..., Any]) -> Patch:
    """Return a patch that calls ``wrapper`` with the original function and its arguments."""
    original = getattr(owner, name)
    return _replace(owner, name, lambda *arguments, **options: wrapper(original, *arguments, **options))


def _keep_series_across_files(roll: Any, log: ShardLog, file_id: bytes) -> int:
    encoder = log._series
    operations: int = roll(log, file_id)
    log._series = encoder
    return operations


def _ignore_fingerprints(assign: Any, numbers: SeriesNumbers, ids: np.ndarray, fingerprints: np.ndarray) -> Any:
    first_numbers = numbers.find_first_numbers(ids)
    return assign(numbers, ids, np.where(first_numbers < 0, fingerprints, numbers._fingerprints[first_numbers]))


MUTANTS: Final[dict[str, Patch]] = {
    "the last time of a series is not compared": _replace(
        SeriesHead, "may_have", lambda _head, prepared: np.zeros(len(prepared.times), bool)
    ),
    "a batch is not searched for repeated keys": _replace(series_writes, "_list_repeated", lambda numbers: numbers[:0]),
    "ordinary rows do not raise the bounds": _replace(series_writes, "_find_latest_time", lambda *_: EARLIEST_TIME),
    "the bounds forget the last head": _replace(
        TimeBounds, "with_head", lambda old, _: TimeBounds(old.key, old._common)
    ),
    "a changed fingerprint is ignored": _wrap(SeriesNumbers, "assign", _ignore_fingerprints),
    "a column with a default may be absent": _replace(series_head, "_list_filled_columns", lambda _schema: set()),
    "a late sample stays where it arrived": _replace(sorted_rows, "find_order", lambda _keys: None),
    "dead rows of the head are written": _replace(WriteBuffer, "list_dead_head_rows", lambda _: np.empty(0, np.int64)),
    "deletes do not follow the sorted rows": _wrap(
        SegmentOrder, "locate", lambda locate, order, rows: locate(SegmentOrder(np.sort(order.rows)), rows)
    ),
    "a refresh beside a build deletes rows": _wrap(
        ShardMaintainer,
        "_publish_buffers",
        lambda publish, maintainer, may_delete=True, **options: publish(maintainer, **options),
    ),
    "a replica gets the record of the file": _replace(shard_log, "encode_for_replica", lambda encoded, _: encoded.body),
    "a new file does not define its series": _wrap(ShardLog, "roll", _keep_series_across_files),
}
