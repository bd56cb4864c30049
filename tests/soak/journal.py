"""Prints the progress of a run with its times, and collects the findings of all threads."""

import contextlib
import threading
import time
import traceback

#: A fault can repeat with every request, so only this many findings are kept.
FINDINGS_MAX = 100
#: A run that is ending waits this long for a thread, which may be waiting for a broken cluster.
_STOP_S = 60


class Journal:
    def __init__(self):
        self.findings = []
        self._seen = set()
        self._started = time.monotonic()

    def say(self, line):
        minutes = (time.monotonic() - self._started) / 60
        print(f"{time.strftime('%T')} {minutes:5.1f} min  {line}\n", end="", flush=True)

    def add(self, finding):
        """Note something that fails the run, unless it is known already. The run goes on."""
        if finding not in self._seen and len(self.findings) < FINDINGS_MAX:
            self._seen.add(finding)
            self.findings.append(f"{time.strftime('%T')}: {finding}")
            self.say(f"FOUND: {finding}")

    def extend(self, findings):
        """Add what a judge yields. If it fails, that is a finding too."""
        with self.catching():
            for finding in findings:
                self.add(finding)

    @contextlib.contextmanager
    def catching(self):
        """Turn an exception into a finding."""
        try:
            yield
        except Exception:
            self.add(traceback.format_exc())

    @contextlib.contextmanager
    def repeating(self, work, *, pause_s):
        """Call a function again and again on a thread, for the length of the block."""
        is_stopped = threading.Event()

        def repeat():
            while not is_stopped.wait(pause_s):
                with self.catching():
                    work()

        thread = threading.Thread(target=repeat, daemon=True)
        thread.start()
        try:
            yield
        finally:
            is_stopped.set()
            thread.join(_STOP_S)
