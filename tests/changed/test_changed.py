"""Tests the choice of ``make test-changed`` in a small repository of its own."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.changed.__main__ import ROOT, describe_plan, list_pytest_arguments
from tests.changed.budget import make_plan
from tests.changed.changes import Changes, UnknownBase, find_changes
from tests.changed.relevance import CORPUS_TEST, SMOKE_TEST, Candidate, Rank, find_candidates
from tests.changed.sources import Sources
from tests.changed.sql_functions import find_changed_functions
from tests.durations import Durations, FileDuration

FUNCTIONS = """
from cratepy.functions.kernels import negate
def _abs_row(value): return max(value, negate(value))
DECLARATIONS = (Declaration(name="abs", row=_abs_row), Declaration(name="ceil", aliases=("ceiling",), row=round))
"""
FILES = {
    "cratepy/storage/log.py": "",
    "cratepy/storage/shard.py": "from cratepy.storage import (\n    log,\n)",
    "cratepy/server/node.py": "import cratepy.storage.shard",
    "cratepy/functions/kernels.py": "def negate(value): return -value",
    "cratepy/functions/numbers.py": FUNCTIONS,
    "cratepy/types/procedures.txt": "abs ceil ceiling",
    "docs/guide.md": "",
    SMOKE_TEST: "",
    CORPUS_TEST: "",
    "tests/corpus/records/a.jsonl": '{"id": "x", "sql": "SELECT ABS(-1)"}\n{"id": "y", "sql": "SELECT ceil(1)"}\n',
    "tests/test_pages.py": 'PAGES = glob("*.md")',
    "tests/storage/test_log.py": "",
    "tests/storage/test_other.py": "",
    "tests/server/test_node.py": "",
    "tests/server/test_direct.py": "from cratepy.storage.log import Log",
    "tests/server/test_near.py": "from cratepy.storage.shard import Shard",
    "tests/server/test_agents.py": 'post("/log")',
    "tests/server/test_sql.py": 'run("SELECT abs(x)")',
    "tests/server/test_python.py": "abs(1)",
}


def git(root: Path, *arguments: str) -> None:
    settings = ("-c", "user.name=test", "-c", "user.email=test@example.invalid", "-c", "commit.gpgsign=false")
    subprocess.run(["git", *settings, *arguments], cwd=root, check=True, capture_output=True)


def commit(root: Path, files: dict[str, str]) -> None:
    for path, text in files.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text)
    git(root, "add", ".")
    git(root, "commit", "--message", "Change")


@pytest.fixture
def root(tmp_path: Path) -> Path:
    if shutil.which("git") is None:
        pytest.skip("needs git")
    git(tmp_path, "init", "--initial-branch", "main")
    commit(tmp_path, FILES)
    return tmp_path


def rank_after(root: Path, path: str, text: str) -> dict[str, Candidate]:
    """Change a file, and return the candidates other than the smoke test, by their short names."""
    (root / path).write_text(text)
    candidates = find_candidates(find_changes(root), Sources(root))
    assert candidates[0].path == SMOKE_TEST
    return {Path(candidate.path).stem.removeprefix("test_"): candidate for candidate in candidates[1:]}


def test_the_changes_are_those_of_the_branch_and_the_working_tree(root: Path) -> None:
    git(root, "switch", "--create", "work")
    commit(root, {"committed": ""})
    git(root, "switch", "main")
    commit(root, {"of others": ""})
    git(root, "switch", "work")
    (root / "new file").touch()
    (root / "docs/guide.md").unlink()
    assert find_changes(root).paths == ["committed", "docs/guide.md", "new file"]
    assert find_changes(root, "HEAD").paths == ["docs/guide.md", "new file"]
    with pytest.raises(UnknownBase):
        find_changes(root, "missing")


def test_on_a_clean_main_the_changes_are_the_unpushed_commits_or_else_the_last(root: Path) -> None:
    assert find_changes(root).paths == []
    commit(root, {"first": ""})
    commit(root, {"second": ""})
    assert find_changes(root).paths == ["second"]
    git(root, "update-ref", "refs/remotes/origin/main", "HEAD~2")
    assert find_changes(root).paths == ["first", "second"]


def test_without_git_only_the_smoke_test_runs(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    assert rank_after(root, "cratepy/storage/log.py", "x = 1") == {}


def test_tests_are_ranked_by_their_distance_from_a_module(root: Path) -> None:
    candidates = rank_after(root, "cratepy/storage/log.py", "x = 1")
    assert {name: candidate.rank for name, candidate in candidates.items()} == {
        "log": Rank.SUBJECT,
        "direct": Rank.DIRECT_USER,
        "other": Rank.SAME_FOLDER,
        "near": Rank.NEAR_USER,
        "agents": Rank.NEAR_USER,
        "node": Rank.FAR_USER,
    }


def test_a_page_chooses_the_tests_of_pages_and_a_test_itself(root: Path) -> None:
    assert rank_after(root, "docs/guide.md", "text").keys() == {"pages"}
    assert rank_after(root, "tests/server/test_new.py", "")["new"].rank is Rank.ALWAYS


def test_a_kernel_chooses_the_records_and_tests_that_call_its_function(root: Path) -> None:
    candidates = rank_after(root, "cratepy/functions/kernels.py", "def negate(value): return value")
    assert candidates["corpus"].words == {"x"}
    assert (candidates["sql"].rank, candidates["sql"].reason) == (Rank.DIRECT_USER, "calls abs()")
    assert "python" not in candidates


@pytest.mark.parametrize(
    ("old", "new", "names"),
    [
        ("max", "min", {"abs"}),
        ("round", "int", {"ceil", "ceiling"}),
        ("\ndef", "\n# Why.\ndef", set()),
        ("=", "(", set()),
    ],
)
def test_only_the_functions_that_use_the_changed_code_count(root: Path, old: str, new: str, names: set[str]) -> None:
    (root / "cratepy/functions/numbers.py").write_text(FUNCTIONS.replace(old, new))
    assert find_changed_functions(find_changes(root), Sources(root)) == names


def test_a_changed_record_always_runs(root: Path) -> None:
    path = "tests/corpus/records/a.jsonl"
    corpus = rank_after(root, path, FILES[path].replace("ceil(1)", "2"))["corpus"]
    assert (corpus.rank, corpus.words) == (Rank.ALWAYS, {"y"})


def test_the_closest_tests_fill_the_budget_and_the_rest_is_named() -> None:
    ranks = {"changed": Rank.ALWAYS, "subject": Rank.SUBJECT, "huge": Rank.SUBJECT, "near": Rank.NEAR_USER}
    candidates = [Candidate(path, rank, "why", links=1) for path, rank in (ranks | {"far": Rank.FAR_USER}).items()]
    durations = Durations(
        changed=FileDuration(60, {"test": 59}),
        subject=FileDuration(20, {"test": 19}),
        huge=FileDuration(500, {"test": 499}),
        near=FileDuration(15),
        far=FileDuration(10),
    )
    plan = make_plan(candidates, durations, budget_s=100)
    assert list_pytest_arguments(plan) == ["--quick-in=huge=", "changed", "huge", "near", "subject"]
    assert list(describe_plan(plan, files_max=None))[-1].split() == ["far:", "why"]
    assert list_pytest_arguments(make_plan(candidates, durations, budget_s=1)) == ["changed"]


def test_time_that_is_left_goes_to_slow_tests() -> None:
    candidates = [Candidate("near", Rank.NEAR_USER, "why", links=1)]
    durations = Durations(near=FileDuration(10, {"test": 9}))
    assert list_pytest_arguments(make_plan(candidates, durations, budget_s=100)) == ["near"]
    assert list_pytest_arguments(make_plan(candidates, durations, budget_s=10)) == ["--quick-in=near=", "near"]


def test_the_conventions_hold_in_this_checkout() -> None:
    """The choice would silently get worse if the smoke test, the corpus or the declarations of functions moved."""
    sources = Sources(ROOT)
    (module,) = [path for path, text in sources.texts.items() if path.startswith("cratepy/") and 'name="abs"' in text]
    candidates = {found.path: found for found in find_candidates(Changes(ROOT, [module], None, ""), sources)}
    assert SMOKE_TEST in candidates
    assert candidates[CORPUS_TEST].words
    assert "abs" in candidates["tests/execution/engine/test_functions.py"].words
