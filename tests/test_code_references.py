"""The design documents and the docstrings name only code that exists. The sources are parsed, not imported."""

from __future__ import annotations

import ast
import builtins
import re
import sys
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PACKAGE = ROOT / "cratepy"
PAGES = [*ROOT.glob("CONTRIBUTING.md"), *ROOT.glob("docs/architecture/**/*.md"), *ROOT.glob("docs/decisions/*.md")]
#: Dotted names that start like this are SQL or files of a shard, not Python.
NOT_PYTHON = ("sys.", "excluded.", "text.")
ROLE = re.compile(r":(?:mod|class|func|meth|attr|data|exc):`~?([^`]+)`")

#: The names that a module or class defines, each with the statement that defines it.
Scope = dict[str, ast.AST]


@cache
def _sources() -> dict[Path, str]:
    folders = ("cratepy", "tests", "harness", "benchmarks", "demo")
    paths = [path for folder in folders for path in (ROOT / folder).rglob("*.py") if path != Path(__file__)]
    return {path: path.read_text(encoding="utf-8") for path in paths}


@cache
def _words() -> frozenset[str]:
    """Return every word of the sources. A name without a dot is too ambiguous for a stricter check."""
    return frozenset(re.findall(r"\w+", "\n".join([*_sources().values(), (ROOT / "Makefile").read_text()])))


@cache
def _product_sources() -> dict[Path, str]:
    return {path: source for path, source in _sources().items() if path.is_relative_to(PACKAGE)}


@cache
def _is_string_literal(text: str) -> bool:
    """Return True if the product has this name as a string, as for a setting, a file on disk or a line of EXPLAIN."""
    return any(f'"{text}"' in source or f'"{text}[' in source for source in _product_sources().values())


def _is_standard(name: str) -> bool:
    """Return True if the name starts with a builtin, or with a standard module that none of ours shadows."""
    first, dot, _ = name.partition(".")
    is_module = first in sys.stdlib_module_names and not (PACKAGE / first).exists()
    return hasattr(builtins, first) or (bool(dot) and is_module)


def _definitions(statements: Iterable[ast.AST]) -> Iterator[tuple[str, ast.AST]]:
    for node in statements:
        match node:
            case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
                yield node.name, node
            case ast.Name(ctx=ast.Store()):
                yield node.id, node
            case ast.alias():
                yield node.asname or node.name.partition(".")[0], node
            case _:
                yield from _definitions(ast.iter_child_nodes(node))


@cache
def _module_scope(path: Path) -> Scope:
    return dict(_definitions(ast.parse(_sources()[path]).body))


@cache
def _class_files() -> dict[str, list[Path]]:
    files: dict[str, list[Path]] = {}
    for path, source in _product_sources().items():
        for name in re.findall(r"\nclass (\w+)", source):
            files.setdefault(name, []).append(path)
    return files


def _classes(name: str) -> list[ast.AST]:
    """Return the product's classes of this name."""
    return [_module_scope(path)[name] for path in _class_files().get(name, ())]


@cache
def _members(node: ast.AST) -> Scope:
    """Return the methods, fields and instance attributes of a class, including those that it inherits."""
    if not isinstance(node, ast.ClassDef):
        return {}
    members: Scope = {}
    for base in node.bases:
        for parent in _classes(ast.unparse(base).partition("[")[0]):
            members |= {} if parent is node else _members(parent)
    for child in ast.walk(node):
        if isinstance(child, ast.Attribute) and isinstance(child.ctx, ast.Store) and ast.unparse(child.value) == "self":
            members[child.attr] = child
    return members | dict(_definitions(node.body))


def _defines(scope: Scope, names: list[str]) -> bool:
    """Return True if the scope itself defines the first name, and each further name is a member of the one before."""
    if not names:
        return True
    node = scope.get(names[0])
    return node is not None and not isinstance(node, ast.alias) and _defines(_members(node), names[1:])


def _is_in_folder(folder: Path, names: list[str]) -> bool:
    """Return True if the names lead from the folder to a package, a module or something that a module defines."""
    if not names:
        return True
    if (folder / names[0] / "__init__.py") in _sources():
        return _is_in_folder(folder / names[0], names[1:])
    if (module := folder / f"{names[0]}.py") in _sources():
        return _defines(_module_scope(module), names[1:])
    return (package := folder / "__init__.py") in _sources() and _defines(_module_scope(package), names)


