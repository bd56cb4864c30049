"""Tests the nightly runner with small parts of its own, and the limits of the real parts."""

from __future__ import annotations

import itertools
import re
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
from tests.nightly.parts import CORES, PART_MINUTES_MAX, ROOT, RUN_MINUTES_MAX, Part, Run, list_parts
from tests.nightly.results import Status, load_attempts
from tests.scheduling import OUT_OF_TIME
from tests.shares import Share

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
TESTS = f"""
import pytest
def test_good(): pass
def test_lacking(): pytest.skip("needs a tool")
def test_late(): pytest.skip({OUT_OF_TIME!r})
@pytest.mark.parametrize("text", ["a b.c"])
def test_bad(text): assert not text
"""


def script(name: str, code: str = "", **fields: object) -> Part:
    return replace(Part(name=name, arguments=("-S", "-c", code), minutes=0, seed=17), **fields)


def make_pytest_part(directory, monkeypatch, tests, *options) -> Part:
    (directory / "test_some.py").write_text(tests)
    monkeypatch.setattr(runner, "ROOT", directory)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    arguments = ("-m", "pytest", "--disable-plugin-autoload", "-p", "tests.scheduling", *options)
    return Part(name="tests", arguments=arguments, minutes=0, test_options=("--seed", "3"))


def run(directory: Path, parts: list[Part], *arguments: str) -> int:
    return main(["--directory", str(directory), *arguments], lambda _run: parts)


def history(directory: Path, part: Part) -> list[Status]:
    return [result.status for result in load_attempts(directory / (directory / "latest").read_text(), part)]


def get_option(part: Part, name: str) -> str | None:
    return dict(itertools.pairwise(part.arguments)).get(name)


def test_the_shares_of_the_time_add_up_within_the_limit() -> None:
    """Schedule the parts as the runner does, so that a core which waits for the other counts too."""
    free_at = [0.0] * CORES
    for part in list_parts(Run(seed=1)):
        free_at.sort()
        free_at[: part.cores] = [free_at[part.cores - 1] + part.minutes] * part.cores
    assert max(free_at) <= RUN_MINUTES_MAX == 150


def test_each_part_stops_by_the_clock_within_its_share_or_has_fixed_work() -> None:
    fixed = set()
    for part in list_parts(Run(seed=1)):
        seconds = get_option(part, "--seconds") or get_option(part, "--crowd-seconds")
        if seconds is None:
            fixed.add(part.name)
        else:
            assert part.test_options or part.completed_min > 0, part.name
            assert part.minutes * 30 <= int(seconds) <= part.minutes * 60, part.name
    assert fixed == {
        "bit-flips",
        "demo-check",
        "fuzz-total",
        "histories-mutants",
        "netns",
        "sim-mutants",
        "soak",
        "stress-overload",
    }


def test_every_suite_of_the_makefile_has_a_part_in_both_forms() -> None:
    usual, deep = list_parts(Run(seed=1)), list_parts(Run(seed=1, is_deep=True))
    assert {part.name for part in usual} == {part.name for part in deep}
    commands = re.findall(r"python -m (tests\.[\w.]+|pytest tests/\S+)", (ROOT / "Makefile").read_text())
    suites = {command.removeprefix("pytest ") for command in commands}
    suites -= {"tests.changed", "tests.nightly", "tests.reference"}
    assert len(suites) > 10
    for parts in (usual, deep):
        programs = {part.arguments[2] if part.arguments[1] == "pytest" else part.arguments[1] for part in parts}
        assert suites <= programs | {str(Path(program).parent) for program in programs}


def test_successive_runs_cover_all_fixed_work() -> None:
    parts = [part for seed in range(77, 85) for part in list_parts(Run(seed=seed))]
    for suite in ("tests", "corpus", "rollup-model", "bit-flips"):
        shares = {get_option(part, "--share") for part in parts if part.name.startswith(suite)}
        assert shares == {f"{number}/{len(shares)}" for number in range(1, len(shares) + 1)}
    for whole in list_parts(Run(seed=1, is_deep=True)):
        if whole.name in ("netns", "sim-mutants"):
            assert {name for part in parts if part.name == whole.name for name in part.arguments} == {*whole.arguments}


def test_a_new_run_takes_the_next_seed_and_reports_its_slices(tmp_path, capsys) -> None:
    part = script("sliced", "print('done')", slice=Share(2, 3))
    assert run(tmp_path, [part], "--seed", "41") == run(tmp_path, [part]) == 0
    assert (tmp_path / "latest").read_text() == "42"
    assert "slice 2 of 3" in capsys.readouterr().out


def test_a_usual_part_does_not_count_for_a_deep_run(tmp_path) -> None:
    assert run(tmp_path, [script("part")], "--seed", "1") == 0
    assert run(tmp_path, [script("part", "raise SystemExit(1)")], "--seed", "1", "--deep") == EXIT_FAILED


