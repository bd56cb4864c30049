"""Counts the access paths that the random queries took, from the notes in ``sys.jobs_log``."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterable
from typing import Final

from cratepy.model.settings.access_paths import AccessPath
from tests.fuzz.databases import Database

READ_PATHS: Final = tuple(path for path in AccessPath if "reads" in path.serves)
#: Selects the queries that have succeeded, but not the statements that set up their tables, nor this one.
_QUERIES: Final = (
    "SELECT id, access_paths FROM sys.jobs_log WHERE ended >= {since_ms} AND error IS NULL "
    "AND classification['type'] = 'SELECT' AND stmt NOT LIKE '%sys.%'"
)
#: Successive reads of a log overlap by this much, so that a statement that is logged late is not missed.
_OVERLAP_MS: Final = 1_000


class PathCounts:
    def __init__(self) -> None:
        self._taken: Counter[str] = Counter()
        self._counted_ids: set[str] = set()
        self._since_ms = time.time_ns() // 1_000_000

    def read_logs(self, clusters: Iterable[Database]) -> Counter[str]:
        """Count the queries that have ended since the last call, and return the totals."""
        query = _QUERIES.format(since_ms=self._since_ms)
        self._since_ms = max(self._since_ms, time.time_ns() // 1_000_000 - _OVERLAP_MS)
        for cluster in clusters:
            cluster.forget_answers()
            for job_id, paths in cluster.read(query):
                if job_id not in self._counted_ids:
                    self._counted_ids.add(job_id)
                    self._taken.update(paths or ())
        return self._taken
