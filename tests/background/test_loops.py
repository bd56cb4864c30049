"""Finds the endless loops in the source that do not run under the supervisor."""

import ast
from pathlib import Path

from tests.background.unsupervised import HOSTS, NESTED, STOPPING

ROOT = Path(__file__).parents[2]
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def walk_own_code(node):
    """Yield the nodes below a node, apart from those of nested functions."""
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, (*_FUNCTIONS, ast.Lambda)):
            yield child
            yield from walk_own_code(child)


def list_functions(node, prefix=""):
    for child in ast.iter_child_nodes(node):
        is_named = isinstance(child, (*_FUNCTIONS, ast.ClassDef))
        if isinstance(child, ast.AsyncFunctionDef):
            yield prefix + child.name, child
        yield from list_functions(child, f"{prefix}{child.name}." if is_named else prefix)


def is_endless(node):
    if isinstance(node, ast.While) and isinstance(node.test, ast.Constant):
        return not any(isinstance(one, ast.Return | ast.Break | ast.Yield) for one in walk_own_code(node))
    return isinstance(node, ast.Attribute) and node.attr == "sleep_forever"


def read_functions():
    return {
        f"{'.'.join(path.relative_to(ROOT / 'cratepy').with_suffix('').parts)}:{name}": function
        for path in (ROOT / "cratepy").rglob("*.py")
        if "async def" in (text := path.read_text(encoding="utf-8"))
        for name, function in list_functions(ast.parse(text))
    }


def test_every_endless_loop_is_the_supervisors_or_is_listed():
    functions = read_functions()
    endless = {name for name, function in functions.items() if any(map(is_endless, walk_own_code(function)))}
    assert len(endless) > 10
    assert {name for name in endless - STOPPING - HOSTS - NESTED if not name.startswith("runtime.background:")} == set()
    assert (STOPPING | HOSTS | NESTED) - functions.keys() == set()


def test_the_manual_names_the_modules_whose_tasks_stop_the_node():
    page = (ROOT / "docs/architecture/coordination.md").read_text(encoding="utf-8")
    assert {name for name in STOPPING if f"`{name.split(':')[0]}`" not in page} == set()
