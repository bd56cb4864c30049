"""Checks that a fresh process can open many shards concurrently."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

PROGRAM = """
import sys, threading
from pathlib import Path
from cratepy.runtime.clock import SystemClock
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.types.data_types import INTEGER
from cratepy.storage.store import ShardStore

sys.setswitchinterval(1e-6)
store = ShardStore(Path(sys.argv[1]), clock=SystemClock())
table = TableDefinition(
    name=RelationName("doc", "t"), uuid="u", oid=1, columns=(ColumnDefinition(oid=1, name="a", type=INTEGER),),
    shards=16
)
start = threading.Barrier(16)

def work(shard):
    start.wait()
    store.open_shard(table, shard, f"a{shard}", primary_term=1, create=True)

threads = [threading.Thread(target=work, args=(shard,)) for shard in range(16)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
assert len(store.shards()) == 16
store.close()
"""


def test_the_first_shards_of_a_process_may_open_on_many_threads(tmp_path: Path) -> None:
    """msgspec inspects types lazily and crashed when several threads did so at once, so that must happen at import."""
    for attempt in range(8):
        done = subprocess.run(
            [sys.executable, "-c", PROGRAM, str(tmp_path / str(attempt))], capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, f"attempt {attempt} ended with {done.returncode}: {done.stderr[-500:]}"
