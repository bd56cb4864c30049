"""docs/reference/checks.md lists exactly the checks that the code can report.

Many checks have a row only while they fail, so their ids are read from the source and not from a running node.
"""

from __future__ import annotations

import ast
import inspect
import re
from pathlib import Path

import pytest

from cratepy.execution.system import checks

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "checks.md"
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
