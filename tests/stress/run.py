"""Runs rounds of concurrent writes and queries against a cluster, until the time is over or something is found."""

from __future__ import annotations

import contextlib
import itertools
import os
import random
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from harness.processes import Node
from tests.nightly.progress import report_progress
from tests.stress import dashboards
from tests.stress.client import PATIENCE_S, Client, Finding, Stopped, Stuck
from tests.stress.ledger import Batch, Ledger
from tests.stress.nodes import ROOT, SwitchingCluster, SwitchingNode
from tests.stress.senders import DECLARATIONS, SENDERS, Sender

_DASHBOARDS: Final = 3
_ROUND_S_MAX: Final = 4 * PATIENCE_S
_WATCH_INTERVAL_S: Final = 0.1
_SETTINGS: Final = ("memory.limit=2gb",)


def run_stress(
    directory: Path, *, nodes: int, seconds: float, seed: int, load: int, report: Callable[[str], None] = print
) -> list[str]:
    """Start a cluster and ``load`` busy processes, run at least one round, and return the findings."""
    with SwitchingCluster(directory, size=nodes, settings=_SETTINGS) as cluster, _keep_processors_busy(load):
        stress = Stress(cluster.nodes, seed=seed, report=report)
        findings = stress.run(seconds)
    return findings or [failure for node in cluster.nodes if (failure := node.find_failure())]


@contextlib.contextmanager
def _keep_processors_busy(count: int) -> Iterator[None]:
    program = f"from tests.lifeline import end_with\nend_with({os.getpid()})\nwhile True: pass"
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            stack.callback(stack.enter_context(subprocess.Popen([sys.executable, "-c", program], cwd=ROOT)).kill)
        yield


