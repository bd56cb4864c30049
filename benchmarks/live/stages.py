"""Divides the processor time of a dashboard into stages, from outside and in the same way for every server.

Each variant of the panels does one more stage than the variant before it, and a stage costs the difference.
"""

from __future__ import annotations

import itertools
import statistics
from collections.abc import Callable, Sequence
from typing import Final

from benchmarks.live import queries
from benchmarks.live.senders import Request

#: For each stage: what becomes of a panel, and the scrapes that it shows. No value is below -Inf, so none is printed.
#: The last variant compares too, so that this cost cancels out. Printing alone is too small to tell from the noise.
_VARIANTS: Final = {
    "connection and statement": ("vector(0) < -Inf", 0),
    "finding series, and one step": ("(PANEL) < -Inf", 0),
    "reading, evaluating and printing": ("(PANEL) > -Inf", queries.SHOWN_SCRAPES),
}
_ROUNDS_MIN: Final = 3
_ROUNDS_MAX: Final = 12


def measure_stages(measure_ms: Callable[[Sequence[Request]], float], *, hosts: int, end_s: int) -> dict[str, float]:
    """Return the milliseconds of each stage. ``measure_ms`` sends some requests, and returns what they have cost."""
    next_hosts = itertools.cycle(range(hosts))
    costs_ms: dict[str, list[float]] = {stage: [] for stage in _VARIANTS}
    # The variants take turns, and each dashboard has another host. The median leaves out the round that compiles them.
    for _ in range(min(max(hosts, _ROUNDS_MIN), _ROUNDS_MAX)):
        for stage, (form, scrapes) in _VARIANTS.items():
            panels = [form.replace("PANEL", panel) for panel in queries.PANELS]
            requests = queries.encode_dashboard(next(next_hosts), end_s=end_s, panels=panels, scrapes=scrapes)
            costs_ms[stage].append(measure_ms(requests))
    totals = itertools.pairwise([0.0, *map(statistics.median, costs_ms.values())])
    return {stage: total - earlier for stage, (earlier, total) in zip(_VARIANTS, totals, strict=True)}
