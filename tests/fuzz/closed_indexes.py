"""Makes the fuzzer close the indexes of a scan one at a time, so that each of the others has to do without it."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final

from tests.corpus.configurations import INDEX_PATHS

#: The share of the sessions without closed paths in which one index is closed instead.
_SHARE: Final = 1 / 3
#: The value of ``python -m tests.fuzz --close``: a path, or ``indexes`` for any one index. It is set before any seed.
requested: str | None = None


def choose_closed(drawn: Sequence[str], *, seed: object) -> Sequence[str]:
    """Return the paths to close in a session for which a grammar has drawn some, or none.

    This has a generator of its own, so that it does not change the statements of a seed.
    """
    chance = random.Random(f"closed index {seed}")
    if requested not in (None, "indexes"):
        return (str(requested),)
    if requested or (not drawn and chance.random() < _SHARE):
        return (chance.choice(INDEX_PATHS),)
    return drawn