def test_the_deep_parts_fit_the_limits_and_have_the_promised_queries() -> None:
    parts = list_parts(Run(seed=1, is_deep=True))
    assert not any(part.slice or (part.test_options and "--seconds" in part.arguments) for part in parts)
    assert len({part.name for part in parts}) == len(parts)
    assert max(part.minutes for part in parts) <= PART_MINUTES_MAX / 2
    assert sum(part.minutes * part.cores / CORES for part in parts) <= 450
    options = [dict(zip(part.arguments, part.arguments[1:], strict=False)) for part in parts]
    assert sum(int(one.get("--queries", 0)) for one in options) >= 100_000
    shares = {one["--share"] for one in options if "--share" in one}
    for total in {int(share.partition("/")[2]) for share in shares}:
        assert {f"{number}/{total}" for number in range(1, total + 1)} <= shares


def test_every_part_has_its_own_seed_which_the_runs_seed_determines() -> None:
    first, second = ([part.seed for part in list_parts(Run(seed=seed)) if part.seed is not None] for seed in (1, 2))
    assert len({*first, *second}) == len(first) + len(second)
    assert list_parts(Run(seed=1)) == list_parts(Run(seed=1))
    assert all(str(part.seed) in part.arguments for part in list_parts(Run(seed=1)) if part.seed is not None)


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
        ("good", Status.PASSED, "1 tests passed"),
        ("good or lacking", Status.INCOMPLETE, "1 not run: needs a tool"),
        ("good or late", Status.INCOMPLETE, "1 tests did not begin within the time"),
        ("late", Status.INCOMPLETE, "1 tests did not begin within the time"),
        ("lacking", Status.NOT_RUN, "1 not run: needs a tool"),
        ("bad", Status.FAILED, "-m pytest 'test_some.py::test_bad[a b.c]' --seed 3"),
    ],
)
def test_skipped_and_failed_tests_are_reported(tmp_path, monkeypatch, capsys, selection, status, text) -> None:
    part = make_pytest_part(tmp_path, monkeypatch, TESTS, "-k", selection)
    assert (run(tmp_path, [part]) == 0) == (status is Status.PASSED)
    assert history(tmp_path, part) == [status]
    assert text in capsys.readouterr().out


def test_tests_that_the_clock_has_skipped_run_next_and_the_others_are_not_repeated(tmp_path, monkeypatch, capsys):
    tests = "".join(f"def test_{name}(): open('ran', 'a').write('{name}')\n" for name in "abc")
    part = make_pytest_part(tmp_path, monkeypatch, tests, "--seconds", "0.000001")
    assert [run(tmp_path, [part]) for _ in range(3)] == [EXIT_UNFINISHED, EXIT_UNFINISHED, 0]
    assert history(tmp_path, part) == [Status.INCOMPLETE, Status.INCOMPLETE, Status.PASSED]
    assert "3 tests passed" in capsys.readouterr().out
    assert run(tmp_path, [part], "--again") == EXIT_UNFINISHED
    assert (tmp_path / "ran").read_text() == "abca"


def test_a_search_below_its_minimum_goes_on_with_other_seeds_of_the_same_commit(tmp_path, monkeypatch) -> None:
    code = (
        f"import sys; print(*sys.argv[2:], file=open({str(tmp_path / 'seeds')!r}, 'a')); print('completed: 2 rounds')"
    )
    search = script("search", arguments=("-S", "-c", code, "--seed", "17"), completed_min=4, resume_options=("more",))
    total = script("total", after=(search,))
    for commit, status in (("old", EXIT_UNFINISHED), ("new", EXIT_UNFINISHED), ("new", 0)):
        monkeypatch.setattr(runner, "_describe_commit", lambda commit=commit: commit)
        assert run(tmp_path, [total, search]) == status
    assert (tmp_path / "seeds").read_text().splitlines() == ["17", "17", "200017 more"]
    assert history(tmp_path, total) == [Status.NOT_RUN, Status.NOT_RUN, Status.PASSED]


def test_a_part_that_never_ends_between_two_commits_does_not_hold_back_the_next_run(tmp_path, monkeypatch) -> None:
    parts = [script("slow", "print('completed: 1 rounds')", completed_min=2), script("quick")]
    for commit in ("monday", "tuesday", "wednesday"):
        monkeypatch.setattr(runner, "_describe_commit", lambda commit=commit: commit)
        assert run(tmp_path, parts) == EXIT_UNFINISHED
    (attempt,) = load_attempts(tmp_path / (tmp_path / "latest").read_text(), parts[1])
    assert attempt.commit == "wednesday"


def test_a_search_that_reports_no_progress_has_not_passed(tmp_path) -> None:
    assert run(tmp_path, [script("silent", completed_min=1)]) == EXIT_UNFINISHED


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
