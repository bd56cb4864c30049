"""Starts a node whose access paths deliberately drop their last row.

Usage: ``python -m tests.corpus.broken REPORT python -m cratepy …``. The Python executor, which is one of those paths,
is compared with the engine, as in :mod:`tests.corpus.executors`.
"""

from __future__ import annotations

import inspect
import sys
from itertools import chain
from operator import attrgetter
from pathlib import Path
from typing import Any, Final

from cratepy.execution.rows import executor
from cratepy.execution.scan import key_reads
from cratepy.execution.scan.searches import top_k
from cratepy.model.settings.access_paths import AccessPath
from cratepy.server.cli import main
from tests.corpus.executors import BothExecutors

#: The functions that produce the rows of each path, as (module or class, name).
PLACES: Final = {
    AccessPath.KEY_READS: ((key_reads.KeyReads, "read_nowait"), (key_reads.KeyReads, "read")),
    AccessPath.FEW_ROWS: ((executor, "_rows_of"),),
    AccessPath.LEADING_ROWS: ((top_k.TopKSearch, "merge_rows"), (top_k, "_merge_hits")),
}


def _break(holder: object, name: str) -> None:
    right = attrgetter(name)(holder)

    def wrong(*arguments: Any) -> Any:
        rows = right(*arguments)
        return rows and rows[:-1]

    async def wrong_later(*arguments: Any) -> Any:
        return (await right(*arguments))[:-1]

    setattr(holder, name, wrong_later if inspect.iscoroutinefunction(right) else wrong)


if __name__ == "__main__":
    BothExecutors(Path(sys.argv[1])).begin()
    for place in chain.from_iterable(PLACES.values()):
        _break(*place)
    # Drop the arguments before "cratepy", which are the usual command that starts a node.
    sys.argv = sys.argv[sys.argv.index("cratepy") :]
    sys.exit(main())
