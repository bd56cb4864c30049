"""Defines the options of the benchmark, which add to those of the benchmark of metrics at size."""

from __future__ import annotations

import argparse
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.logs.stores import VictoriaLogs
from benchmarks.promql.report import PEERS
from benchmarks.size import options as size_options

#: The parts ``million`` and ``rules`` run only if they are named.
_USUAL_PARTS: Final = ("day", "lines", "pods")
#: The defaults that ``--quick`` changes. The day keeps its series and its pace.
_QUICK: Final = {"seconds": 75, "heads": 2, "pods": 200}


@dataclass(frozen=True, kw_only=True)
class Options(size_options.Options):
    """:func:`parse_options` explains each option."""

    parts: Sequence[str] = _USUAL_PARTS
    seconds: int = 120
    heads: int = 3
    pods: int = 2_000
    nodes: int = 1
    has_cluster: bool = True
    against: str | None = None
    pace: float = 1.0


def parse_options(parts: Collection[str]) -> Options:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.live", description="Measures a normal day.")
    peers = (*PEERS, VictoriaLogs.name)
    add = parser.add_argument
    add("parts", nargs="*", choices=[*parts, []], help=f"the parts to run (default: {', '.join(_USUAL_PARTS)})")
    add("--quick", action="store_true", help=f"change these defaults: {_QUICK}")
    add("--size", type=float, default=Options.size, help="a factor for series and lines (default: BENCH_SIZE, or 1)")
    add("--seconds", type=int, default=Options.seconds, help="how long each server is measured")
    add("--heads", type=int, default=Options.heads, help="the heads of each shard; 0 loads only five minutes")
    add("--pods", type=int, default=Options.pods, help="the pods of the part 'pods', which have 50 series each")
    add("--nodes", type=int, default=Options.nodes, help="the nodes of cratepy; several keep a replica")
    add("--no-cluster", dest="has_cluster", action="store_false", help="do not repeat the day on three nodes")
    add("--pace", type=float, default=Options.pace, help="run the day this many times as fast")
    add("--without", action="append", choices=peers, default=[], help="leave this server out")
    add("--alone", dest="without", action="store_const", const=peers, help="leave all other servers out")
    add("--no-install", dest="is_installed", action="store_false", help="run the working tree in this environment")
    add("--commit", help="run this version of cratepy instead of the working tree")
    add("--against", metavar="COMMIT", help="also run this version of cratepy, and compare new searches after the day")
    add("--data", type=lambda text: Path(text).resolve(), help="keep the servers' files in this directory")
    if parser.parse_args().quick:
        parser.set_defaults(**_QUICK)
    chosen = vars(parser.parse_args())
    del chosen["quick"]
    if chosen["heads"] == 1:
        parser.error("--heads must be 0 or at least 2, because the size of one head predicts the end of the next")
    chosen["parts"] = chosen["parts"] or _USUAL_PARTS
    return Options(**chosen)
