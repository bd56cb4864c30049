"""Tests ``db.insert`` with pandas and Polars, in a process of its own because the project does not install them."""

import sys

from tests.clients.conftest import INSTALLED, output_of


def test_frames_of_pandas_and_polars_arrive_unchanged_or_are_refused(node):
    (packages,) = INSTALLED.glob("lib/*/site-packages")
    output_of([sys.executable, "-m", "tests.clients.data_frames", packages], node)
