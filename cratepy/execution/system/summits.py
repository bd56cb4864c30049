"""Provides sys.summits, the sample table in CrateDB's examples, with the ten highest of its 1,605 mountains.

The data is from CrateDB's table (Apache License 2.0), which lists the summits of the Alps with a prominence of 300 m or
more.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.view import Provider, Row, SystemView

_COLUMNS: Final = (
    "mountain", "height", "prominence", "coordinates", "region", "classification", "range", "country", "first_ascent",
)  # fmt: skip
_SUMMITS: Final = (
    ("Mont Blanc", 4808, 4695, [6.86444, 45.8325], "Mont Blanc massif", "I/B-07.V-B", "U-Savoy/Aosta", "FR/IT", 1786),
    ("Monte Rosa", 4634, 2165, [7.86694, 45.93694], "Monte Rosa Alps", "I/B-09.III-A", "Valais", "CH", 1855),
    ("Dom", 4545, 1046, [7.85889, 46.09389], "Mischabel", "I/B-09.V-A", "Valais", "CH", 1858),
    ("Liskamm", 4527, 376, [7.83556, 45.92222], "Monte Rosa Alps", "I/B-09.III-A", "Valais/Aosta", "CH/IT", 1861),
    ("Weisshorn", 4506, 1235, [7.71583, 46.10139], "Weisshorn-Matterhorn", "I/B-09.II-D", "Valais", "CH", 1861),
    (
        "Matterhorn",
        4478,
        1042,
        [7.65861, 45.97639],
        "Weisshorn-Matterhorn",
        "I/B-09.II-A",
        "Valais/Aosta",
        "CH/IT",
        1865,
    ),
    ("Dent Blanche", 4357, 915, [7.61194, 46.03417], "Weisshorn-Matterhorn", "I/B-09.II-C", "Valais", "CH", 1862),
    ("Grand Combin", 4314, 1517, [7.29917, 45.9375], "Grand Combin Alps", "I/B-09.I-B", "Valais", "CH", 1859),
    ("Finsteraarhorn", 4274, 2280, [8.12611, 46.53722], "Bernese Alps", "I/B-12.II-A", "Bern/Valais", "CH", 1829),
    ("Zinalrothorn", 4221, 490, [7.69028, 46.065], "Weisshorn-Matterhorn", "I/B-09.II-D", "Valais", "CH", 1864),
)


def _summits(_view: SystemView) -> Iterator[Row]:
    """Return the rows of ``sys.summits``, a fixed sample table of mountains."""
    return (dict(zip(_COLUMNS, summit, strict=True)) for summit in _SUMMITS)


PROVIDERS: Final[Mapping[str, Provider]] = {"summits": _summits}
