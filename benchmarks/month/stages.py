"""Shows in which stages the nodes spend the time of a query over a long range, by sampling them with py-spy."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

_INSTALLED: Final = Path(__file__).parents[2] / ".drivers/py-spy/bin/py-spy"
_DURATION_S: Final = 3
#: A stack belongs to the first stage that names one of its functions.
_STAGES: Final = {
    "decompressing": ("decompress",),
    "selecting": ("select_series",),
    "labels": ("find_series",),
    "summaries": ("_read_summaries",),
    "unpacking": ("read_floats", "_read_streamed"),
    "thinning": ("thin",),
    "arranging": ("read_chunks",),
    "evaluating": ("run_on_samples", "run_second_stage"),
}


def describe_stages(pids: Sequence[int], ask: Callable[[], object]) -> str:
    """Repeat a query for some seconds, and return a line with the share of each stage."""
    program = shutil.which(_INSTALLED) or shutil.which("py-spy")
    if program is None:
        return "`make .drivers/py-spy` installs the profiler that shows the stages"
    shares = Counter[str]()
    with tempfile.TemporaryDirectory() as directory:
        command = [program, *f"record --format raw --nolineno --nonblocking --duration {_DURATION_S}".split()]
        profilers = [
            subprocess.Popen([*command, "--pid", str(pid), "-o", f"{directory}/{pid}"], stdout=subprocess.DEVNULL)
            for pid in pids
        ]
        while any(profiler.poll() is None for profiler in profilers):
            ask()
        for path in Path(directory).iterdir():
            for line in path.read_text(errors="replace").splitlines():
                stack, _, count = line.rpartition(" ")
                # py-spy does not stop the node, so a line can be garbled. It also catches the loop as that wakes up.
                if count.isdecimal() and "get_events" not in stack:
                    shares[_find_stage(stack)] += int(count)
    described = ", ".join(f"{stage} {count / shares.total():.0%}" for stage, count in shares.most_common())
    return described or "py-spy could not sample the nodes"


def _find_stage(stack: str) -> str:
    functions = {frame.partition(" ")[0].rpartition(".")[2] for frame in stack.split(";")}
    return next((stage for stage, names in _STAGES.items() if functions.intersection(names)), "statement and reply")
