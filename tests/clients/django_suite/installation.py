"""Locates Django's source distribution, which ``make django-tests`` installs, and runs commands with it."""

import os
import subprocess
from pathlib import Path

HERE = Path(__file__).parent
INSTALLED = HERE.parents[2] / ".drivers" / "django-tests"


def is_installed() -> bool:
    return (INSTALLED / ".installed").exists()


def run_django(arguments: list[str], directory: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run a script with the Python that has Django. Its ``stdout`` has both streams of output."""
    return subprocess.run(
        [INSTALLED / "bin" / "python", *arguments],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(HERE)} | variables,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
