"""Finds the files that differ from the main branch, and their earlier texts."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path


class UnknownBase(Exception):
    """The commit to compare with does not exist."""


@dataclass(frozen=True, slots=True)
class Changes:
    """The changed files of a checkout, including new and deleted ones."""

    root: Path
    #: Relative to the root.
    paths: Sequence[str]
    #: The commit that the files are compared with. Without one, each file counts as changed in every line.
    base: str | None
    #: Tells the user what was compared, such as "since main".
    description: str

    def read_new(self, path: str) -> str:
        file = self.root / path
        return file.read_text(encoding="utf-8", errors="replace") if file.is_file() else ""

    def read_old(self, path: str) -> str:
        if self.base is None:
            return ""
        return _run_git(self.root, "show", f"{self.base}:./{path}") or ""


def find_changes(root: Path, base: str | None = None) -> Changes:
    """Return the uncommitted and untracked files, and those of the commits since this branch left ``base`` or main.

    If there are none and no base is given, return the files of the last commit.
    """
    if base is not None:
        fork = _run_git(root, "merge-base", "HEAD", "--end-of-options", base)
        if fork is None:
            raise UnknownBase(f"git finds no commit {base} that has a common history with this one")
        return _compare(root, fork.strip(), f"since {base}")
    if not (root / ".git").exists() or not _is_commit(root, "HEAD"):
        return Changes(root, [], None, "that are known without git (name them with --files)")
    # On main itself, only the commits that have not been pushed are of interest.
    branch = (_run_git(root, "branch", "--show-current") or "").strip()
    mains = [name for name in ("main", "origin/main") if name != branch and _is_commit(root, name)]
    # Given both, git returns the later of the two points at which this branch has left them.
    fork = _run_git(root, "merge-base", "HEAD", *mains) if mains else None
    if fork is None:
        changes = _compare(root, "HEAD", "since the last commit")
    else:
        changes = _compare(root, fork.strip(), f"since {fork[:8]}, where this branch left {' and '.join(mains)}")
    if not changes.paths and _is_commit(root, "HEAD~1"):
        return _compare(root, "HEAD~1", "in the last commit, since nothing else differs")
    return changes


def _compare(root: Path, base: str, description: str) -> Changes:
    # A moved file counts under both names, because some module may still import the old one.
    tracked = _run_git(root, "diff", "--name-only", "--no-renames", "-z", base, "--") or ""
    untracked = _run_git(root, "ls-files", "--others", "--exclude-standard", "-z") or ""
    paths = {path for path in (tracked + untracked).split("\0") if path and not (root / path).is_dir()}
    return Changes(root, sorted(paths), base, description)


def _is_commit(root: Path, name: str) -> bool:
    return _run_git(root, "rev-parse", "--verify", "--quiet", f"{name}^{{commit}}") is not None


def _run_git(root: Path, *arguments: str) -> str | None:
    """Return git's output, or None if it fails or is not installed."""
    try:
        done = subprocess.run(["git", *arguments], cwd=root, capture_output=True, check=True)
    except OSError, subprocess.CalledProcessError:
        return None
    return done.stdout.decode(errors="replace")
