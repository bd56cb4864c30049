"""Decides which partitions are above a limit on the size of their table.

A period is in excess if it and all newer ones together are above the limit, whatever becomes of the older ones.
Two things follow from that. A size that is too small, or missing, can only spare a partition. And an old
partition that has to stay, for example because it is closed, never costs a newer one its place.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Period:
    """The uuids of the partitions that cover the same time. They are kept or taken together."""

    partitions: tuple[str, ...]
    has_begun: bool
    has_ended: bool


def find_excess(
    periods: Sequence[Period], *, sizes: Mapping[str, int], with_rows: Collection[str], bytes_max: int
) -> list[str]:
    """Return the partitions that have to go for the others to fit into ``bytes_max``, oldest first.

    ``periods`` begins with the oldest. ``sizes`` has the bytes of all partitions, also of those that belong to no
    period because their time is NULL. ``with_rows`` has the partitions that are known not to be empty.
    """
    candidates = periods[: _count_candidates(periods, with_rows)]
    total_bytes = sum(sizes.values())
    excess: list[str] = []
    for period in candidates:
        if total_bytes <= bytes_max:
            break
        excess += period.partitions
        total_bytes -= sum(sizes[uuid] for uuid in period.partitions)
    return excess


def _count_candidates(periods: Sequence[Period], with_rows: Collection[str]) -> int:
    """Return how many of the oldest periods may be taken: those that have ended, and come before the newest rows.

    A period in the future is not the newest, or one row from a wrong clock would expose the real newest rows.
    """
    written = [
        index
        for index, period in enumerate(periods)
        if period.has_begun and any(uuid in with_rows for uuid in period.partitions)
    ]
    first_open = next((index for index, period in enumerate(periods) if not period.has_ended), len(periods))
    return min(max(written, default=0), first_open)
