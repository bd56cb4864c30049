"""``python -m tests.chaos --rounds 100 --seed 1`` puts five machines in network namespaces through rounds of faults
under client load. Three of them start with two processes.

Meanwhile, columns are added and tables are resized, snapshotted and restored (:mod:`tests.chaos.operations`), and
materialized views follow the tables (:mod:`tests.chaos.views`). Other tables are rewritten and expire, a policy saves
tables in an object store that fails, and another cluster subscribes to them. Every snapshot is restored into a fresh
cluster (:mod:`tests.chaos.drills`). Partitions move to that store and back (:mod:`tests.chaos.cold`), and an agent
sends samples (:mod:`tests.chaos.samples`). Workers compete for jobs, stock and counters (:mod:`tests.chaos.workers`),
and other clients for unique names (:mod:`tests.chaos.logins`). Tellers make transfers (:mod:`tests.transfers`).

Every reply is recorded. Rows are checked two epochs after they were used and again at the end, and then all shard
copies are compared. A failure prints the seed and the fault plan, and keeps the history and the logs. Requires root,
iproute2 and iptables (Debian: apt-get install -y iproute2 iptables).
"""

from __future__ import annotations

import argparse
import contextlib
import math
import random
import shutil
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from cratepy.model.settings.access_paths import AccessPath, normalize_closed_paths
from tests.chaos.bucket import REPOSITORY, Bucket
from tests.chaos.clients import Clients
from tests.chaos.cold import CHECKS as COLD_CHECKS
from tests.chaos.cold import Archive
from tests.chaos.copies import differing_copies
from tests.chaos.drills import Check, Drills
from tests.chaos.faults import KINDS, REPLICAS, Round, first_ready, make_plan, run_round, wait_green
from tests.chaos.history import Finding, History
from tests.chaos.large_writes import CHECKS as LARGE_CHECKS
from tests.chaos.large_writes import LargeWrites
from tests.chaos.ledgers import Period
from tests.chaos.logins import CHECKS as LOGIN_CHECKS
from tests.chaos.logins import Logins
from tests.chaos.operations import CHECKS, Operations
from tests.chaos.retention import Events
from tests.chaos.rewrites import Prices
from tests.chaos.samples import Samples
from tests.chaos.sessions import Activity, Session
from tests.chaos.subscriber import Subscriber
from tests.chaos.views import create_views, find_wrong_views
from tests.chaos.workers import CHECKS as WORKER_CHECKS
from tests.chaos.workers import Workers
from tests.netns.network import HARNESS_ADDRESS, Network, stop_on_signals, unavailable
from tests.nightly.progress import report_progress
from tests.transfers.real_nodes import Transfers

NODES: Final = 5
PROCESSES: Final = [2, 1]
SHARDS: Final = 4
ROUNDS_PER_EPOCH: Final = 4
#: Large enough for the rows of a hundred rounds, and small enough to fill quickly.
DISK_MB: Final = 256
#: This many calls must succeed between two rounds.
CALLS_BETWEEN: Final = 100
#: The mean pause between two bursts of transfers.
TRANSFER_PAUSE_S: Final = 1.0
#: The mean pause between two added columns. Other operations are rarer.
OPERATION_PAUSE_S: Final = 2.0
#: The mean pauses between two rewrites, between two writes to the other tables, and between two looks at a copy.
REWRITE_PAUSE_S: Final = 10.0
WRITE_PAUSE_S: Final = 0.4
WATCH_PAUSE_S: Final = 0.5
#: The mean pause between two moves of a partition.
MOVE_PAUSE_S: Final = 2.0
#: The mean pause between two bursts of the workers.
WORKER_PAUSE_S: Final = 1.5
#: The parts that a run can leave out, and the check that it must pass at least once if it has them.
OPTIONAL: Final = {"policy": "snapshots dropped by the policy", "subscriber": "subscriber checks"}


