"""Starts nodes whose threads switch as often as possible, and watches their processes and logs."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from harness.processes import Cluster, Node

ROOT: Final = Path(__file__).parents[2]
#: What Python, faulthandler and a library in Rust write when something fails unexpectedly.
_FAILURE: Final = re.compile(rb"Traceback \(most recent|Fatal Python error|Exception ignored|panicked at")
_CRASHED_THREAD: Final = re.compile(rb"Current thread 0x")
_EXCERPT_BYTES: Final = 6000
_COMMAND: Final = """
import gc, sys, time
from tests.named_limits import limits
from cratepy.server.cli import main
assert limits.THREAD_SWITCH_S and limits.GC_YOUNG_OBJECTS
limits.THREAD_SWITCH_S, limits.GC_YOUNG_OBJECTS = 1e-6, 500
gc.callbacks.append(lambda phase, _, sleep=time.sleep: phase == "start" and sleep(1e-5))
sys.exit(main(sys.argv[1:]))
"""


@dataclass
class WatchedNode(Node):
    """A node whose process and log are checked for failures."""

    #: The number of bytes of the log that `find_failure` has read.
    log_offset: int = 0

    def find_failure(self) -> str | None:
        """Describe the node's death, or an unexpected error that it has logged since the last call."""
        status = None if self.process is None else self.process.poll()
        with self.log.open("rb") as log:
            log.seek(self.log_offset)
            text = log.read()
        self.log_offset += text.rfind(b"\n") + 1
        found = _CRASHED_THREAD.search(text) or _FAILURE.search(text)
        excerpt = text[max(0, found.start() - 300) :][:_EXCERPT_BYTES] if found else text[-_EXCERPT_BYTES:]
        if status is not None:
            return f"{self.name} died with status {status}:\n{excerpt.decode(errors='replace')}"
        return found and f"{self.name} logged:\n{excerpt.decode(errors='replace')}"


@dataclass
class SwitchingNode(WatchedNode):
    """A node in which a thread that waits for the interpreter's lock asks for it after a microsecond.

    A thread also gives the lock up at every garbage collection, which can begin in the middle of native code.
    """

    def spawn(self, arguments: Sequence[str], log: IO[bytes]) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-c", _COMMAND, *arguments]
        return subprocess.Popen(
            command, cwd=ROOT, stdout=log, stderr=log, stdin=subprocess.DEVNULL, process_group=self.process_group
        )


@dataclass
class SwitchingCluster(Cluster):
    """A cluster of such nodes."""

    node_class = SwitchingNode

    is_guarded: bool = True
