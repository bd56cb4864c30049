"""Makes it safe for two threads to import a package and one of its modules at the same time.

Python locks a module before it imports the module's package, and does not wait for a package that another thread is
still importing. If one thread imports ``datafusion`` while another imports ``datafusion.user_defined``, each needs the
other's lock, and both fail with an ImportError about a partially initialized module. A node imports many libraries on
first use and on any thread, so it takes the locks in one order: the package's first.
"""

from __future__ import annotations

import importlib
from typing import Any


def import_packages_first() -> None:
    """Make every later import in this process wait until the module's package is complete.

    The public hooks of the import system run after the module's lock is taken, so this wraps the function that takes
    it. The interpreter calls that only for a module that is not loaded yet.
    """
    bootstrap: Any = importlib.import_module("importlib._bootstrap")
    find_and_load = bootstrap._find_and_load

    def find_and_load_after_package(name: str, *arguments: Any, **options: Any) -> Any:
        if package := name.rpartition(".")[0]:
            # Without a list of names, this would also import a top-level package that `sql.parse.tokenizer` avoids.
            __import__(package, fromlist=("__name__",))
        return find_and_load(name, *arguments, **options)

    bootstrap._find_and_load = find_and_load_after_package