def _is_code(dotted: str) -> bool:
    """Return True for a full dotted name, with or without ``cratepy.``, and for a class or ``Class.member``."""
    names = dotted.split(".")
    return (
        _is_in_folder(PACKAGE, names)
        or _is_in_folder(ROOT, names)
        or any(_defines(_members(node), names[1:]) for node in _classes(names[0]))
    )


def _is_path(path: str) -> bool:
    """Return True for a path from the repository's root or from ``cratepy/``, and for the bare name of a module."""
    if "/" not in path:
        return any(source.name == path for source in _sources())
    return (ROOT / path).exists() or (PACKAGE / path).exists()


def _is_valid_span(span: str) -> bool:
    """Return False if the text between backticks has the form of a reference, and its target does not exist."""
    if re.fullmatch(r"[a-z]\w*/[\w./-]*", span):
        return _is_path(span)
    if span.endswith(".py") or not re.fullmatch(r"[A-Za-z_]\w*(\.\w+)*", span):
        return True
    if re.fullmatch(r"[A-Z][a-z]+([A-Z][a-z]+)+", span):
        return _is_code(span) or _is_string_literal(span)
    if "." not in span:
        return "_" not in span or span in _words()
    if _is_code(span) or _is_standard(span):
        return True
    return span.startswith(NOT_PYTHON) or (ROOT / span).exists() or _is_string_literal(span)


def _broken_in_page(text: str) -> list[str]:
    """Return the broken references of a Markdown page: names between backticks, and Python files anywhere."""
    prose = re.sub(r"```.*?```", "", text, flags=re.DOTALL)
    spans = [span for span in re.findall(r"`([^`]+)`", prose) if not _is_valid_span(span)]
    files = re.findall(r"(?<![\w./])\w[\w/]*\.py\b", text)
    return sorted({*spans, *(file for file in files if not _is_path(file))})


def _is_valid_role(target: str, path: Path) -> bool:
    """Return True if the target of a role such as ``:func:`` can be found from the module at this path."""
    names, scope = target.split("."), _module_scope(path)
    is_imported = isinstance(scope.get(names[0]), ast.alias)
    return (
        _defines(scope, names)
        or _is_code(target)
        or _is_in_folder(path.parent, names)
        or any(_defines(_members(node), names) for node in scope.values())
        or (is_imported and names[0] not in _class_files())
        or _is_standard(target)
    )


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_a_page_names_only_code_that_exists(page: Path) -> None:
    assert _broken_in_page(page.read_text(encoding="utf-8")) == []


def test_docstrings_name_only_code_that_exists() -> None:
    assert [
        f"{path.relative_to(ROOT)}: {target}"
        for path, source in _sources().items()
        for target in ROLE.findall(source)
        if not _is_valid_role(target, path)
    ] == []


def test_broken_references_in_a_page_are_found() -> None:
    valid = ["storage.shard", "cratepy.storage.shard.Shard.write", "Shard.write", "ShardCore", "storage/shard.py"]
    valid += ["tests/crash", "shard.py", "translog.durability", "sys.jobs", "STEP_ROWS_MAX", "count(*)", "/dev/shm"]
    broken = ["storage.shart", "storage.shard.Shard.wrote", "Shard.wrote", "ShardCorr", "storage/shart.py", "shart.py"]
    broken += ["tests/crush", "storage/cores", "core.shard_core", "storage.shard.ShardCore", "STEP_ROWS_MAXIMUM"]
    assert _broken_in_page(" ".join(f"`{span}`" for span in valid + broken)) == sorted(broken)
    assert _broken_in_page("```\nstorage/shard.py -> storage/shart.py\n```") == ["storage/shart.py"]


def test_broken_references_in_a_docstring_are_found() -> None:
    valid = ["Shard", "write", "Shard.write", "ShardCore", "store", "cratepy.storage.store", "os.fsync", "bytes"]
    broken = ["Shart", "wrote", "Shard.wrote", "ShardCore.wrote", "cratepy.storage.stare", "types.stare"]
    assert [target for target in valid + broken if not _is_valid_role(target, PACKAGE / "storage/shard.py")] == broken
