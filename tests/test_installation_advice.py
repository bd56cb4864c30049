"""No message or page tells users to install cratepy by its name, which on PyPI belongs to another project."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
#: The name after an installer and its other arguments, or with extras. A path or the file of a wheel is neither.
_BY_NAME = re.compile(
    r"""\b(?:pip[3x]?|uv|uv tool|poetry|pdm) (?:install|add|run|download|upgrade)\b"""
    r"""[^`\n;&|#,]*?[\s'"]cratepy(?![-\w/.])"""
    r"|\buvx cratepy\b|(?<![\w/.-])cratepy\[[\w{]"
)


@pytest.mark.parametrize(
    ("text", "is_by_name"),
    [
        ("pip install 'cratepy[ec2]'", True),
        ("python -m pip install --upgrade psycopg cratepy==0.7.0", True),
        ("uv tool install cratepy", True),
        ("It needs cratepy[{extra}].", True),
        ("pip install '.[traces]'", False),
        ("pip install cratepy-*.whl", False),
        ("pip install git+file:///srv/git/cratepy", False),
    ],
)
def test_the_pattern_tells_a_name_from_a_path(text: str, is_by_name: bool) -> None:
    assert bool(_BY_NAME.search(text)) == is_by_name


def test_nothing_advises_to_install_the_package_by_its_name() -> None:
    folders = ("cratepy", "docs", "deploy", "demo", "benchmarks", "harness", ".github")
    paths = [*ROOT.glob("*.md"), ROOT / "Makefile", *(path for one in folders for path in (ROOT / one).rglob("*"))]
    texts = {path: path.read_text(errors="replace") for path in paths if path.is_file() and path.suffix != ".pyc"}
    lines = ((path, line) for path, text in texts.items() for line in text.splitlines() if "cratepy" in line)
    assert [(str(path), line) for path, line in lines if _BY_NAME.search(line)] == []
