"""Finds the SQL functions that a change affects. Tests reach them by their names in SQL, so no import leads there."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from typing import Final

from tests.changed.changes import Changes
from tests.changed.sources import Sources

_PACKAGE: Final = "cratepy/functions/"
_FUNCTION_NAMES: Final = "cratepy/types/procedures.txt"


def find_changed_functions(changes: Changes, sources: Sources) -> set[str]:
    """Return the names of the functions whose declarations have changed, or use a definition that has.

    For example, a change of ``_round_half_even`` affects ``_round_row``, which calls it, and so the function ``round``
    in ``Declaration(name="round", row=_round_row)``. That may also stand in a module that imports the changed one.
    """
    names = set()
    for path in changes.paths:
        if not (path.startswith(_PACKAGE) and path.endswith(".py")):
            continue
        module = _parse(changes.read_new(path))
        # Comparing syntax trees ignores comments, and code that has only moved within the file.
        old_code = {ast.dump(node) for node in _list_definitions(_parse(changes.read_old(path)))}
        edited = [node for node in _list_definitions(module) if ast.dump(node) not in old_code]
        affected = _add_dependents(module, edited, set())
        changed_names = {name for node in affected for name in _list_bound_names(node)}
        for user in sources.find_users(path):
            if user.startswith(_PACKAGE):
                affected += _add_dependents(_parse(sources.texts[user]), [], changed_names)
        names.update(name for node in affected for name in _list_declared_names(node))
    return names & set(changes.read_new(_FUNCTION_NAMES).split())


def build_call_pattern(functions: Iterable[str]) -> re.Pattern[str]:
    """Return a pattern for a call of one of the functions in SQL. It does not match a method such as ``.lower()``."""
    return re.compile(rf"(?<![\w.])({'|'.join(map(re.escape, sorted(functions)))})\(", re.IGNORECASE)


def _parse(text: str) -> ast.Module:
    try:
        return ast.parse(text)
    except SyntaxError:  # The tests will report it.
        return ast.parse("")


def _list_definitions(module: ast.Module) -> Iterator[ast.AST]:
    """Yield the top-level statements. Each element of a tuple such as ``DECLARATIONS`` counts as one of its own."""
    for statement in module.body:
        is_tuple = isinstance(statement, ast.Assign | ast.AnnAssign) and isinstance(statement.value, ast.Tuple)
        if is_tuple and any(isinstance(element, ast.Call | ast.Starred) for element in statement.value.elts):
            yield from statement.value.elts
        else:
            yield statement


def _add_dependents(module: ast.Module, edited: list[ast.AST], changed_names: set[str]) -> list[ast.AST]:
    """Return the edited definitions, and all that use them or the changed names, directly or through others."""
    used_names = {node: set(_list_used_names(node)) for node in _list_definitions(module)}
    affected = list(edited)
    while True:
        names = changed_names.union(*map(_list_bound_names, affected))
        dependents = [node for node, used in used_names.items() if used & names and node not in affected]
        if not dependents:
            return affected
        affected += dependents


def _list_bound_names(definition: ast.AST) -> list[str]:
    match definition:
        case ast.FunctionDef(name=name) | ast.ClassDef(name=name):
            return [name]
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
            return [name]
        case _:
            return []


def _list_used_names(definition: ast.AST) -> Iterator[str]:
    for node in ast.walk(definition):
        if isinstance(node, ast.Name):
            yield node.id
        elif isinstance(node, ast.Attribute):
            yield node.attr


def _list_declared_names(definition: ast.AST) -> Iterator[str]:
    """Yield the strings that may name the functions which a definition declares."""
    match definition:
        case ast.Call(args=[ast.Constant(value=str(name)), *_]):  # _trigonometric("sin", …)
            yield name
        case ast.Starred():  # *(_trim(name) for name in ("ltrim", "rtrim"))
            yield from _list_strings(definition)
    for node in ast.walk(definition):
        if isinstance(node, ast.keyword) and node.arg in ("name", "aliases"):  # Declaration(name="ceil", …)
            yield from _list_strings(node)


def _list_strings(tree: ast.AST) -> list[str]:
    return [node.value for node in ast.walk(tree) if isinstance(node, ast.Constant) and isinstance(node.value, str)]
