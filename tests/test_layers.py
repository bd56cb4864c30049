"""Every folder has a place in the order of imports. ``make layers`` does not notice one that is left out."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[1]


def test_the_folders_of_each_package_are_ordered() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    ordered = {
        ROOT.joinpath(*container.split("."), name)
        for contract in project["tool"]["importlinter"]["contracts"]
        for container in contract.get("containers", ())
        for name in re.findall(r"\w+", " ".join(contract["layers"]))
    }
    folders = [path.parent for path in (ROOT / "cratepy").glob("*/*/**/__init__.py")]
    parents = [folder.parent for folder in folders]
    with_siblings = {folder for folder in folders if parents.count(folder.parent) > 1}
    assert with_siblings
    assert with_siblings - ordered == set()
