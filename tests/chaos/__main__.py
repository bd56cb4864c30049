"""``python -m tests.chaos --rounds 100 --seed 1`` puts five machines in network namespaces through rounds of faults
under client load. Three of them start with two processes.

Meanwhile, columns are added and tables are resized, snapshotted and restored (:mod:`tests.chaos.operations`), and
materialized views follow the tables (:mod:`tests.chaos.views`). Every reply is recorded. Rows are checked two epochs
after they were used and again at the end, and then all shard copies are compared. A failure prints the seed and the
fault plan, and keeps the history and the logs. Requires root, iproute2 and iptables (Debian: apt-get install -y
iproute2 iptables).
"""

from __future__ import annotations

import argparse
import contextlib
import shutil
import sys
import tempfile
import time
import traceback
from collections import Counter
from pathlib import Path
from typing import Final

from cratepy.model.settings.access_paths import AccessPath, normalize_closed_paths
from tests.chaos.clients import Clients
from tests.chaos.copies import differing_copies
from tests.chaos.faults import KINDS, REPLICAS, Round, first_ready, make_plan, run_round, wait_green
from tests.chaos.history import Finding, History
from tests.chaos.operations import CHECKS, Operations
from tests.chaos.views import create_views, find_wrong_views
from tests.netns.network import Network, stop_on_signals, unavailable

NODES: Final = 5
PROCESSES: Final = [2, 1]
SHARDS: Final = 4
ROUNDS_PER_EPOCH: Final = 4
#: Large enough for the rows of a hundred rounds, and small enough to fill quickly.
DISK_MB: Final = 256
#: This many calls must succeed between two rounds.
CALLS_BETWEEN: Final = 100
#: The mean pause between two added columns. Other operations are rarer.
OPERATION_PAUSE_S: Final = 2.0


