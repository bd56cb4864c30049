"""Lists the parts of the search benchmark, and runs them."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from benchmarks.common import Claim
from benchmarks.search import indexing, logs, places, texts, vectors
from benchmarks.search.options import Options
from benchmarks.search.versions import Versions, start_versions

#: Each part creates its own tables.
PARTS: Final[Mapping[str, Callable[[Versions], Iterator[Claim]]]] = {
    "texts": texts.run,
    "shards": texts.run_on_four_shards,
    "indexing": indexing.run,
    "logs": logs.run,
    "vectors": vectors.run,
    "places": places.run,
}


def run() -> list[Claim]:
    return list(measure(Options()))


def measure(options: Options) -> Iterator[Claim]:
    """Yield each claim as soon as it is measured."""
    with start_versions(options) as versions:
        for part in options.parts or PARTS:
            began = time.monotonic()
            yield from PARTS[part](versions)
            print(f"  The part {part} took {time.monotonic() - began:.0f} s.", flush=True)
