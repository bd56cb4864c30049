"""Django's test runner, which also appends the outcome of each test as a line of JSON to the file ``$OUTCOMES``."""

# ruff: noqa: N802  # The names of the methods are those of unittest.

import json
import os
import unittest

from django.test.runner import DiscoverRunner


class RecordingResult(unittest.TextTestResult):
    def record(self, test, outcome, detail=""):
        with open(os.environ["OUTCOMES"], "a") as file:
            print(json.dumps({"test": test.id(), "outcome": outcome, "detail": detail}), file=file)

    def addSuccess(self, test):
        super().addSuccess(test)
        self.record(test, "passed")

    def addSkip(self, test, reason):
        super().addSkip(test, reason)
        self.record(test, "skipped", reason)

    def addError(self, test, err):
        super().addError(test, err)
        self.record(test, "failed", self.errors[-1][1])

    def addFailure(self, test, err):
        super().addFailure(test, err)
        self.record(test, "failed", self.failures[-1][1])

    def addSubTest(self, test, subtest, err):
        super().addSubTest(test, subtest, err)
        if err is not None:
            self.record(test, "failed", self._exc_info_to_string(err, test))


class RecordingRunner(DiscoverRunner):
    def get_resultclass(self):
        return RecordingResult
