"""Finds and starts the programs of other projects that the benchmark needs."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import urllib.request
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from harness.processes import START_TIMEOUT_S, polls

_ROOT: Final = Path(__file__).parents[2]


@dataclass(frozen=True)
class Program:
    """A program's name in Debian, which is also that of its package, and its name in its makers' own archives."""

    package: str
    upstream_name: str
    #: If Debian lacks the program: the file that the Makefile builds, relative to the repository.
    built: str | None = None

    def find(self) -> str | None:
        """Return the path of the program. One that the Makefile has unpacked serves if the PATH has none."""
        names = [self.package, self.upstream_name, str(_ROOT / ".drivers" / self.package)]
        if self.built:
            names.insert(0, str(_ROOT / self.built))
        return next(filter(None, map(shutil.which, names)), None)


PROMETHEUS: Final = Program("prometheus", "prometheus")
VICTORIA_METRICS: Final = Program("victoria-metrics", "victoria-metrics-prod")
VICTORIA_LOGS: Final = Program("victoria-logs", "victoria-logs-prod", built=".drivers/victoria-logs")
NODE_EXPORTER: Final = Program("prometheus-node-exporter", "node_exporter")


class MissingPrograms(Exception):
    """Programs are not on the PATH. The message says how to install them."""


def require(programs: Iterable[Program]) -> None:
    absent = [program for program in programs if program.find() is None]
    if unbuilt := " ".join(program.built for program in absent if program.built):
        raise MissingPrograms(f"A program is missing. Build it with `make {unbuilt}`, which needs Go.")
    if missing := " ".join(sorted({program.package for program in absent})):
        raise MissingPrograms(
            f"These programs are not on the PATH: {missing}. On Debian, run "
            f"`apt-get install --no-install-recommends {missing}`. The benchmark starts its own processes, so you can "
            "disable the services of these packages."
        )


@contextlib.contextmanager
def serving(program: Program, flags: Sequence[str], *, ready_url: str, log: IO[bytes] | int) -> Iterator[int]:
    """Run a server during the block, which starts once the URL answers. Yield its pid."""
    require([program])
    with subprocess.Popen([str(program.find()), *flags], stdin=subprocess.DEVNULL, stdout=log, stderr=log) as process:
        try:
            for _ in polls(START_TIMEOUT_S, interval_s=0.1):
                if process.poll() is not None:
                    raise RuntimeError(f"{process.args} ended with {process.returncode}")
                with contextlib.suppress(OSError), urllib.request.urlopen(ready_url, timeout=5):
                    break
            else:
                raise RuntimeError(f"{program.package} does not answer at {ready_url}")
            yield process.pid
        finally:
            process.terminate()
