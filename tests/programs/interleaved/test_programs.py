"""The short form of ``make programs ARGS=--interleaved``. It uses PostgreSQL if that is installed."""

import contextlib

import pytest

from harness.postgres import is_postgres_installed, postgres_server
from harness.processes import Cluster
from tests import effort
from tests.programs.interleaved.comparison import comparing
from tests.programs.interleaved.generator import TABLES, USUAL_LENGTH
from tests.workers.mutants import STATEMENT_MUTANTS

pytestmark = pytest.mark.processes


def find_first_differences(cluster, seeds, length):
    with postgres_server() if is_postgres_installed() else contextlib.nullcontext() as postgres, cluster:
        with comparing(cluster, postgres) as compare:
            differences = next(filter(None, (compare(seed, length) for seed in seeds)), [])
        cluster.discard()
    return differences


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.long)])
def test_sessions_that_take_turns_get_the_results_of_one_session(tmp_path, nodes):
    seeds = effort.seeds(short=len(TABLES), long=4 * len(TABLES))
    differences = find_first_differences(
        Cluster(tmp_path, size=nodes), seeds, effort.choose(short=15, long=USUAL_LENGTH)
    )
    assert not differences, "\n".join(map(str, differences))


@pytest.mark.long
@pytest.mark.parametrize("mutant", STATEMENT_MUTANTS)
def test_the_programs_detect_a_statement_that_sees_an_old_version(tmp_path, mutant):
    cluster = Cluster(tmp_path, size=1)
    cluster.node(0).patcher = ("tests.workers.mutants", mutant)
    differences = find_first_differences(cluster, range(4 * len(TABLES)), USUAL_LENGTH)
    assert any(not difference.found.sqlstates for difference in differences), "no statement had a wrong result"
