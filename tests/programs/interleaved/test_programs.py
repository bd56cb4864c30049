"""The short form of ``make programs ARGS=--interleaved``. It uses PostgreSQL if that is installed."""

import contextlib

import pytest

from harness.postgres import is_postgres_installed, postgres_server
from harness.processes import Cluster
from tests import effort
from tests.programs.interleaved.comparison import comparing
from tests.programs.interleaved.generator import TABLES, USUAL_LENGTH


@pytest.mark.processes
@pytest.mark.parametrize("nodes", [1, 3])
def test_sessions_that_take_turns_get_the_results_of_one_session(tmp_path, nodes):
    with (
        postgres_server() if is_postgres_installed() else contextlib.nullcontext() as postgres,
        Cluster(tmp_path, size=nodes) as cluster,
    ):
        with comparing(cluster, postgres) as compare:
            for seed in effort.seeds(short=len(TABLES), long=5 * len(TABLES)):
                differences = compare(seed + 1000 * nodes, USUAL_LENGTH)
                assert not differences, "\n".join(map(str, differences))
        cluster.discard()
