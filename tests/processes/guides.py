"""Extracts the examples from the pages of the manual, and runs their shell commands."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import textwrap
from pathlib import Path

from harness.processes import Node


def blocks(page: str, language: str) -> list[str]:
    """Return the code blocks in a language of a page below ``docs/``, including those inside lists."""
    text = (Path(__file__).parents[2] / "docs" / page).read_text()
    found = re.findall(rf"^ *```{language}\n(.*?)^ *```", text, re.DOTALL | re.MULTILINE)
    return [textwrap.dedent(block) for block in found]


def sql_blocks(page: str) -> list[list[str]]:
    """Return the statements of each SQL block of a page, without comments."""
    scripts = (re.sub(r"(^| +)-- .*", "", block, flags=re.MULTILINE) for block in blocks(page, "sql"))
    return [[part.strip() for part in script.split(";\n") if part.strip()] for script in scripts]


def run_shell(script: str, node: Node, directory: Path) -> str:
    """Run a shell example with the node's ports in place of the default ones, and return its output."""
    script = script.replace("http://127.0.0.1:4200", node.url).replace("-p 5432", f"-p {node.psql_port}")
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    done = subprocess.run(
        ["bash", "-ec", script], cwd=directory, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
