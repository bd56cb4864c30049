"""Tests the nightly runner with small parts of its own, and the limits of the real parts."""

from __future__ import annotations

import shlex
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from harness.processes import is_alive, polls
from tests.nightly import runner
from tests.nightly.__main__ import EXIT_FAILED, EXIT_UNFINISHED, main
from tests.nightly.parts import CORES, PART_MINUTES_MAX, ROOT, RUN_MINUTES_MAX, Part, list_parts
from tests.nightly.results import Status, load_attempts

#: Starts a process that leaves its parent and its session, as PostgreSQL does, and writes its pid to a file.
DETACH = """
import os, signal, sys, time
if os.fork() == 0:
    os.setsid()
    if pid := os.fork():
        open({path!r}, "w").write(str(pid))
        os._exit(0)
    time.sleep(600)
os.wait()
"""
TESTS = """
import pytest
def test_good(): pass
def test_lacking(): pytest.skip("needs a tool")
def test_pointless(): pytest.skip("not applicable: no numbers")
@pytest.mark.parametrize("text", ["a b.c"])
def test_bad(text): assert not text
"""


def script(name: str, code: str = "", **fields: object) -> Part:
    return replace(Part(name=name, arguments=("-S", "-c", code), minutes=0, seed=17), **fields)


def run(directory: Path, parts: list[Part], *arguments: str) -> int:
    return main(["--directory", str(directory), *arguments], lambda seed, scale: parts)


def history(directory: Path, part: Part) -> list[Status]:
    return [result.status for result in load_attempts(directory / (directory / "latest").read_text(), part)]


def test_the_parts_fit_the_limits_and_have_the_promised_queries() -> None:
    parts = list_parts(1)
    assert len({part.name for part in parts}) == len(parts)
    assert max(part.minutes for part in parts) <= PART_MINUTES_MAX / 2
    assert sum(part.minutes * part.cores / CORES for part in parts) <= RUN_MINUTES_MAX
    options = [dict(zip(part.arguments, part.arguments[1:], strict=False)) for part in parts]
    assert sum(int(one.get("--queries", 0)) for one in options) >= 100_000
    shares = {one["--share"] for one in options if "--share" in one}
    for total in {int(share.partition("/")[2]) for share in shares}:
        assert {f"{number}/{total}" for number in range(1, total + 1)} <= shares


def test_every_part_has_its_own_seed_which_the_runs_seed_determines() -> None:
    first, second = ([part.seed for part in list_parts(seed) if part.seed is not None] for seed in (1, 2))
    assert len({*first, *second}) == len(first) + len(second)
    assert list_parts(1) == list_parts(1)
    assert all(str(part.seed) in part.arguments for part in list_parts(1) if part.seed is not None)


def test_a_run_resumes_with_its_failed_parts_and_remembers_the_failure(tmp_path, capsys) -> None:
    fixed = tmp_path / "fixed"
    code = f"import os; print('again: make fuzz SEED=5'); raise SystemExit(not os.path.exists({str(fixed)!r}))"
    parts = bad, good = [script("bad", code), script("good", "print('7 queries')")]
    assert run(tmp_path, parts) == EXIT_FAILED
    report = capsys.readouterr().out
    assert all(text in report for text in ("again: make fuzz SEED=5", "7 queries", " 17\n", "1 passed, 1 failed"))
    assert shlex.join(bad.arguments) in report
    seed = (tmp_path / "latest").read_text()

    fixed.touch()
    assert run(tmp_path, parts) == 0
    assert (history(tmp_path, bad), history(tmp_path, good)) == ([Status.FAILED, Status.PASSED], [Status.PASSED])
    assert "failed earlier" in (tmp_path / seed / "report.txt").read_text()
    assert (tmp_path / seed / "bad.1.log").read_text() == "again: make fuzz SEED=5\n"

    assert run(tmp_path, parts) == 0
    assert history(tmp_path, bad) == [Status.PASSED], "a finished run is followed by a new one"


