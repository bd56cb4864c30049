"""Applies a user's ``max_rows_per_second`` and ``max_active_series`` to the requests that this node receives.

A request beyond the rate is deferred, because waiting helps. The rows of series beyond the limit are refused, because a
sender that repeated them would no longer send the series that are within it.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import numpy as np
import pyarrow as pa
import trio
import xxhash

from cratepy.errors import TooManyRequests, TooManySeries
from cratepy.model.catalog.roles import UserLimits
from cratepy.model.cluster.state import ClusterState
from cratepy.model.settings.session_settings import MAX_ACTIVE_SERIES, MAX_ROWS_PER_SECOND
from cratepy.protocols.decoding.batches import Batch, Outcome, TableBatch, TupleBatch
from cratepy.protocols.decoding.decoded_rows import SERIES_ID, DecodedSeries
from cratepy.types.fixed_width import view_numbers

#: The seconds' worth of ``max_rows_per_second`` that a user may send at once.
ROW_RATE_BURST_S: Final = 10.0
#: How long after its last row a series counts for ``max_active_series``.
SERIES_ACTIVE_S: Final = 1_200.0


class ActiveSeries:
    """The series that a user has sent within ``SERIES_ACTIVE_S``. Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        #: The sorted keys of the series, and when each was last sent.
        self._keys: np.ndarray = np.empty(0, np.int64)
        self._seen_s: np.ndarray = np.empty(0, np.float64)

    def admit(self, keys: np.ndarray, *, count_max: int, now_s: float) -> np.ndarray:
        """Return a mask of the keys that are active or fit within ``count_max``. Earlier keys have priority."""
        distinct, firsts, codes = np.unique(keys, return_index=True, return_inverse=True)
        with self._lock:
            places: np.ndarray = np.asarray(self._keys.searchsorted(distinct))
            is_admitted: np.ndarray = places < len(self._keys)
            is_admitted[is_admitted] = self._keys[places[is_admitted]] == distinct[is_admitted]
            is_admitted[is_admitted] = self._seen_s[places[is_admitted]] > now_s - SERIES_ACTIVE_S
            self._seen_s[places[is_admitted]] = now_s
            if len(new := np.flatnonzero(~is_admitted)):
                if not (is_active := self._seen_s > now_s - SERIES_ACTIVE_S).all():
                    self._keys, self._seen_s = self._keys[is_active], self._seen_s[is_active]
                if (room := count_max - len(self._keys)) > 0:
                    new = np.sort(new[firsts[new].argsort()[:room]])
                    places = np.asarray(self._keys.searchsorted(distinct[new]))
                    self._keys = np.insert(self._keys, places, distinct[new])
                    self._seen_s = np.insert(self._seen_s, places, now_s)
                    is_admitted[new] = True
        return is_admitted.take(codes)


class Quota:
    """What one user has used of their limits."""

    def __init__(self, allowed: UserLimits) -> None:
        self.allowed = allowed
        self._series = ActiveSeries()
        #: The rows that the rate has not paid for yet, and when that was computed.
        self._owed_rows, self._owed_at = 0.0, trio.current_time()

    def check_rate(self) -> None:
        """Raise TooManyRequests if the user's earlier rows have used up the rate.

        A request is charged after this check, so one of any size can pass. At 100 rows a second, a first request of
        3,000 rows is accepted, and the next must wait 20 seconds, until the debt is below the burst of 1,000.
        """
        rate, now = self.allowed.rows_per_s_max, trio.current_time()
        self._owed_rows = 0.0 if rate is None else max(self._owed_rows - rate * (now - self._owed_at), 0.0)
        self._owed_at = now
        if rate is not None and self._owed_rows >= rate * ROW_RATE_BURST_S:
            raise TooManyRequests(f"The user sends more than {rate} rows a second ({MAX_ROWS_PER_SECOND}). Slow down.")

    async def charge(self, batches: Sequence[Batch], outcome: Outcome) -> Sequence[Batch]:
        """Count the rows, and return the batches without those that are refused. Raises like :meth:`check_rate`."""
        self.check_rate()
        self._owed_rows += sum(len(batch.rows) for batch in batches)
        if (count_max := self.allowed.active_series_max) is None:
            return batches
        return await trio.to_thread.run_sync(self._refuse_series, batches, outcome, count_max, trio.current_time())

    def _refuse_series(self, batches: Sequence[Batch], outcome: Outcome, count_max: int, now_s: float) -> list[Batch]:
        error = TooManySeries(f"The series is new, and the user already has {count_max} ({MAX_ACTIVE_SERIES})")
        kept: list[Batch] = []
        for batch in batches:
            if (ids := _read_series_ids(batch)) is not None:
                # The same series counts separately in each table.
                keys = ids ^ (xxhash.xxh3_64_intdigest(ascii(batch.table).encode()) >> 1)
                if not (is_admitted := self._series.admit(keys, count_max=count_max, now_s=now_s)).all():
                    batch = batch.to_batch(range(len(ids))) if isinstance(batch, TupleBatch) else batch
                    positions = np.arange(1, len(ids) + 1) if batch.positions is None else batch.positions
                    outcome.refuse(positions[~is_admitted], error, table=batch.table)
                    if not is_admitted.any():
                        continue
                    rows = batch.rows.take(np.flatnonzero(is_admitted))
                    batch = replace(batch, rows=rows, positions=positions[is_admitted])
            kept.append(batch)
        return kept


def _read_series_ids(batch: Batch) -> np.ndarray | None:
    """Return the id that the decoder has given the series of each row, or None if the rows are not of series."""
    if isinstance(batch, TableBatch):
        if isinstance(batch.rows, DecodedSeries):
            return batch.rows.series_ids
        has_ids = SERIES_ID in batch.derived and SERIES_ID in batch.rows.schema.names
        return view_numbers(batch.rows[SERIES_ID].cast(pa.int64())) if has_ids else None
    if SERIES_ID not in (columns := list(batch.list_columns())):
        return None
    place = columns.index(SERIES_ID)
    return np.array([row[place] for row in batch.rows], np.int64)


class Quotas:
    """The quotas of the users who have a limit."""

    def __init__(self) -> None:
        self._by_role: dict[tuple[str, int], Quota] = {}

    def find(self, state: ClusterState, user: str) -> Quota | None:
        """Return the user's quota with their current limits, or None if they have none."""
        if (role := state.roles.get(user)) is None:
            return None
        key = role.name, role.id
        if not role.limits.has_quota:
            self._by_role.pop(key, None)
            return None
        if key not in self._by_role:
            for dropped in self._by_role.keys() - {(other.name, other.id) for other in state.roles.values()}:
                del self._by_role[dropped]
            self._by_role[key] = Quota(role.limits)
        self._by_role[key].allowed = role.limits
        return self._by_role[key]
