"""docs/reference/checks.md and the console know exactly the checks that the code can report.

Many checks have a row only while they fail, so their ids are read from the source and not from a running node.
"""

from __future__ import annotations

import ast
import inspect
import re
from pathlib import Path

import pytest

from cratepy.execution.system import checks

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs" / "reference" / "checks.md"
#: These ids were released in both tables, and programs select by them.
SHARED_IDS = set(range(101, 107))
FUNCTIONS = {node.name: node for node in ast.parse(inspect.getsource(checks)).body if isinstance(node, ast.FunctionDef)}


def find_checks(function: str) -> set[tuple[int, int]]:
    """Return the id and severity of each check that a function builds, itself or through those that it calls."""
    found: set[tuple[int, int]] = set()
    for node in ast.walk(FUNCTIONS[function]):
        match node:
            case ast.Call(ast.Name("Check" | "_report"), [ast.Constant(int(check_id)), ast.Name(severity), *_]):
                found.add((check_id, getattr(checks, severity)))
            case ast.Call(ast.Name("_check_tables"), [ast.Constant(int(check_id)), *_]):
                found.add((check_id, checks.MEDIUM))
            case ast.Tuple([ast.Constant(int(check_id)), *_]) if function == "_check_watermarks":
                found.add((check_id, checks.HIGH))
            case ast.Call(ast.Name("Check")):
                assert function == "_check_watermarks", f"{function} builds a check whose id this test cannot read"
            case ast.Call(ast.Name(called)) if called in FUNCTIONS:
                found |= find_checks(called)
    return found


@pytest.mark.parametrize(("table", "heading"), [("checks", "Cluster checks"), ("node_checks", "Node checks")])
def test_the_page_has_each_check_with_its_severity_meaning_and_remedy(table: str, heading: str) -> None:
    section = PAGE.read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (\d+) \| (\d) \| [^|]+ \| [^|]+ \|$", section, re.MULTILINE)
    listed = [(int(check_id), int(severity)) for check_id, severity in rows]
    assert listed
    assert listed == sorted(find_checks(checks.PROVIDERS[table].__name__))


def find_ids(table: str) -> set[int]:
    return {check_id for check_id, _ in find_checks(checks.PROVIDERS[table].__name__)}


def test_no_further_id_has_two_meanings() -> None:
    assert find_ids("checks") & find_ids("node_checks") == SHARED_IDS


def test_a_text_that_names_a_shared_id_says_which_table_it_means() -> None:
    mention = re.compile(r"checks?\s+(\d+)(\s+of\s+`?sys\.(?:node_)?checks)?")
    ambiguous = []
    for pattern in ("*.md", "docs/**/*.md", "deploy/**/*.yml", "cratepy/**/*.py"):
        for path in ROOT.glob(pattern):
            text = path.read_text().lower()
            for found in mention.finditer(text):
                check_id, table = found.groups()
                has_scope = text[: found.start()].rstrip().endswith(("node", "cluster"))
                if int(check_id) in SHARED_IDS and not has_scope and not table:
                    ambiguous.append(f"{path.relative_to(ROOT)}: {check_id}")
    assert ambiguous == [], 'write "cluster check" or "node check"'


@pytest.mark.parametrize(("table", "scope"), [("checks", "cluster"), ("node_checks", "node")])
def test_the_console_has_advice_for_each_check(table: str, scope: str) -> None:
    source = (ROOT / "cratepy/server/console/src/views/checks.jsx").read_text()
    advice = source.partition(f"\n  {scope}: {{\n")[2].partition("\n  },")[0]
    advised = {int(check_id) for check_id in re.findall(r"^ +(\d+):", advice, re.MULTILINE)}
    assert advised - {0} == find_ids(table)  # The console shows sys.cluster_health under the id 0.
