"""Lists the intended differences from PostgreSQL: what cratepy refuses, and what the generator omits.

Only the grammar "differing" generates the expressions whose meaning depends on the setting ``compatibility``.
"""

from __future__ import annotations

import re
from typing import Final

#: Substrings of cratepy's errors that are expected although PostgreSQL answers, each with the reason.
REFUSALS: Final = {
    "HAVING clause can only be used in GROUP BY": "CrateDB's rule; PostgreSQL takes HAVING alone as one group",
    "The condition of an outer join with LATERAL cannot have a subquery": "not supported",
    "A subquery in the condition of an outer join can refer to only one side of the join": "not supported",
}
_REFUSED: Final = re.compile("|".join(map(re.escape, REFUSALS)))


def is_intended_refusal(message: str) -> bool:
    return _REFUSED.search(message) is not None
