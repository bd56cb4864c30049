"""Runs Debian's Prometheus and Alertmanager for a test."""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import pytest

from harness.processes import START_TIMEOUT_S, free_ports, polls


@contextlib.contextmanager
def serve(name: str, directory: Path, config: dict, *flags: str, log: IO[bytes] | None = None) -> Iterator[str]:
    """Run Prometheus or Alertmanager, and yield its address."""
    program = shutil.which(name) or pytest.skip(f"needs apt-get install -y {name}")
    address = f"127.0.0.1:{free_ports(1)[0]}"
    (directory / f"{name}.yml").write_text(json.dumps(config))
    command = [program, f"--config.file={name}.yml", f"--web.listen-address={address}", *flags]
    with subprocess.Popen(command, cwd=directory, stderr=log) as process:
        try:
            for _ in polls(START_TIMEOUT_S, interval_s=0.05):
                assert process.poll() is None
                with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{address}/-/ready", timeout=5):
                    break
            yield address
        finally:
            process.kill()
