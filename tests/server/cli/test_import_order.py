"""Tests that two threads can import a package and one of its modules at the same time."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Final

import cratepy

#: The package starts the second thread, and gives it time to lock the module that the package needs next.
PACKAGE: Final = """
import __main__
BASE = 1
__main__.second.start()
__main__.second.join(0.3)
from library.part import VALUE
"""
PROGRAM: Final = """
import importlib, sys, threading
from cratepy.server.cli.import_order import import_packages_first

import_packages_first()
sys.path.insert(0, sys.argv[1])
found = []
second = threading.Thread(target=lambda: found.append(importlib.import_module("library.part").VALUE))
import library
second.join()
assert found == [2]
"""


def test_a_module_is_imported_only_once_its_package_is_complete(tmp_path: Path) -> None:
    package = tmp_path / "library"
    package.mkdir()
    (package / "__init__.py").write_text(PACKAGE)
    (package / "part.py").write_text("from library import BASE\nVALUE = BASE + 1")
    subprocess.run([sys.executable, "-c", PROGRAM, tmp_path], cwd=Path(cratepy.__file__).parents[1], check=True)
