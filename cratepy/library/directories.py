"""Decides where the nodes of ``cratepy.start`` keep their data, so that a directory can be opened again.

One node uses the directory itself, as ``cratepy start`` does. Several use ``node-1``, ``node-2`` and so on, and the
file ``cluster.json`` records their number and the name of their cluster. The ports are new at every start.
"""

from __future__ import annotations

import json
import secrets
import tempfile
from pathlib import Path
from typing import Final

from cratepy.library.exceptions import StartFailed
from cratepy.library.launcher import Cluster
from cratepy.runtime import portability

_RECORD: Final = "cluster.json"
#: The default of the setting ``cluster.name``.
_SINGLE_NAME: Final = "crate"


def prepare_cluster(path: Path | None, size: int | None, settings: tuple[str, ...]) -> Cluster:
    """Return the stopped cluster that has its data in ``path``, or in a temporary directory if that is None.

    A ``size`` of None stands for the number of nodes that the directory has, and for one if it is new. Raises
    StartFailed if the directory has another number.
    """
    if path is None:
        return Cluster(Path(tempfile.mkdtemp(prefix="cratepy-")), size or 1, settings, is_temporary=True)
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    name, found = _read_record(path) or _create_record(path, size or 1)
    if size not in (None, found):
        raise StartFailed(f"{path} holds a cluster with nodes={found}, so it cannot be opened with nodes={size}")
    cluster = Cluster(path, found, settings, name=name)
    if found == 1:
        cluster.nodes[0].data = cluster.nodes[0].log_directory = path
    return cluster


def _read_record(path: Path) -> tuple[str, int] | None:
    """Return the name and the size of the cluster in a directory, or None if the directory has none."""
    if not (path / _RECORD).exists():
        return (_SINGLE_NAME, 1) if (path / "nodes").exists() else None
    try:
        record = json.loads((path / _RECORD).read_bytes())
        return record["name"], record["nodes"]
    except (ValueError, LookupError, TypeError) as error:
        raise StartFailed(f"{path / _RECORD} does not describe a cluster of cratepy") from error


def _create_record(path: Path, size: int) -> tuple[str, int]:
    """Name a new cluster, and return its name and size. The nodes sync the directory when they start."""
    if size == 1:
        return _SINGLE_NAME, 1
    name = f"local-{secrets.token_hex(4)}"
    with (path / _RECORD).open("x") as file:
        json.dump({"name": name, "nodes": size}, file)
        file.flush()
        portability.sync_file(file.fileno())
    return name, size