class Stress:
    """One run. Each round fills the tables of a new schema, checks them and drops them."""

    def __init__(self, nodes: Sequence[SwitchingNode], *, seed: int, report: Callable[[str], None]) -> None:
        self._nodes = nodes
        self._chance = random.Random(seed)
        self._report = report
        self._stop = threading.Event()
        self._lock = threading.Lock()
        self._errors: list[Exception] = []
        self._counts: Counter[str] = Counter()

    def run(self, seconds: float) -> list[str]:
        """Run rounds until one ends after this time, and return the findings. The first finding ends the run."""
        started = time.monotonic()
        for number in itertools.count(1):
            findings = self._run_round(f"round{number}")
            elapsed_s = time.monotonic() - started
            counts = ", ".join(f"{count:,} {name}" for name, count in sorted(self._counts.items()))
            self._report(f"{elapsed_s:.0f} s, round {number}: {counts}")
            if findings or elapsed_s >= seconds:
                break
        report_progress(number, "rounds")
        return findings

    def _run_round(self, schema: str) -> list[str]:
        ledgers = {sender.table: Ledger(schema, sender.table) for sender in SENDERS}
        declarations = [f"CREATE TABLE IF NOT EXISTS {schema}.{one.name} {text}" for one, text in DECLARATIONS.items()]
        if findings := self._wait([self._start(partial(self._run_statements, declarations))]):
            return findings
        senders, first_numbers, is_sent = [], itertools.count(0, 1000), threading.Event()
        for sender in SENDERS:
            barrier, width = threading.Barrier(sender.threads), self._chance.randint(*sender.widths)
            # Threads collide within a node, so those of a sender go to the same one in most rounds.
            node = self._chance.choice(self._nodes) if self._chance.random() < 0.7 else None
            for _ in range(sender.threads):
                batches = [
                    Batch(schema=schema, step=step, numbers=self._choose_numbers(sender, first), width=width + step)
                    for step, first in zip(range(sender.steps), first_numbers, strict=False)
                ]
                senders.append(self._start(partial(self._send, sender, batches, ledgers[sender.table], barrier), node))
        others = [self._start(partial(self._ask, list(ledgers.values()), is_sent)) for _ in range(_DASHBOARDS)]
        others.append(self._start(partial(self._cycle_tables, schema, is_sent)))
        findings = self._wait(senders)
        is_sent.set()
        return (
            findings
            or self._wait(others)
            or self._wait([self._start(partial(self._check_and_drop, ledger)) for ledger in ledgers.values()])
        )

    def _choose_numbers(self, sender: Sender, first: int) -> range:
        """Choose the rows of a batch. Small batches take other paths than large ones."""
        least = 1 if self._chance.random() < 0.2 else sender.rows_max // 2
        return range(first, first + self._chance.randint(least, sender.rows_max if least > 1 else 5))

    # --- the work of the threads ---

    def _run_statements(self, statements: Sequence[str], client: Client, _: random.Random) -> None:
        for statement in statements:
            client.sql(statement)

    def _send(
        self,
        sender: Sender,
        batches: Sequence[Batch],
        ledger: Ledger,
        barrier: threading.Barrier,
        client: Client,
        _: random.Random,
    ) -> None:
        try:
            for batch in batches:
                send, refusals = sender.encode(batch), client.refusals.total()
                ledger.begin(batch)
                barrier.wait()
                send(client)
                ledger.acknowledge(batch, client.node, repeats=client.refusals.total() - refusals)
                self._count("batches")
        except BaseException:
            barrier.abort()
            raise

    def _ask(self, ledgers: Sequence[Ledger], is_sent: threading.Event, client: Client, chance: random.Random) -> None:
        while not is_sent.is_set():
            known = [(one, latest[1]) for one in ledgers if (latest := one.latest) and latest[0] is client.node]
            if known and chance.random() < 0.8:
                dashboards.ask_about_table(client, *chance.choice(known), chance)
            else:
                dashboards.ask_about_system(client, chance)
            self._count("queries")

    def _cycle_tables(self, schema: str, is_sent: threading.Event, client: Client, _: random.Random) -> None:
        """Create, fill, replicate and drop tables. Each statement has a connection of its own."""
        for number in itertools.count():
            name = f"{schema}.brief{number}"
            for statement in (
                f"CREATE TABLE IF NOT EXISTS {name} (n bigint PRIMARY KEY) WITH (number_of_replicas = 0)",
                f"INSERT INTO {name} SELECT * FROM generate_series(1, 100) ON CONFLICT DO NOTHING",
                f"ALTER TABLE {name} SET (number_of_replicas = 2)",
                f"DROP TABLE IF EXISTS {name}",
            ):
                client.sql(statement)
                client.close()
            self._count("brief tables")
            if is_sent.is_set():
                return

    def _check_and_drop(self, ledger: Ledger, client: Client, _: random.Random) -> None:
        self._count("checked rows", ledger.check_final(client))
        client.sql(f"DROP TABLE IF EXISTS {ledger.name}")

    # --- starting and watching the threads ---

    def _start(self, work: Callable[[Client, random.Random], None], node: Node | None = None) -> threading.Thread:
        """Start a thread that does the work with a client of this node, or of any node."""
        client = Client(node or self._chance.choice(self._nodes), self._stop)
        chance = random.Random(self._chance.random())

        def run() -> None:
            try:
                with contextlib.closing(client), contextlib.suppress(Stopped, threading.BrokenBarrierError):
                    work(client, chance)
            except Exception as error:
                self._errors.append(error)
            for reason, count in client.refusals.items():
                self._count(f"repeats after {reason}", count)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def _count(self, name: str, count: int = 1) -> None:
        with self._lock:
            self._counts[name] += count

    def _wait(self, threads: Sequence[threading.Thread]) -> list[str]:
        """Wait until the threads have ended or something is found, and return the findings."""
        deadline = time.monotonic() + _ROUND_S_MAX  # The PostgreSQL driver has no timeout for a reply.
        for thread in threads:
            is_running = True
            while is_running:
                thread.join(_WATCH_INTERVAL_S)
                is_running = thread.is_alive()
                if time.monotonic() > deadline:
                    self._errors.append(Stuck("a client is still waiting for a reply"))
                if (failures := self._find_failures()) or self._errors:
                    return self._end(failures)
        return []

    def _find_failures(self) -> list[str]:
        return [failure for node in self._nodes if (failure := node.find_failure())]

    def _end(self, failures: list[str]) -> list[str]:
        """Stop the clients, and return all findings with those about the nodes first."""
        self._stop.set()
        time.sleep(1)  # A client can notice a crash before the node has written its stacks and exited.
        errors, failures = list(self._errors), failures + self._find_failures()
        if any(isinstance(error, Stuck) for error in errors):
            for node in self._nodes:
                node.stop(signal.SIGABRT)  # faulthandler then writes the stack of every thread to the log.
        texts = [str(one) if isinstance(one, Finding) else "".join(traceback.format_exception(one)) for one in errors]
        return failures + texts
