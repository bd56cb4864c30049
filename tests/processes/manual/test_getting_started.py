"""Follows Getting started as a new user would, from an empty node to a cluster of three."""

import sys
from pathlib import Path

from tests.processes.examples import ROOT
from tests.processes.readme import check_examples, start_first_node
from tests.processes.waiting import polls


def test_the_examples_print_what_the_page_shows(tmp_path):
    def run_patiently(example):
        """Repeat the query of the cluster's health, for which the page says to wait a few seconds."""
        for _ in polls(120):
            output = run(example)
            if "sys.cluster_health" not in example.code or output == example.output:
                break
        return output

    with start_first_node(Path(sys.prefix), tmp_path) as run:
        check_examples((ROOT / "docs/start/getting-started.md").read_text(), run_patiently)
