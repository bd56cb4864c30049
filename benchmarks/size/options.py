"""Defines the options that the benchmarks of metrics and of logs share, and runs the parts that they choose."""

from __future__ import annotations

import argparse
import os
import tempfile
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from benchmarks.common import Claim
from benchmarks.series import programs
from benchmarks.series.report import OURS
from benchmarks.series.servers import Cratepy
from harness.installs import InstalledCluster
from harness.processes import Cluster


@dataclass(frozen=True, kw_only=True)
class Options:
    """:func:`parse_options` explains each option."""

    parts: Sequence[str] = ()
    size: float = float(os.environ.get("BENCH_SIZE", "1"))
    without: Sequence[str] = ()
    is_installed: bool = True
    commit: str | None = None
    data: Path | None = None

    def find_directory(self, server: str, contents: str) -> Path:
        """Return the directory in which a server keeps some data."""
        assert self.data is not None
        return self.data / f"{self.commit if server == OURS and self.commit else server}-{contents}"

    def create_cratepy(self, directory: Path, *, nodes: int, memory_limit: str) -> Cratepy:
        """Return a cluster of the chosen version, which is not started yet."""
        # A node opens only a data directory of its own cluster, so the name must not depend on the ports.
        arguments = {"size": nodes, "name": "size", "settings": (f"memory.limit={memory_limit}",)}
        if self.is_installed:
            return Cratepy(OURS, InstalledCluster(directory, commit=self.commit, **arguments))
        return Cratepy(OURS, Cluster(directory, **arguments))


def parse_options(program: str, description: str, *, parts: Collection[str], peers: Collection[str]) -> Options:
    parser = argparse.ArgumentParser(prog=program, description=description)
    add = parser.add_argument
    add("parts", nargs="*", choices=[*parts, []], help="the parts to run (default: all)")
    add("--size", type=float, default=Options.size, help="a factor for the amount of data (default: BENCH_SIZE, or 1)")
    add("--without", action="append", choices=peers, default=[], help="leave this server out")
    add("--alone", dest="without", action="store_const", const=tuple(peers), help="leave all other servers out")
    add("--no-install", dest="is_installed", action="store_false", help="run the working tree in this environment")
    add("--commit", help="run this version of cratepy instead of the working tree")
    add("--data", type=lambda text: Path(text).resolve(), help="keep the data in this directory for later runs")
    return Options(**vars(parser.parse_args()))


def run_parts(
    options: Options, parts: Mapping[str, Callable[[Options], Iterable[Claim]]], peers: Mapping[str, programs.Program]
) -> list[Claim]:
    """Run the chosen parts, once it is known that the chosen peers are installed, and return their claims."""
    try:
        programs.require(program for name, program in peers.items() if name not in options.without)
    except programs.MissingPrograms as error:
        raise SystemExit(str(error)) from None
    with tempfile.TemporaryDirectory(prefix="bench-") as temporary:
        options = replace(options, data=options.data or Path(temporary))
        return [claim for part in options.parts or parts for claim in parts[part](options)]
