"""Runs an application through its driver in ``programs``, and starts it again after a fault, as a supervisor would."""

import contextlib
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import psutil

from tests.applications.relay import Fault, Relay
from tests.nightly import keeper

HERE = Path(__file__).parent
INSTALLED = HERE.parents[1] / ".drivers"
#: A program may end when it loses its node, and once more if it is started before the others have taken over.
RESTARTS_MAX = 2
STEP_TIMEOUT_S = 600


@dataclass
class Deployment:
    name: str
    directory: Path
    relay: Relay
    database: str = "crate"
    _keeper: subprocess.Popen | None = None

    @property
    def url(self):
        return f"postgresql://app:secret@127.0.0.1:{self.relay.port}/{self.database}"

    def run(self, step, *, restarts_max=0):
        """Run a step of the driver to its end. It may fail only after the relay's fault has happened."""
        for _ in range(restarts_max + 1):
            if self._run_once(step) == 0:
                return
            if self.relay.fault is None or not self.relay.fault.has_happened:
                break
        raise AssertionError(f"{step} has failed: {self.relay.errors[-5:]}\n{self._read_end_of_log()}")

    def run_until_killed(self, step, pattern, *, commits_before):
        """Kill all processes of the application when they are about to commit a statement that matches the pattern."""
        fault = self.relay.fault = Fault(pattern, self._kill, commits_before)
        self._run_once(step)
        self.relay.fault = None
        assert fault.has_happened, f"{step} has ended too early: {self.relay.errors[-5:]}\n{self._read_end_of_log()}"

    def read_results(self):
        return (self.directory / "results.json").read_text()

    def _run_once(self, step):
        programs = INSTALLED / f"application-{self.name}" / "bin"
        # Nothing else is inherited, so that no setting of the developer points the application at another server.
        environment = {
            "DATABASE_URL": self.url,
            "PATH": f"{programs}:{os.defpath}",
            "HOME": str(self.directory),
            "DO_NOT_TRACK": "1",
            "LANG": "C.UTF-8",
            "TZ": "UTC",
            "PYTHONUNBUFFERED": "1",
        }
        driver = [programs / "python", HERE / "programs" / f"with_{self.name}.py", step]
        command = [sys.executable, "-P", keeper.__file__, str(os.getpid()), "0", *driver]
        self.directory.mkdir(exist_ok=True)
        with (self.directory / "log").open("ab") as log:
            self._keeper = subprocess.Popen(command, cwd=self.directory, env=environment, stdout=log, stderr=log)
        try:
            return self._keeper.wait(STEP_TIMEOUT_S)
        finally:
            self._keeper.terminate()
            self._keeper.wait()

    def _kill(self):
        for process in psutil.Process(self._keeper.pid).children(recursive=True):
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        self.relay.disconnect_clients()

    def _read_end_of_log(self):
        return (self.directory / "log").read_text(errors="replace")[-5_000:]
