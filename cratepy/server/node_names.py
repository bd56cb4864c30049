"""Generates names for nodes without a configured one: an Alpine mountain, as in CrateDB, plus three digits to avoid
collisions.
"""

from __future__ import annotations

from typing import Final

from cratepy.runtime.clock import Clock

MOUNTAINS: Final = (
    "Grossglockner", "Wildspitze", "Weisskugel", "Grossvenediger", "Hochfeiler", "Zuckerhuetl", "Ankogel", "Hochkoenig",
    "Dachstein", "Parseierspitze", "Piz Bernina", "Dom", "Weisshorn", "Matterhorn", "Grandes Jorasses",
    "Finsteraarhorn", "Jungfrau", "Eiger", "Moench", "Aletschhorn", "Piz Buin", "Silvretta", "Watzmann", "Zugspitze",
    "Hochalmspitze", "Olperer", "Ortler", "Koenigspitze", "Marmolata", "Adamello", "Presanella", "Langkofel", "Triglav",
    "Mangart",
)  # fmt: skip


def random_node_name(clock: Clock) -> str:
    """Return a random node name such as ``Eiger-042``."""
    mountain = MOUNTAINS[int(clock.random() * len(MOUNTAINS))]
    return f"{mountain}-{int(clock.random() * 1000):03d}"
