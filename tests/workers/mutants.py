"""Defines deliberate bugs in which version of a row a statement sees. The workers and the programs must find each.

As a node's ``patcher``, this module takes the name of a mutant as its argument.
"""

from __future__ import annotations

import sys
from typing import Any, Final
from unittest import mock

from cratepy.execution.writes import updater
from cratepy.execution.writes.recheck import recheck_rows
from cratepy.server.cli import main
from cratepy.sql.plan import planner
from cratepy.statements.session import admission


def _writes_undecided_rows(*arguments: Any) -> tuple[list[int], list[int]]:
    matching, undecided = recheck_rows(*arguments)
    return sorted([*matching, *undecided]), []


#: An (object, attribute, replacement) patch for each name.
STATEMENT_MUTANTS: Final[dict[str, tuple[Any, str, Any]]] = {
    "a subquery or join is not evaluated again for a changed row": (updater, "recheck_rows", _writes_undecided_rows),
    "a read by key within a larger plan is a scan": (planner, "split_key_reads", lambda *_: None),
    "a write does not refresh what it scans": (admission, "_list_refreshing_tables", lambda *_: []),
}


if __name__ == "__main__":
    with mock.patch.object(*STATEMENT_MUTANTS[sys.argv[1]]):
        sys.argv = sys.argv[sys.argv.index("cratepy") :]
        sys.exit(main())
