"""Implements ``cratepy wait``, which polls until a node is ready at a level of ``/health/ready``."""

from __future__ import annotations

import contextlib
import time

from cratepy import limits
from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from cratepy.server.cli.commands.terminal import Progress


def wait_until_ready(client: NodeClient, level: str, timeout_s: float) -> None:
    """Poll until the node is ready at ``level``, showing progress. Raise RequestFailed after the timeout."""
    deadline = time.monotonic() + timeout_s
    with contextlib.closing(Progress()) as progress:
        while True:
            try:
                client.request(f"/health/ready?level={level}")
                return
            except RequestFailed as error:
                if time.monotonic() >= deadline:
                    raise RequestFailed(f"not {level} after {timeout_s:g} s: {error}") from error
            with contextlib.suppress(RequestFailed):  # A user who may not read sys.shards gets no progress bar.
                progress.show(*client.count_started_copies())
            time.sleep(limits.PROGRESS_INTERVAL_S)