def main() -> int:
    """Run the chaos test and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.chaos", description=(__doc__ or "").split("\n\n")[0])
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seed", type=int, default=int(time.time()) % 100_000, help="chance by default")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=[*KINDS], help="only these faults")
    parser.add_argument(
        "--processes", nargs="+", type=int, default=PROCESSES, help="processes of each machine, repeated as needed"
    )
    parser.add_argument("--closed-paths", nargs="+", default=[], help="access paths that no client uses, or all")
    options = parser.parse_args()
    # The checks need reads by key, because a scan sees a write only after a refresh.
    named = normalize_closed_paths(",".join(options.closed_paths)).split(", ")
    closed_paths = ", ".join(name for name in named if name != AccessPath.KEY_READS)
    reason = unavailable()
    if reason is not None:
        print(reason)
        return 2
    stop_on_signals()
    directory = Path(tempfile.mkdtemp(prefix="cratepy-chaos-"))
    plan = make_plan(options.seed, options.rounds, NODES, options.kinds)
    print(f"chaos: {options.rounds} rounds, seed {options.seed}, {directory}", flush=True)
    run = Run(directory, plan, options.seed, options.processes, closed_paths)
    try:
        run.run()
    except Exception:  # a fault that the cluster does not survive is a test result
        traceback.print_exc()
        run.failures.append("see above")
    finally:
        if not run.failures:
            shutil.rmtree(directory)
    run.report()
    if run.failures:
        kinds = [] if options.kinds == [*KINDS] else ["--kinds", *options.kinds]
        processes = [] if options.processes == PROCESSES else ["--processes", *map(str, options.processes)]
        arguments = kinds + processes + (["--closed-paths", *options.closed_paths] if closed_paths else [])
        chosen = f' ARGS="{" ".join(arguments)}"' if arguments else ""
        print(
            f"FAILED in round {run.rounds_done + 1}; again: make chaos ROUNDS={options.rounds} "
            f"SEED={options.seed}{chosen}"
        )
        for number, one in enumerate(plan[: run.rounds_done + 1], 1):
            print(f"  {number}: {_describe_round(one)}")
        print(f"history and logs: {directory}")
    return 1 if run.failures else 0


def _describe_round(one: Round) -> str:
    faults = ", then ".join(f"{fault.kind} {fault.order} for {fault.seconds} s" for fault in one.faults)
    return faults + (", no pause" if one.is_followed_at_once else "")


class Run:
    """One chaos run: executes the rounds and collects the findings."""

    def __init__(self, directory: Path, plan: list[Round], seed: int, processes: list[int], closed_paths: str) -> None:
        self.failures: list[str] = []
        self.rounds_done = 0
        self._directory, self._plan = directory, plan
        self._history = History()
        repositories = directory / "repositories"
        self._network = Network(
            directory, NODES, settings=(f"path.repo={repositories}",), disk_mb=DISK_MB, processes=processes
        )
        self._clients = Clients(self._network.nodes, REPLICAS, self._history, seed=seed, closed_paths=closed_paths)
        self._operations = Operations(
            self._network.nodes, self._clients, repositories=repositories, seed=seed, pause_s=OPERATION_PAUSE_S
        )
        self._findings: list[Finding] = []
        self._recoveries: list[float] = []

    def run(self) -> None:
        """Run all rounds. Raise AssertionError as soon as a guarantee is violated."""
        with self._network as network:
            network.start_all()
            self._clients.create_tables(shards=SHARDS, epochs=len(self._plan) // ROUNDS_PER_EPOCH + 1)
            self._operations.create_tables()
            create_views(network.nodes[0], self._clients)
            wait_green(network)
            with self._clients:
                with self._operations:
                    for number, one in enumerate(self._plan):
                        self._round(number, one)
                    self._operations.wait_for_all_checks()
                self._recoveries.append(wait_green(network))
            self._check_end()

    def _round(self, number: int, one: Round) -> None:
        began = time.monotonic()
        self._clients.wait_for_calls(CALLS_BETWEEN)
        print(f"{time.strftime('%H:%M:%S')} {number + 1}: {_describe_round(one)}", end="", flush=True)
        loses_disk = any(fault.kind == "wiped" for fault in one.faults)
        with self._operations.paused() if loses_disk else contextlib.nullcontext():
            run_round(self._network, one)
        if not one.is_followed_at_once:
            self._recoveries.append(wait_green(self._network))
            print(f"; recovered in {self._recoveries[-1]:.1f} s", end="")
            self._check_views()
        print(f"; {time.monotonic() - began:.0f} s", flush=True)
        if self._clients.unexpected:
            raise AssertionError(f"a client was told: {self._clients.unexpected[:3]}")
        if self._operations.failures:
            raise AssertionError(f"an operation has failed: {self._operations.failures[:3]}")
        self.rounds_done = number + 1
        if self.rounds_done % ROUNDS_PER_EPOCH == 0:
            self._clients.epoch += 1
            if self._clients.epoch >= 2:
                # No client uses these rows any more, not even one whose node has just been resumed.
                self._record_findings(self._history.wrong_rows(self._clients.rows_of(self._clients.epoch - 2)))

    def _check_views(self) -> None:
        if wrong := find_wrong_views(first_ready(self._network), self._clients):
            raise AssertionError(f"a materialized view is wrong: {wrong}")
        self._operations.counts["view checks"] += 1

    def _record_findings(self, findings: list[Finding]) -> None:
        self._findings += findings
        if findings:
            self._history.write(self._directory / "history.jsonl", self._findings)
            raise AssertionError(f"{len(findings)} findings, the first: {findings[:3]}")

    def _check_end(self) -> None:
        """Read all rows once more, and compare all shard copies."""
        self._record_findings(self._history.check_final_state(first_ready(self._network), REPLICAS))
        self._check_views()
        self.failures += self._operations.failures
        self.failures += differing_copies(self._network, REPLICAS)

    def report(self) -> None:
        """Print the run's statistics and failures."""
        kinds = Counter(fault.kind for one in self._plan[: self.rounds_done] for fault in one.faults)
        told = Counter(finding.kind for finding in self._findings)
        outcomes = self._history.outcomes
        print("faults: " + ", ".join(f"{count} {kind}" for kind, count in kinds.most_common()))
        print(f"calls: {outcomes['ok']} ok, {outcomes['failed']} failed, {outcomes['unknown']} unknown", end="")
        print(f"; {outcomes['unreachable']} times a node was not reached")
        print("errors: " + "; ".join(f"{count} {what}" for what, count in self._clients.errors.most_common(12)))
        print("rows: " + ", ".join(f"{told[kind]} {kind}" for kind in ("lost", "doubled", "stale", "dirty")))
        counts = dict.fromkeys(CHECKS, 0) | self._operations.counts
        print("operations: " + ", ".join(f"{count} {what}" for what, count in counts.items()))
        print(f"longest pause of a client {self._clients.longest_pause_s:.1f} s", end="")
        print(f", longest recovery {max(self._recoveries, default=0):.1f} s")
        print("slowest statement: {:.1f} s until {}".format(*self._history.slowest))
        for failure in self.failures:
            print(failure)
        print(f"{self.rounds_done} passed, {1 if self.failures else 0} failed")


if __name__ == "__main__":
    sys.exit(main())
