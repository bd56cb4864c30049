"""Records why a shard copy cannot build a segment from its rows, and decides when it tries again.

Such an error comes from the rows or from a bug, not from the disk. It would repeat on every copy and at every replay,
so it must not fail the copy. See docs/architecture/storage.md#errors-in-building-a-segment.

Merges back off separately, so that one that cannot succeed holds back no flush. A primary in this state cannot flush,
so a replay may hold its whole translog in memory. Its stuck buffer does not count towards the node's limit, because it
would then hold back other shards. A replica whose primary does not hear of the problem fails after another 512 MB.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, Literal

import msgspec

from cratepy import limits
from cratepy.errors import SegmentBuildFailed, ShardFailed
from cratepy.runtime.abandonment import Abandoned, abandoned_if
from cratepy.storage.core.health import DEFERRABLE_ERRORS, ShardHealth
from cratepy.storage.segment.stored_blocks import SegmentDamaged

logger = logging.getLogger(__name__)

#: The wait after an error in building a segment. It doubles with each further error, up to the maximum.
BUILD_RETRY_FIRST_S: Final = 1.0
BUILD_RETRY_S_MAX: Final = 60.0
#: The errors that have their own handling: faults of the disk, corruption, a closing copy and lagging replicas.
_OTHER_ERRORS: Final = (OSError, SegmentDamaged, ShardFailed, *DEFERRABLE_ERRORS)

#: A segment is built either from the write buffer or by a merge.
BuildKind = Literal["buffer", "merge"]


class BuildProblem(msgspec.Struct, frozen=True):
    """The latest error of one kind of build. Nodes send it to each other."""

    kind: BuildKind
    error_class: str
    #: The error's message, which may quote values of the rows.
    detail: str

    def describe(self, *, has_detail: bool) -> str:
        """Describe the problem as the predicate of a sentence about the shard copy."""
        work = "merge its segments" if self.kind == "merge" else "write its buffered rows as a segment"
        return f"cannot {work}: {self.error_class}" + (f": {self.detail}" if has_detail else "")


class BuildAttempts:
    """The failed attempts in a row of one kind of build on one shard copy."""

    __slots__ = ("_backoff_s", "_health", "_kind", "_retry_at", "problem")

    def __init__(self, kind: BuildKind, health: ShardHealth) -> None:
        self._kind = kind
        self._health = health
        #: The error of the last attempt, or None if it has succeeded.
        self.problem: BuildProblem | None = None
        self._backoff_s = self._retry_at = 0.0

    @property
    def is_backing_off(self) -> bool:
        """Return True if the last attempt has failed, and the next one is not due yet."""
        return self.problem is not None and self._health.clock.monotonic() < self._retry_at

    def raise_if_backing_off(self) -> None:
        """Raise the SegmentBuildFailed of the last attempt unless the next one is due."""
        if (problem := self.problem) is not None and self.is_backing_off:
            raise self._make_error(problem)

    @contextmanager
    def record_errors(self) -> Iterator[None]:
        """Record an error of the enclosed build, and raise SegmentBuildFailed for it. Faults of the disk pass through.

        The block must change nothing that readers or a later attempt depend on. Its analyzers stop if the copy is
        being closed or the caller is cancelled, which is not recorded.
        """
        try:
            with abandoned_if(lambda: self._health.is_stopping):
                yield
        except _OTHER_ERRORS:
            raise
        except Abandoned:
            raise SegmentBuildFailed(f"{self._health.name} has stopped building a segment. No rows are lost") from None
        except Exception as error:
            detail = str(error).encode(errors="replace").decode()[: limits.RECORDED_ERROR_CHARS_MAX]
            problem, earlier = BuildProblem(self._kind, type(error).__name__, detail), self.problem
            if earlier is None or earlier.error_class != problem.error_class:
                logger.error("%s %s", self._health.name, problem.describe(has_detail=False), exc_info=error)
            self._backoff_s = min(2 * self._backoff_s or BUILD_RETRY_FIRST_S, BUILD_RETRY_S_MAX)
            self._retry_at = self._health.clock.monotonic() + self._backoff_s
            self.problem = problem
            self._health.last_error = f"{self._health.name} {problem.describe(has_detail=True)}"
            raise self._make_error(problem) from error

    def record_success(self) -> None:
        """Forget the problem, if there is one."""
        if (problem := self.problem) is not None:
            self.problem, self._backoff_s = None, 0.0
            logger.info("%s has recovered from %s in building a segment", self._health.name, problem.error_class)

    def _make_error(self, problem: BuildProblem) -> SegmentBuildFailed:
        return SegmentBuildFailed(
            f"{self._health.name} {problem.describe(has_detail=False)}. No rows are lost, and the node keeps trying; "
            "see sys.checks"
        )
