"""Interleaves the blocks of several sessions, whose waits, errors and rows must be PostgreSQL's (`tests.isolation`)."""

from dataclasses import replace

import pytest

from cratepy.execution.writes.in_order import BATCH_RERUNS_MAX
from harness.processes import Cluster
from tests import effort
from tests.isolation.classics import CLASSICS, REFERRING_CLASSICS, parse
from tests.isolation.comparison import compare
from tests.isolation.mutants import MUTANTS
from tests.isolation.schedules import Step
from tests.isolation.search import GENERATORS, Search
from tests.isolation.sessions import Cratepy, Postgres


@pytest.fixture(scope="module")
def postgres(shared_postgres):
    return Postgres(shared_postgres.dsn)


@pytest.fixture(scope="module")
def clusters(cluster, tmp_path_factory):
    """One node and three, of which the package's cluster is either."""
    with Cluster(tmp_path_factory.mktemp("isolation"), size=4 - cluster.size) as other:
        yield {running.size: Cratepy([node.dsn for node in running.nodes]) for running in (cluster, other)}
        other.discard()


@pytest.mark.parametrize("name", CLASSICS | REFERRING_CLASSICS)
def test_a_classic_schedule_runs_as_in_postgres(postgres, cluster, name):
    schedule, waiters = parse(name)
    entries, difference = compare(postgres, Cratepy([node.dsn for node in cluster.nodes]), schedule)
    assert tuple(entry.step for entry in entries[: len(schedule.steps)]) == schedule.steps
    assert [entry.step for entry in entries if entry.has_waited] == waiters
    assert difference is None, str(difference)


@pytest.mark.parametrize("ending", ["COMMIT", "ROLLBACK"])
@pytest.mark.parametrize("last_id", [6, 3], ids=["new keys", "a later duplicate"])
@pytest.mark.parametrize(
    "statement", ["COPY t FROM STDIN", "INSERT INTO t VALUES ($1, $2)", "INSERT INTO t VALUES ($1, $2) RETURNING n"]
)
def test_a_batch_goes_on_after_a_key_whose_delete_it_has_waited_for(postgres, cluster, statement, last_id, ending):
    schedule, _ = parse("a waiter skips a deleted row")
    batch = Step("b", statement, items=((4, 40), (1, 11), (5, 50), (last_id, 60)))
    begun = (Step("a", "BEGIN"), Step("b", "BEGIN"), Step("a", "DELETE FROM t WHERE id = 1"))
    schedule = replace(schedule, steps=(*begun, batch, Step("a", ending), Step("b", "COMMIT")))
    entries, difference = compare(postgres, Cratepy([node.dsn for node in cluster.nodes]), schedule)
    assert [entry.step for entry in entries if entry.has_waited] == [batch]
    assert difference is None, str(difference)


@pytest.mark.parametrize("ending", ["COMMIT", "ROLLBACK"])
@pytest.mark.parametrize("change", ["DELETE FROM t WHERE id = 1", "UPDATE t SET n = 50 WHERE id = 1"])
def test_a_batch_of_upserts_waits_for_a_row_that_would_fail_its_check(postgres, cluster, change, ending):
    schedule, _ = parse("a waiter skips a deleted row")
    upsert = "INSERT INTO t VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET n = t.n - excluded.n"
    batch = Step("b", upsert, items=((4, 40), (1, 11), (5, 50), (2, 5)))
    steps = (Step("a", "BEGIN"), Step("b", "BEGIN"), Step("a", change), batch, Step("a", ending), Step("b", "COMMIT"))
    ours = Cratepy([node.dsn for node in cluster.nodes])
    entries, difference = compare(postgres, ours, replace(schedule, steps=steps))
    assert [entry.step for entry in entries if entry.has_waited] == [batch]
    assert difference is None, str(difference)


def test_a_batch_waits_for_the_deletes_of_more_transactions_than_it_has_reruns(postgres, cluster):
    schedule, _ = parse("a waiter skips a deleted row")
    deleters = dict(zip(range(10, 10 + BATCH_RERUNS_MAX + 2), "cdefghij", strict=False))
    steps = [Step("z", f"INSERT INTO t VALUES ({key}, 0)") for key in deleters]
    for key, session in deleters.items():
        steps += [Step(session, "BEGIN"), Step(session, f"DELETE FROM t WHERE id = {key}")]
    batch = Step("b", "COPY t FROM STDIN", items=tuple((key, 1) for key in (*deleters, 98, 99)))
    steps += [batch, *(Step(session, "COMMIT") for session in deleters.values())]
    ours = Cratepy([node.dsn for node in cluster.nodes])
    entries, difference = compare(postgres, ours, replace(schedule, steps=tuple(steps)))
    assert [entry.step for entry in entries if entry.has_waited] == [batch]
    assert difference is None, str(difference)


@pytest.mark.parametrize("kind", GENERATORS)
@pytest.mark.parametrize("nodes", [1, 3])
def test_random_schedules_run_as_in_postgres(postgres, clusters, nodes, kind):
    search = Search(postgres, clusters[nodes], nodes=nodes)
    for seed in effort.seeds(short=3 // nodes, long=30 // nodes):
        report = search.try_seed(kind, seed)
        assert report is None, report


@pytest.mark.long
@pytest.mark.parametrize("mutant", MUTANTS)
def test_the_random_blocks_find_a_broken_rule(postgres, tmp_path, mutant):
    cluster = Cluster(tmp_path, size=1)
    cluster.node(0).patcher = ("tests.isolation.mutants", mutant)
    with cluster:
        search = Search(postgres, Cratepy([cluster.node(0).dsn]), nodes=1, shrinks=False)
        assert any(search.try_seed("blocks", seed) for seed in range(150))
        cluster.discard()