def test_only_the_chosen_parts_run_and_only_those_that_fit_the_time(tmp_path) -> None:
    parts = [script("a-1", minutes=20), script("a-2"), script("ab")]
    assert run(tmp_path, parts, "a", "--minutes", "10") == EXIT_UNFINISHED
    assert [history(tmp_path, part) for part in parts] == [[], [Status.PASSED], []]
    assert run(tmp_path, parts, "a-2", "--report") == 0
    for arguments in (["missing"], ["--minutes", "0"], ["--report", "--new"]):
        with pytest.raises(SystemExit, match="2"):
            run(tmp_path, parts, *arguments)


def test_two_parts_of_one_core_run_at_the_same_time(tmp_path) -> None:
    code = "import os, time\nopen({!r}, 'w')\nwhile not os.path.exists({!r}): time.sleep(0.01)"
    files = [str(tmp_path / name) for name in "ab"]
    parts = [script("a", code.format(*files), cores=1), script("b", code.format(*files[::-1]), cores=1)]
    assert run(tmp_path, parts, "--part-minutes", "1") == 0


def test_a_part_that_lacks_a_tool_has_not_passed(tmp_path, capsys) -> None:
    part = script("lacking", needs=(lambda: None, lambda: "needs a tool"))
    assert run(tmp_path, [part]) == EXIT_UNFINISHED
    assert history(tmp_path, part) == [Status.NOT_RUN]
    assert "0 passed, 0 failed, 1 not run" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("selection", "status", "text"),
    [
        ("good or pointless", Status.PASSED, "1 tests passed"),
        ("good or lacking", Status.INCOMPLETE, "1 not run: needs a tool"),
        ("lacking", Status.NOT_RUN, "1 not run: needs a tool"),
        ("bad", Status.FAILED, "-m pytest 'test_some.py::test_bad[a b.c]' --seed 3"),
    ],
)
def test_skipped_and_failed_tests_are_reported(tmp_path, monkeypatch, capsys, selection, status, text) -> None:
    (tmp_path / "test_some.py").write_text(TESTS)
    monkeypatch.setattr(runner, "ROOT", tmp_path)
    arguments = ("-m", "pytest", "--disable-plugin-autoload", "-k", selection)
    part = Part(name="tests", arguments=arguments, minutes=0, test_options=("--seed", "3"))
    assert (run(tmp_path, [part]) == 0) == (status is Status.PASSED)
    assert history(tmp_path, part) == [status]
    assert text in capsys.readouterr().out


def test_a_part_leaves_no_detached_process(tmp_path) -> None:
    assert run(tmp_path, [script("leaking", DETACH.format(path=str(tmp_path / "pid")))]) == 0
    assert not is_alive(int((tmp_path / "pid").read_text()))


def test_a_part_that_hangs_and_ignores_signals_fails(tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.setattr(runner, "GRACE_S", 0.1)
    code = "import signal, time; signal.signal(signal.SIGINT, signal.SIG_IGN); time.sleep(600)"
    assert run(tmp_path, [script("hanging", code)], "--part-minutes", "0.01") == EXIT_FAILED
    assert "stopped at its time limit" in capsys.readouterr().out


@pytest.mark.processes
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_an_interrupted_part_cleans_up_and_runs_again(tmp_path, number) -> None:
    ready, cleaned = tmp_path / "ready", tmp_path / "cleaned"
    code = DETACH.format(path=str(tmp_path / "pid"))
    code += f"try:\n open({str(ready)!r}, 'w'); time.sleep(600)\nfinally:\n open({str(cleaned)!r}, 'w')"
    part = script("slow", code)
    program = f"from tests.nightly.__main__ import *; main(sys.argv[1:], lambda *_: [{part!r}])"
    with subprocess.Popen([sys.executable, "-c", program, "--directory", tmp_path], cwd=ROOT) as process:
        try:
            assert any(ready.exists() for _ in polls(60))
            descendants = psutil.Process(process.pid).children(recursive=True)
            with pytest.raises(SystemExit, match="2"):
                run(tmp_path, [part])
        finally:
            process.send_signal(number)
    # The first is the keeper. If the runner was killed, it stays a zombie until the system collects it.
    assert len(descendants) == 3
    assert any(not any(is_alive(one.pid) for one in descendants[1:]) for _ in polls(60))
    assert cleaned.exists()
    assert run(tmp_path, [script("slow")]) == 0
    assert history(tmp_path, part) == [Status.INTERRUPTED, Status.PASSED]
