"""Runs the examples of the README and of Getting started, which start further nodes in one terminal."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg

from cratepy.library.launcher import free_ports
from tests.processes.examples import ROOT, Example, find_examples, run_sql

_DIRECTORIES = ("data", "data2", "data3")
_DEFAULT_PORTS = {"http": 4200, "psql": 5432, "transport": 4300}
_FIRST_NODE = """
.venv/bin/cratepy start --data data > node.log 2>&1 &
.venv/bin/cratepy wait --url http://127.0.0.1:4200
"""
_DURATION = re.compile(r" in [\d.,]+ m?s$", re.MULTILINE)
_END = "end of the example\n"


def check_readme(environment: Path, directory: Path) -> None:
    """Run the examples in ``directory``, with ``environment`` as its ``.venv``, and compare their output."""
    with start_first_node(environment, directory) as run:
        check_examples((ROOT / "README.md").read_text(), run)


def check_examples(text: str, run: Callable[[Example], str]) -> None:
    """Run the examples of a page in order, and compare their output."""
    examples = find_examples(text)
    assert examples
    for example in examples:
        output = run(example)
        assert '"error"' not in output, output  # curl succeeds even if the server answers with an error.
        if example.output is not None:
            assert _DURATION.sub("", output) == _DURATION.sub("", example.output), f"{example.code}\n{output}"


@contextlib.contextmanager
def start_first_node(environment: Path, directory: Path) -> Iterator[Callable[[Example], str]]:
    """Yield a function that runs an example and returns its output. All SQL runs in one session of the first node."""

    def run(example: Example) -> str:
        if example.language == "sql":
            return run_sql(example.code, connection)
        return run_commands(_replace_ports(example.code, ports))

    (directory / ".venv").symlink_to(environment)
    shown = [first + number for first in _DEFAULT_PORTS.values() for number in range(len(_DIRECTORIES))]
    ports = dict(zip(shown, free_ports(len(shown)), strict=True))
    with _open_terminal(directory) as run_commands:
        run_commands(_replace_ports(_FIRST_NODE, ports))
        with psycopg.connect(f"postgresql://crate@127.0.0.1:{ports[5432]}/doc", autocommit=True) as connection:
            yield run


def _replace_ports(code: str, ports: dict[int, int]) -> str:
    """Give the nodes free ports, because the default ones may belong to another program."""
    for number, name in enumerate(_DIRECTORIES):
        settings = " ".join(f"-C {kind}.port={ports[first + number]}" for kind, first in _DEFAULT_PORTS.items())
        code = code.replace(f"--data {name} ", f"--data {name} {settings} ")
    return re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: str(ports[int(port[0])]), code)


@contextlib.contextmanager
def _open_terminal(directory: Path) -> Iterator[Callable[[str], str]]:
    """Yield a function that runs commands in one shell and returns their output. Its jobs are killed at the end."""

    def run(code: str) -> str:
        print(f"{{\n{code}}} < /dev/null\necho {_END}", file=shell.stdin, flush=True)
        output = ""
        for line in shell.stdout:
            output += line
            if line.endswith(_END):
                return output.removesuffix(_END)
        raise AssertionError(f"{code}\nfailed after printing:\n{output}")

    with subprocess.Popen(
        ["bash", "-e"],
        cwd=directory,
        env={**os.environ, "no_proxy": "127.0.0.1"},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as shell:
        try:
            yield run
        finally:
            os.killpg(shell.pid, signal.SIGKILL)
