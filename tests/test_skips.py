"""Tests that only the listed reasons let a test be skipped."""

import re
import subprocess
import sys
from pathlib import Path

TESTS = """
import pytest
def test_listed(): pytest.skip("needs curl")
def test_expected(): pytest.xfail("a known fault")
def test_called(): pytest.skip("needs more thought")
@pytest.mark.skip
def test_marked(): pass
@pytest.mark.parametrize("case", [])
def test_empty(case): pass
"""


def test_a_skip_that_is_not_listed_fails(tmp_path):
    (tmp_path / "test_some.py").write_text(TESTS)
    (tmp_path / "test_module.py").write_text("import pytest; pytest.importorskip('absent')")
    options = ["--disable-plugin-autoload", "-p", "tests.skips", "--continue-on-collection-errors", tmp_path]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=Path(__file__).parents[1],
        capture_output=True,
        text=True,
        check=False,
    )
    failed = re.findall(r"^(?:FAILED|ERROR) \S*test_([a-z]+)", done.stdout, re.MULTILINE)
    assert sorted(failed) == ["called", "empty", "marked", "module"], done.stdout
    assert "1 skipped, 1 xfailed" in done.stdout
    assert done.returncode == 1
