"""A pytest plugin that lists why a test may be skipped, and fails one that is skipped for any other reason.

A skipped test checks nothing and still looks green. The only good reason is that the machine lacks something which
``make test`` cannot install.
"""

import re

import pytest

from tests.scheduling import OUT_OF_TIME

#: A test may be skipped as "needs X" or "X is not installed", with or without a hint after that.
_PROGRAMS = (
    "chromium|curl|git|openssl, psql or curl|pg_dump|pgbench|pgbouncer|postgresql|prometheus|promtool|psql"
    "|prometheus-node-exporter|victoria-metrics"
)
_REASONS = (
    rf"needs (Debian's |apt-get install -y )?({_PROGRAMS})\b",
    rf"({_PROGRAMS}) is not installed",
    # Other targets install these.
    r".* not installed: make (applications|clients)$",
    "not installed: make setup drivers",
    # The user, the kernel or the network does not allow these.
    "only root (can become another user|may mount a tmpfs)$",
    "a tmpfs cannot be mounted here",
    "this user cannot run ",
    "this machine has no IPv6$",
    "strace is (missing|not permitted here)",
    "needs a connection to a package index$",
    # These differ between platforms.
    "needs (the calls that only Linux has|glibc|the platform for which the pins were chosen)$",
    "reads /proc$",
    # The nightly run resumes with these.
    OUT_OF_TIME,
)


def _fail_unless_listed(report):
    if report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not any(re.match(listed, reason, re.IGNORECASE) for listed in _REASONS):
            report.outcome = "failed"
            report.longrepr = f"It was skipped for a reason that tests/skips.py does not list: {reason}"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    return _fail_unless_listed((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report():
    return _fail_unless_listed((yield))
