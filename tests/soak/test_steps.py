"""Takes the warehouse and the bank alone through the soak's steps that concern them, so that none breaks unnoticed."""

import contextlib
import time

import pytest

from harness.processes import polls
from tests.soak import accidents, changes, first_day, last_day, warehouse
from tests.soak.bank import Bank, check_sums
from tests.soak.deposits import Deposits
from tests.soak.journal import Journal
from tests.soak.locks import count_commit_records, find_left_locks, watch_least_commit_records
from tests.soak.pool import connect_to_node, make_node_dsn
from tests.soak.site import WAIT_S, Scale, Site
from tests.soak.trends import GROWTH_MAX, measure, watch_least_memory

pytestmark = [pytest.mark.processes, pytest.mark.linux]

DEPOSITS = 100


@pytest.mark.timeout(900)
@pytest.mark.parametrize("is_upgraded", [False, pytest.param(True, marks=pytest.mark.long)], ids=["new", "upgraded"])
def test_the_applications_keep_their_invariants_through_migrations_and_accidents(tmp_path, is_upgraded):
    """The form that begins on the previous release needs the git history."""
    journal = Journal()
    with contextlib.ExitStack() as stack:
        site = Site(tmp_path, Scale(seconds=20), journal, stack)
        if is_upgraded:
            first_day.form_the_cluster(site)
        else:
            site.form_cluster()
            site.point_clients_at(site.cluster.nodes)
        open_applications(site)
        with journal.repeating(site.warehouse.work, pause_s=0.5), journal.repeating(site.bank.work, pause_s=0.5):
            site.warehouse.wait_until(time.time())
            site.bank.wait_until(0)
            journal.extend(site.bank.books.check(site.survivor))
            if is_upgraded:
                changes.upgrade(site)
            changes.add_indexes(site)
            changes.switch_transactions_on(site)
            changes.validate_foreign_keys(site)
            assert any(count_commit_records(site.nodes) for _ in polls(WAIT_S))
            last_day.run_large_updates(site)
            accidents.set_a_wrong_clock(site)
            accidents.revert_a_disk(site)
            changes.check_indexes(site)
            changes.check_locks(site)
        for node in site.nodes:
            journal.extend(site.warehouse.history.check(node))
            journal.extend(site.bank.books.check(node))
            journal.extend(filter(None, [node.find_failure()]))
        assert not journal.findings
        records = watch_least_commit_records(site.nodes)
        least_memory = watch_least_memory(site.survivor, seconds=0)
        sample = measure(site.survivor, least_memory=least_memory, latencies_ms=[1], commit_records=records)
        assert sample.measures.keys() == GROWTH_MAX.keys()
        assert sample.measures["commit records"] == 0

        site.sql("DROP INDEX app.members_by_name")
        site.warehouse.work()
        assert any("the same name" in finding for finding in site.warehouse.history.check(site.survivor))
        break_the_bank(site)


def break_the_bank(site):
    """Expect the judges that read the cluster to notice a lock that stays, an orphan and half of a transfer."""
    node = site.survivor
    with connect_to_node(node, user="app") as connection:
        with connection.transaction():
            connection.execute("SELECT * FROM accounts WHERE id = 3 FOR UPDATE")
            stuck, locked = find_left_locks(node, held_s_max=0.1)
        assert "do not end" in stuck
        assert locked.endswith("stay locked: [3]")
        site.sql("ALTER TABLE app.cards DROP CONSTRAINT card_account")
        connection.execute("INSERT INTO cards VALUES ('stray', 0)")
        connection.execute("UPDATE accounts SET cents = cents - 1 WHERE id = 3")
        with pytest.raises(AssertionError, match="One statement sees"):
            check_sums(connection)
    faults = [finding.partition(":")[0] for finding in site.bank.books.check(node)]
    assert faults == [
        "A balance differs from its transfers",
        "The accounts do not hold 1200000 cents",
        "A card is an orphan",
    ]


def open_applications(site):
    """Give each worker and teller a node of its own, in place of the pool."""
    first_day.create_users(site)
    first_day.create_repository(site)
    for statement in warehouse.TABLES:
        site.sql(statement)
    first_day.create_bank_tables(site, deposit_count=DEPOSITS)
    first_day.create_snapshot_policy(site)
    app_dsns, office_dsns = ([make_node_dsn(node, user=user) for node in site.nodes] for user in ("app", "office"))
    site.warehouse = warehouse.Warehouse(office_dsns)
    site.bank = Bank(app_dsns)
    site.deposits = Deposits(site.bank, count=DEPOSITS, bank_dsn=app_dsns[0], office_dsn=office_dsns[0])
