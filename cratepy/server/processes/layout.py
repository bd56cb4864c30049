"""Decides how many processes a machine runs, and where each keeps its data.

Process 0 uses the data directory itself, exactly as a single node does. Process *n* uses ``processes/<n>`` below it.
"""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path
from typing import Final

from cratepy import limits
from cratepy.model.settings.node_settings import ConfigError
from cratepy.runtime import portability

#: The most processes of one machine, and the memory that ``--processes auto`` leaves to each.
PROCESSES_MAX: Final = 64
AUTO_PROCESS_MEMORY_BYTES: Final = 2_048 * limits.MIB

_DIRECTORY: Final = "processes"
#: A directory gets this suffix before it is deleted, so that no node ever starts on half of its files.
_REMOVED: Final = ".removed"


def choose_process_count(wanted: str, *, processors: int, memory_bytes: int) -> int:
    """Return the number of processes for the value of ``--processes``, which is a number or ``auto``.

    Raise ConfigError if the value is invalid or would leave each process too little memory.
    """
    if wanted == "auto":
        return max(1, min(processors, memory_bytes // AUTO_PROCESS_MEMORY_BYTES, PROCESSES_MAX))
    if not re.fullmatch(r"[0-9]{1,9}", wanted) or not 1 <= int(wanted) <= PROCESSES_MAX:
        raise ConfigError(f"--processes must be auto or a number from 1 to {PROCESSES_MAX}, got [{wanted}]")
    count = int(wanted)
    if count > 1 and memory_bytes // count < limits.NODE_MEMORY_BYTES_MIN:
        raise ConfigError(
            f"--processes {count} needs {limits.NODE_MEMORY_BYTES_MIN // limits.MIB} MiB of memory for each process, "
            f"and there are {memory_bytes // limits.MIB} MiB in all"
        )
    return count


def get_process_path(data: Path, number: int) -> Path:
    """Return the data directory of a process."""
    return data / _DIRECTORY / str(number) if number else data


def find_further_processes(data: Path) -> list[int]:
    """Return the numbers of the processes other than 0 that have a directory, in ascending order."""
    names = (path.name for path in (data / _DIRECTORY).glob("*") if path.is_dir())
    return sorted(int(name) for name in names if re.fullmatch(r"[1-9][0-9]{0,8}", name))


def create_process_directory(data: Path, number: int) -> None:
    """Create the data directory of a further process durably, unless it exists."""
    get_process_path(data, number).mkdir(parents=True, exist_ok=True)
    _sync_directory(data / _DIRECTORY)
    _sync_directory(data)


def remove_process_directory(data: Path, number: int) -> None:
    """Delete the data directory of a further process. A crash leaves either all of it or none."""
    path = get_process_path(data, number)
    path.rename(path.with_suffix(_REMOVED))
    _sync_directory(path.parent)
    finish_removals(data)


def finish_removals(data: Path) -> None:
    """Delete the files of removed processes, including those that a crash has left behind."""
    for path in (data / _DIRECTORY).glob(f"*{_REMOVED}"):
        shutil.rmtree(path, ignore_errors=True)


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        portability.sync_file(descriptor)
    finally:
        os.close(descriptor)
