"""Checks the pinned dependencies of the container image, without building it."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from cratepy import __version__

ROOT = Path(__file__).parents[2]
CONSTRAINTS = ROOT / "deploy/constraints.txt"
CONTAINERFILE = (ROOT / "deploy/Containerfile").read_text()
PINNED = "--constraint /source/constraints.txt"
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def read_pins() -> dict[str, str]:
    """Return the version of each package. A range, a URL or an option of pip fails the test."""
    pins = {}
    for line in CONSTRAINTS.read_text().splitlines():
        if not line.startswith("#"):
            assert re.fullmatch(r"[\w.-]+==[\w.]+", line)
            name, version = line.split("==")
            pins[canonicalize_name(name)] = version
    return pins


def list_requirements() -> list[Requirement]:
    """Return the requirements of cratepy and of the extras that the image installs."""
    texts = list(PROJECT["dependencies"])
    for extra in ",".join(re.findall(r"/source\[(.+?)\]", CONTAINERFILE)).split(","):
        texts += PROJECT["optional-dependencies"][extra]
    return [Requirement(text) for text in texts]


def test_each_requirement_has_a_pin_that_satisfies_it():
    pins = read_pins()
    for requirement in list_requirements():
        name = canonicalize_name(requirement.name)
        assert name in pins, "run make pins"
        assert pins[name] in requirement.specifier, f"run make pins for {name}"


def test_each_installation_in_the_image_uses_the_pins():
    assert len(re.findall("pip (?:install|wheel)", CONTAINERFILE)) == CONTAINERFILE.count(PINNED) > 0
    copied = " ".join(re.findall(r"^COPY (?!--from)(.+) \S+$", CONTAINERFILE, re.MULTILINE)).split()
    assert "deploy/constraints.txt" in copied
    assert {f"!{path}" for path in copied} <= set((ROOT / ".dockerignore").read_text().split())


def test_the_image_has_the_python_that_the_project_requires():
    version = (ROOT / ".python-version").read_text().strip()
    assert PROJECT["requires-python"] == f">={version}"
    assert set(re.findall(r"^FROM python:([\d.]+)", CONTAINERFILE, re.MULTILINE)) == {version}


def test_the_package_has_the_version_that_nodes_report_and_a_page_for_it():
    assert PROJECT["version"] == __version__
    assert (ROOT / f"docs/releases/{__version__}.md").exists()
