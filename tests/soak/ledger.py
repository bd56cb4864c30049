"""Records the rows that a real program has sent, and judges whether a table has each acknowledged one exactly once."""

import math
import time
from typing import NamedTuple

_EXAMPLES_MAX = 5
#: No row waits in its program for longer than this, so its own time is at most so much before its request.
_QUEUED_S_MAX = 600


class Entry(NamedTuple):
    """The rows with one key, and the times of the last attempt to write them."""

    rows: int
    sent_at: float
    #: Infinite if the program has had no acknowledgement.
    acknowledged_at: float


class Loss(NamedTuple):
    """The period whose writes a restore may lack."""

    snapshot_began_at: float
    cluster_lost_at: float

    def may_include(self, entry):
        return entry.acknowledged_at > self.snapshot_began_at and entry.sent_at < self.cluster_lost_at


class Ledger:
    """The rows of one table. ``key`` is the SQL expression that identifies them, among those that meet ``where``."""

    def __init__(self, table, *, key, where="true"):
        self.table = table
        self._query = f"SELECT {key}, count(*) FROM {table} WHERE {where} AND time >= ? GROUP BY 1"
        self._entries = {}
        #: When the newest of the acknowledged rows was sent.
        self.progress = 0

    def record(self, key, *, sent_at, is_acknowledged, rows=1):
        self._entries[key] = Entry(rows, sent_at, time.time() if is_acknowledged else math.inf)
        if is_acknowledged:
            self.progress = max(self.progress, sent_at)

    def check(self, node, *, since=0, loss=None):
        """Describe how the table differs from the rows that were sent from this time on."""
        entries = {key: entry for key, entry in self._entries.copy().items() if entry.sent_at >= since}
        node.sql(f"REFRESH TABLE {self.table}")
        stored = dict(node.sql(self._query, [round(since - _QUEUED_S_MAX) * 1000])["rows"])
        missing = []
        repeated = []
        for key, entry in entries.items():
            found = stored.get(key, 0)
            if found > entry.rows:
                repeated.append(f"{key} ({found} for {entry.rows})")
            elif found < entry.rows and _is_owed(entry, loss):
                missing.append(f"{key} ({found} of {entry.rows})")
        if missing:
            yield f"{self.table} lacks acknowledged rows of {len(missing)} keys: {missing[:_EXAMPLES_MAX]}"
        if repeated:
            yield f"{self.table} repeats rows of {len(repeated)} keys: {repeated[:_EXAMPLES_MAX]}"

    def describe(self, loss):
        entries = self._entries.copy().values()
        owed = sum(entry.rows for entry in entries if _is_owed(entry, loss))
        unacknowledged = sum(entry.rows for entry in entries if entry.acknowledged_at == math.inf)
        excused = sum(entry.rows for entry in entries) - owed - unacknowledged
        return (
            f"{self.table}: {owed:,} acknowledged rows compared, {excused:,} more between the snapshot and the loss, "
            f"{unacknowledged:,} never acknowledged"
        )


def _is_owed(entry, loss):
    return entry.acknowledged_at < math.inf and not (loss and loss.may_include(entry))
