"""Tests that the code which reads segments has no nested function that calls itself.

Such a function is a reference cycle with everything that it uses, which keeps deleted files mapped until a collection.
"""

from __future__ import annotations

import ast
from pathlib import Path

import cratepy

#: These use only plans, definitions or values that were copied.
_HARMLESS = {
    "_change_key.edit",
    "_change_key.edit_all",
    "_compile_bind.replace_operands",
    "_shred_sparse.note",
    "flatten_columns.parts",
    "rewrite_asof_joins.rewrite",
    "split_windows.rewrite",
    "with_frame_sizes.rewrite",
}


def _list_functions(tree: ast.AST) -> list[ast.FunctionDef | ast.AsyncFunctionDef]:
    functions = (node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))
    return [function for function in functions if function is not tree]


def test_no_nested_function_refers_to_itself() -> None:
    root = Path(cratepy.__file__).parent
    found = {
        f"{outer.name}.{inner.name}"
        for package in ("execution", "shards", "storage")
        for path in (root / package).rglob("*.py")
        for outer in _list_functions(ast.parse(path.read_text(encoding="utf-8")))
        for inner in _list_functions(outer)
        if any(isinstance(node, ast.Name) and node.id == inner.name for node in ast.walk(inner))
    }
    assert found <= _HARMLESS
