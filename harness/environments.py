"""Makes virtual environments with a plain ``pip install .``: one for the working tree, and one for each earlier commit.

They are kept in ``build/installs``. That needs only the standard library, so ``python -m harness.environments`` can
install the working tree while the environment for development is still being made.
"""

from __future__ import annotations

import fcntl
import functools
import hashlib
import importlib.metadata
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
INSTALLS: Final = ROOT / "build" / "installs"
#: What a wheel is built from.
_SOURCES: Final = ("pyproject.toml", "README.md", "LICENSE", "NOTICE", "cratepy")
_NOT_SOURCES: Final = shutil.ignore_patterns("__pycache__", "node_modules")


class InstallFailed(Exception):
    """pip or venv has failed. The message has their output."""


@functools.cache
def install(commit: str | None, extra: str | None = None) -> Path:
    """Return the Python of an environment that has this commit, or the working tree, and its dependencies.

    An installation with an extra has its own environment, so that the plain one never gets that extra's packages.
    """
    name = "working-tree" if commit is None else _run("git", "rev-parse", "--short=12", f"{commit}^{{commit}}").strip()
    name += f"-{extra}" if extra else ""
    environment = INSTALLS / name
    INSTALLS.mkdir(parents=True, exist_ok=True)
    with (INSTALLS / f"{name}.lock").open("w") as lock, tempfile.TemporaryDirectory(prefix="install-") as temporary:
        fcntl.flock(lock, fcntl.LOCK_EX)
        # pip builds in the source directory, and would pack the deleted modules that an earlier build has left there.
        source = Path(temporary) / "source"
        _copy_sources(commit, source)
        _update(environment, source, extra)
    return environment / "bin" / "python"


def install_other_versions(commit: str) -> list[Path]:
    """Install the libraries of which a commit needs another version than this environment has. Return their files.

    For example, release 0.6.0 cannot start with a later sqlglot. This is much quicker than a whole environment.
    """
    from packaging.requirements import Requirement  # Only the environment for development has it.

    installed = {package.name.lower(): package.version for package in importlib.metadata.distributions()}
    files: list[Path] = []
    for text in tomllib.loads(_run("git", "show", f"{commit}:pyproject.toml"))["project"]["dependencies"]:
        needed = Requirement(text)
        version = installed.get(needed.name.lower())
        if version is not None and version not in needed.specifier:
            files += _install_library(text, with_dependencies=bool(needed.extras)).iterdir()
    return [path for path in files if path.name not in ("bin", "__pycache__")]


def _install_library(requirement: str, *, with_dependencies: bool) -> Path:
    """Return a directory that has this library, and install it there first if necessary."""
    directory = INSTALLS / f"library-{hashlib.sha256(f'{sys.version} {requirement}'.encode()).hexdigest()[:12]}"
    INSTALLS.mkdir(parents=True, exist_ok=True)
    with directory.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            with tempfile.TemporaryDirectory(dir=INSTALLS) as temporary:
                target = Path(temporary) / "library"
                options = ("--disable-pip-version-check", *(() if with_dependencies else ("--no-deps",)))
                _run(sys.executable, "-m", "pip", "install", *options, "--target", target, requirement)
                target.rename(directory)
    return directory


def _copy_sources(commit: str | None, directory: Path) -> None:
    directory.mkdir()
    if commit is not None:
        archive = directory.with_suffix(".tar")
        _run("git", "archive", "--output", archive, commit)
        _run("tar", "--extract", "--file", archive, "--directory", directory)
        return
    for name in _SOURCES:
        if (ROOT / name).is_dir():
            shutil.copytree(ROOT / name, directory / name, ignore=_NOT_SOURCES)
        else:
            shutil.copy(ROOT / name, directory)


def _update(environment: Path, source: Path, extra: str | None) -> None:
    """Install the source unless the environment has it. Start afresh if the dependencies may have changed."""
    stamp, python = environment / "installed.txt", environment / "bin" / "python"
    base = hashlib.sha256(f"{sys.version} {environment}".encode() + (source / "pyproject.toml").read_bytes())
    wanted = [base.hexdigest(), _hash_files(source / "cratepy")]
    found = stamp.read_text().split() if stamp.exists() else []
    if found == wanted:
        return
    print(f"installing into {environment} …", file=sys.stderr, flush=True)
    stamp.unlink(missing_ok=True)
    if found[:1] != wanted[:1]:
        _run(sys.executable, "-m", "venv", "--clear", environment)
    _run(python, "-P", "-m", "pip", "install", "--disable-pip-version-check", f"{source}[{extra}]" if extra else source)
    stamp.write_text("\n".join(wanted))


def _hash_files(directory: Path) -> str:
    digest = hashlib.sha256()
    for path in sorted(path for path in directory.rglob("*") if path.is_file()):
        digest.update(f"{path.relative_to(directory)} {path.stat().st_size} ".encode() + path.read_bytes())
    return digest.hexdigest()


def _run(*command: str | Path) -> str:
    """Run a command without PYTHONPATH, through which pip would take other packages for installed ones."""
    done = subprocess.run(["env", "-u", "PYTHONPATH", *command], cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise InstallFailed(f"{' '.join(map(str, command))}\n{done.stdout[-3000:]}{done.stderr[-3000:]}")
    return done.stdout


if __name__ == "__main__":
    install(None)
