"""Defines a compiled condition on the rows of ``sys.jobs_log``, which the compiler makes and execution evaluates."""

from __future__ import annotations

from cratepy.model.plan.expressions import Expression
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class JobFilter:
    """The value of ``stats.jobs_log_filter`` or ``stats.jobs_log_persistent_filter``."""

    expression: Expression
    #: The id and the name of each column that the expression reads.
    columns: tuple[tuple[int, str], ...]
    #: True if equal rows can give different answers, as with ``random()``.
    is_volatile: bool
