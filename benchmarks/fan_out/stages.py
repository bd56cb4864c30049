"""Runs a node that can measure its processor time by stage: ``python -m benchmarks.fan_out.stages FOLDER cratepy …``.

The first signal wraps the functions of the stages in timers. The next one removes the timers, and writes the seconds of
each stage to a file that is named after the process. A stage does not include the stages that it calls.
"""

from __future__ import annotations

import contextlib
import json
import os
import pkgutil
import signal
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final
from unittest import mock

SIGNAL: Final = signal.SIGURG
#: The methods of each stage. None of them waits, so the time of their thread is their own.
STAGES: Final = {
    "decoding": ("telemetry.ingest.calls:Call._run_decoder", "telemetry.ingest.calls:Call.decode_nowait"),
    "write program": (
        "execution.writes.block_writer:BlockWriter._fill_and_start_write",
        "execution.writes.few_rows:FewRowsWriter.start",
    ),
    "primaries": (
        "storage.write.writer:ShardWriter.write",
        "storage.write.writer:ShardWriter.write_rows",
    ),
    "replicas": ("storage.replica.follower:ShardFollower.replicate",),
    "syncs": ("storage.translog.committer:Committer._sync_next_shard",),
    "evaluation": ("execution.distributed.inline_phases:InlinePhases.run_phase",),
    "messages": (
        "cluster.transport.transport:Transport.request_nowait",
        "cluster.transport.wire:Wire._write",
        "protocols.node.frames:FrameDecoder.feed",
        "cluster.transport.connections:IncomingConnection._on_request",
        "cluster.transport.connections:OutgoingConnection._on_frame",
    ),
}


class _NestedTime(threading.local):
    """The time of the stages that the thread's current stage has called."""

    seconds = 0.0


class StageTimers:
    """Measures the stages of one process between two signals."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._patches: contextlib.ExitStack | None = None
        self._seconds = defaultdict[str, float](float)
        self._nested = _NestedTime()

    def toggle(self, *_: object) -> None:
        """Start or stop measuring. Either way, the process's file appears when that is done."""
        if self._patches is None:
            self._seconds.clear()
            self._patches = contextlib.ExitStack()
            for stage, methods in STAGES.items():
                for method in methods:
                    timed = self._wrap(stage, pkgutil.resolve_name(f"cratepy.{method}"))
                    self._patches.enter_context(mock.patch(f"cratepy.{method}", timed))
        else:
            self._patches.close()
            self._patches = None
        unfinished = self._folder / f"{os.getpid()}.tmp"
        unfinished.write_text(json.dumps(self._seconds))
        unfinished.rename(unfinished.with_suffix(".json"))

    def _wrap(self, stage: str, method: Callable[..., Any]) -> Callable[..., Any]:
        def timed(*arguments: Any, **options: Any) -> Any:
            of_siblings = self._nested.seconds
            self._nested.seconds = 0.0
            started = time.thread_time()
            try:
                return method(*arguments, **options)
            finally:
                seconds = time.thread_time() - started
                self._seconds[stage] += seconds - self._nested.seconds
                self._nested.seconds = of_siblings + seconds

        return timed


if __name__ == "__main__":
    from cratepy.server.cli import main

    signal.signal(SIGNAL, StageTimers(Path(sys.argv[1])).toggle)
    sys.exit(main(sys.argv[sys.argv.index("cratepy") + 1 :]))
