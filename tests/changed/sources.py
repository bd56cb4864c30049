"""Finds which Python files use a file. It searches their texts, because importing or parsing them would take long."""

from __future__ import annotations

import re
from collections import defaultdict
from pathlib import Path, PurePosixPath
from typing import Final

_FOLDERS: Final = ("cratepy", "tests", "harness", "benchmarks", "demo")
_FROM_IMPORT: Final = re.compile(r"^ *from ([\w.]+) import (\([^)]*\)|.*)", re.MULTILINE)
_PLAIN_IMPORT: Final = re.compile(r"^ *import ([\w.]+)", re.MULTILINE)


class Sources:
    """The Python files of a checkout. All paths are relative to its root."""

    def __init__(self, root: Path) -> None:
        files = sorted(file for folder in _FOLDERS for file in (root / folder).rglob("*.py"))
        self.texts = {file.relative_to(root).as_posix(): file.read_text("utf-8", errors="replace") for file in files}
        self.tests = [path for path in self.texts if is_test(path)]
        self._importers = defaultdict[str, set[str]](set)
        for path, text in self.texts.items():
            for module in _list_imports(text):
                self._importers[module].add(path)

    def find_users(self, path: str) -> set[str]:
        """Return the files that import a module, or that name a file of another kind, such as a page or a golden."""
        if path.endswith(".py"):
            module = path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
            return self._importers[module]
        file = PurePosixPath(path)
        # Many folders have a README.md, and a test that names no folder means the one in the root.
        name = "/".join(file.parts[-2:]) if file.name == "README.md" else file.name
        return {user for user, text in self.texts.items() if f'"{name}"' in text or f'/{name}"' in text}

    def list_tests_in(self, folder: PurePosixPath) -> list[str]:
        """Return the files of tests that are directly in the folder."""
        return [test for test in self.tests if test.rpartition("/")[0] == str(folder)]


def is_test(path: str) -> bool:
    return path.startswith("tests/") and path.endswith(".py") and path.rpartition("/")[2].startswith("test_")


def _list_imports(text: str) -> list[str]:
    """Return the modules that a text may import. ``from a import b`` gives both ``a`` and ``a.b``."""
    modules = _PLAIN_IMPORT.findall(text)
    for package, names in _FROM_IMPORT.findall(text):
        modules += [package, *(f"{package}.{name}" for name in re.findall(r"\w+", names))]
    return modules
