"""``python -m benchmarks.profiles [load …]`` shows where a node's threads spend their time under the benchmark loads.

It samples with py-spy (``pip install py-spy``), which needs permission to inspect another process. Each line shows a
module and its share of the time during which a thread held the GIL. With ``--functions`` it shows a function, including
its callees.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import random
import signal
import subprocess
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks import point_read, unnest_insert
from benchmarks.side_by_side import Server, Turn, both_servers, median_turn, pgbench_turn

SECONDS: Final = 6
_KEY: Final = f"\\set id random(1, {point_read.ROWS})\n"
_NEW_IDS: Final = itertools.count(0, 1_000_000)


def _hundred_keys(server: Server) -> Turn:
    keys = [random.Random(turn).sample(range(1, point_read.ROWS), 100) for turn in range(50)]
    places = ", ".join(f"${place}" for place in range(1, 101))
    parameters = [tuple(b"%d" % key for key in row) for row in keys]
    return median_turn(server, text=f"SELECT * FROM bench_keys WHERE id IN ({places})", parameters=parameters, rows=100)


def _batches(server: Server) -> Turn:
    return asyncio.run(
        unnest_insert.load(server, unnest_insert.FROM, rows=500, clients=1, first=next(_NEW_IDS), count=1000)
    )


LOADS: Final[dict[str, Callable[[Server], Turn]]] = {
    "select_1": partial(pgbench_turn, script="SELECT 1;\n", clients=8),
    "key": partial(pgbench_turn, script=point_read.SCRIPT, clients=8),
    "100_keys": _hundred_keys,
    "batches": _batches,
    "insert": partial(
        pgbench_turn,
        script=f"\\set id random({2**40}, {2**62})\nINSERT INTO bench_unnest (id, host) VALUES (:id, 'a');\n",
        clients=8,
    ),
    "update": partial(
        pgbench_turn, script=f"{_KEY}UPDATE bench_keys SET value = value + 1 WHERE id = :id;\n", clients=8
    ),
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.profiles", description=__doc__)
    parser.add_argument("loads", nargs="*", choices=[*LOADS, []])
    parser.add_argument("--functions", action="store_true")
    given = parser.parse_args()
    with both_servers() as (server, _):
        server.create_table("bench_keys", "id INTEGER PRIMARY KEY, name TEXT, value DOUBLE PRECISION")
        server.create_table("bench_unnest", unnest_insert.COLUMNS)
        with server.connect() as connection:
            connection.execute(point_read.FILL.encode())
        server.settle("bench_keys")
        for name in given.loads or LOADS:
            print(f"— {name}")
            print_shares(_samples(server, LOADS[name]), by_function=given.functions)


def _samples(server: Server, load: Callable[[Server], Turn]) -> list[str]:
    """Profile the server under the load, and return the samples as ``outermost;…;innermost count`` lines."""
    load(server)
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "samples"
        options = f"--gil --format raw --nolineno --rate 200 --duration {SECONDS} --pid {server.process.pid}"
        with subprocess.Popen(["py-spy", "record", *options.split(), "-o", path], stdout=subprocess.DEVNULL) as spy:
            while spy.poll() is None:
                load(server)
        return path.read_text(errors="replace").splitlines()


@contextlib.contextmanager
def profile(pid: int) -> Iterator[None]:
    """Sample the running threads of a process with py-spy during the block, and print the share of each function."""
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "samples"
        options = f"--format raw --nolineno --nonblocking --rate 100 --pid {pid}".split()
        with subprocess.Popen(["py-spy", "record", *options, "-o", path], stdout=subprocess.DEVNULL) as spy:
            try:
                yield
            finally:
                spy.send_signal(signal.SIGINT)
        print_shares(path.read_text(errors="replace").splitlines(), by_function=True)


def print_shares(samples: list[str], *, by_function: bool) -> None:
    """Print the modules or functions that have the most of these samples of py-spy."""
    shares, total = Counter[str](), 0
    for line in samples:
        stack, _, count = line.rpartition(" ")
        frames = stack.split(";")
        total += int(count)
        for name in dict.fromkeys(frames) if by_function else [frames[-1].rpartition("(")[2].rstrip(")")]:
            shares[name] += int(count)
    for name, count in shares.most_common(70 if by_function else 10):
        print(f"  {count / total:4.0%} {name}")


if __name__ == "__main__":
    main()