def main() -> int:
    """Run the chaos test and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.chaos", description=(__doc__ or "").split("\n\n")[0])
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seconds", type=float, default=math.inf, help="start no further round after this time")
    parser.add_argument("--seed", type=int, default=int(time.time()) % 100_000, help="chance by default")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=[*KINDS], help="only these faults")
    parser.add_argument(
        "--processes", nargs="+", type=int, default=PROCESSES, help="processes of each machine, repeated as needed"
    )
    parser.add_argument("--closed-paths", nargs="+", default=[], help="access paths that no client uses, or all")
    parser.add_argument("--without", nargs="+", choices=OPTIONAL, default=[], help="parts to leave out")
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
    run = Run(directory, plan, options.seed, options.processes, closed_paths, options.without)
    try:
        run.run(deadline=time.monotonic() + options.seconds)
    except Exception:  # a fault that the cluster does not survive is a test result
        traceback.print_exc()
        run.failures.append("see above")
    if not run.failures:
        shutil.rmtree(directory)
    report_progress(run.rounds_done, "rounds")
    run.report()
    if run.failures:
        kinds = [] if options.kinds == [*KINDS] else ["--kinds", *options.kinds]
        processes = [] if options.processes == PROCESSES else ["--processes", *map(str, options.processes)]
        arguments = kinds + processes + (["--closed-paths", *options.closed_paths] if closed_paths else [])
        arguments += ["--without", *options.without] if options.without else []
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
    store = f", store {one.store_fault} for {one.store_seconds} s" if one.store_fault else ""
    return faults + store + (", no pause" if one.is_followed_at_once else "")


def _check_copy(ledger: Prices | Events | Samples, session: Session, period: Period) -> Iterator[str]:
    return ledger.find_wrong_rows(session.read(f"SELECT {ledger.columns} FROM {ledger.table}"), period)


class Run:
    """One chaos run: executes the rounds and collects the findings."""

    def __init__(
        self,
        directory: Path,
        plan: list[Round],
        seed: int,
        processes: list[int],
        closed_paths: str,
        without: Sequence[str],
    ) -> None:
        self.failures: list[str] = []
        self.rounds_done = 0
        self._directory, self._plan = directory, plan
        self._history = History()
        repositories = directory / "repositories"
        self._network = Network(
            directory, NODES, settings=(f"path.repo={repositories}",), disk_mb=DISK_MB, processes=processes
        )
        self._clients = Clients(self._network.nodes, REPLICAS, self._history, seed=seed, closed_paths=closed_paths)
        self._drills = drills = Drills(directory, repositories=repositories)
        self._bucket = Bucket(drills, seed=seed)
        self._prices, self._events = Prices(drills.counts), Events(drills.counts)
        self._archive = Archive(drills.counts)
        self._samples = Samples(drills.counts)
        self._workers = Workers(drills.counts, drills.failures)
        self._logins = Logins(drills.counts)
        self._transfers = Transfers(self._network.nodes, random.Random(seed))
        self._has_policy = "policy" not in without
        self._subscriber = None if "subscriber" in without else Subscriber(directory, [*REPLICAS], drills.failures)
        optional = (check for part, check in OPTIONAL.items() if part not in without)
        self._checks = (
            *CHECKS,
            *COLD_CHECKS,
            *WORKER_CHECKS,
            *LOGIN_CHECKS,
            *LARGE_CHECKS,
            "transfers",
            "rewrites",
            "scrapes",
            "grown tables",
            *optional,
        )
        large = LargeWrites(drills.counts)
        others = [
            Activity(large.change, REWRITE_PAUSE_S / 2),
            Activity(large.copy, REWRITE_PAUSE_S),
            Activity(large.resize, 3 * REWRITE_PAUSE_S, creates_shards=True),
            Activity(self._prices.rewrite, REWRITE_PAUSE_S, creates_shards=True),
            Activity(self._prices.write, WRITE_PAUSE_S),
            Activity(self._events.write, WRITE_PAUSE_S, creates_shards=True),
            Activity(self._samples.write, WRITE_PAUSE_S),
            Activity(self._samples.grow, REWRITE_PAUSE_S, creates_shards=True),
            Activity(self._archive.write, WRITE_PAUSE_S),
            Activity(self._archive.read, WATCH_PAUSE_S),
            Activity(self._archive.move, MOVE_PAUSE_S),
            Activity(self._logins.race, WORKER_PAUSE_S),
            Activity(self._transfer, TRANSFER_PAUSE_S),
            *self._workers.list_activities(pause_s=WORKER_PAUSE_S, resize_pause_s=2 * REWRITE_PAUSE_S),
            *([Activity(self._bucket.watch, 4 * WATCH_PAUSE_S)] if self._has_policy else []),
        ]
        self._operations = Operations(
            self._network.nodes,
            self._clients,
            drills,
            seed=seed,
            pause_s=OPERATION_PAUSE_S,
            bucket=REPOSITORY,
            others=others,
        )
        self._session = self._operations.open_session(random.Random(seed))
        self._findings: list[Finding] = []
        self._recoveries: list[float] = []

    def run(self, *, deadline: float) -> None:
        """Run the rounds until one ends after the deadline. Raise AssertionError as soon as a guarantee is violated."""
        with contextlib.ExitStack() as stack:
            network = stack.enter_context(self._network)
            stack.enter_context(self._bucket.store.serving(HARNESS_ADDRESS))
            stack.enter_context(self._drills.running())
            network.start_all()
            self._clients.create_tables(shards=SHARDS, epochs=len(self._plan) // ROUNDS_PER_EPOCH + 1)
            self._operations.create_tables()
            create_views(network.nodes[0], self._clients)
            self._prices.create(self._session)
            LargeWrites.create(self._session)
            self._events.create(self._session)
            self._archive.create(self._session)
            self._samples.create(self._session, is_grouped=self._session.chance.random() < 1 / 2)
            self._workers.create(self._session)
            self._logins.create(self._session)
            self._transfers.create("number_of_replicas = 1, \"unassigned.node_left.delayed_timeout\" = '5s'")
            self._bucket.create_repository(self._session)
            wait_green(network)
            if self._subscriber is not None:
                stack.enter_context(self._subscriber.following(self._session, pause_s=WATCH_PAUSE_S))
            if self._has_policy:
                self._bucket.create_policy(self._session, self._list_saved_tables())
            with self._clients:
                with self._operations:
                    for number, one in enumerate(self._plan):
                        self._round(number, one)
                        if time.monotonic() > deadline and not one.is_followed_at_once:
                            break
                    self._check_copies()
                    self._operations.wait_for_all_checks(self._checks)
                self._recoveries.append(wait_green(network))
            self._check_end()

    def _transfer(self, _session: Session, _number: int) -> None:
        before = self._transfers.commits
        self._transfers.run_burst()
        self._drills.counts["transfers"] += self._transfers.commits - before

    def _list_saved_tables(self) -> dict[str, Check]:
        """Return the tables of the policy with their checks."""
        table = self._clients.tables[0]
        checks: dict[str, Check] = {f"doc.{table}": partial(self._operations.check_table, table)}
        ledgers = (self._prices, self._events, self._samples)
        return checks | {ledger.table: partial(_check_copy, ledger) for ledger in ledgers}

    def _round(self, number: int, one: Round) -> None:
        began = time.monotonic()
        self._clients.wait_for_calls(CALLS_BETWEEN)
        print(f"{time.strftime('%H:%M:%S')} {number + 1}: {_describe_round(one)}", end="", flush=True)
        loses_disk = any(fault.kind == "wiped" for fault in one.faults)
        with self._operations.paused() if loses_disk else contextlib.nullcontext():
            self._bucket.plant_files()
            if one.store_fault is not None:
                self._bucket.store.fail(one.store_fault, one.store_seconds)
            run_round(self._network, one)
        if not one.is_followed_at_once:
            with self._operations.settling():
                self._recoveries.append(wait_green(self._network))
            print(f"; recovered in {self._recoveries[-1]:.1f} s", end="")
            self._check_copies()
        print(f"; {time.monotonic() - began:.0f} s", flush=True)
        if self._clients.unexpected:
            raise AssertionError(f"a client was told: {self._clients.unexpected[:3]}")
        self._raise_failures()
        self.rounds_done = number + 1
        if self.rounds_done % ROUNDS_PER_EPOCH == 0:
            self._clients.epoch += 1
            if self._clients.epoch >= 2:
                # No client uses these rows any more, not even one whose node has just been resumed.
                self._record_findings(self._history.wrong_rows(self._clients.rows_of(self._clients.epoch - 2)))

    def _raise_failures(self) -> None:
        if self._operations.failures:
            raise AssertionError(f"an operation has failed: {self._operations.failures[:3]}")

    def _check_copies(self) -> None:
        """Stop all writers, and check the views, the tables that are rewritten and expire, and the subscriber."""
        self._raise_failures()
        with self._clients.paused(), self._operations.resting():
            self._check_views()
            for ledger in (self._prices, self._events, self._archive, self._samples):
                begun = time.monotonic()
                self._session.read(f"REFRESH TABLE {ledger.table}")
                rows = self._session.read(f"SELECT {ledger.columns} FROM {ledger.table}")
                wrong = [*ledger.find_wrong_rows(rows, Period(begun, time.monotonic()))]
                assert not wrong, f"{ledger.table} has {len(wrong)} faults: {wrong[:5]}"
            self._events.wait_until_expired_rows_are_gone(self._session)
            if self._subscriber is not None:
                self._subscriber.wait_until_equal(self._session)
                self._operations.counts["subscriber checks"] += 1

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
        self._check_copies()
        self._workers.finish(self._session)
        self._logins.check(self._session)
        self._transfers.check()
        self._archive.finish(self._session, self._bucket.store)
        self._bucket.finish(self._session)
        self._raise_failures()
        self.failures += differing_copies(self._network, REPLICAS)
        self.failures += self._operations.failures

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
        counts = dict.fromkeys(self._checks, 0) | self._operations.counts
        print("operations: " + ", ".join(f"{count} {what}" for what, count in counts.items()))
        states = Counter(self._drills.states.values())
        print(f"stored snapshots: {states['SUCCESS']} successful and compared, {states['PARTIAL']} partial")
        print("store: " + ", ".join(f"{count} {kind}" for kind, count in self._bucket.store.hits.most_common()))
        print(f"longest pause of a client {self._clients.longest_pause_s:.1f} s", end="")
        print(f", longest recovery {max(self._recoveries, default=0):.1f} s")
        print("slowest statement: {:.1f} s until {}".format(*self._history.slowest))
        for failure in self.failures:
            print(failure)
        print(f"{self.rounds_done} passed, {1 if self.failures else 0} failed")


if __name__ == "__main__":
    sys.exit(main())
