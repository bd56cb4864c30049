"""Takes the warehouse alone through the soak's steps that concern it, so that they do not break unnoticed."""

import contextlib
import time

import pytest

from tests.soak import accidents, changes, first_day, warehouse
from tests.soak.journal import Journal
from tests.soak.nodes import PASSWORD
from tests.soak.site import Scale, Site
from tests.soak.trends import GROWTH_MAX, measure

pytestmark = [pytest.mark.processes, pytest.mark.linux]


@pytest.mark.timeout(900)
@pytest.mark.parametrize("is_upgraded", [False, pytest.param(True, marks=pytest.mark.long)], ids=["new", "upgraded"])
def test_the_warehouse_keeps_its_invariants_through_a_migration_and_accidents(tmp_path, is_upgraded):
    """The form that begins on the previous release needs the git history."""
    journal = Journal()
    with contextlib.ExitStack() as stack:
        site = Site(tmp_path, Scale(seconds=20), journal, stack)
        if is_upgraded:
            first_day.form_the_cluster(site)
        else:
            site.form_cluster()
            site.point_clients_at(site.cluster.nodes)
        open_warehouse(site)
        with journal.repeating(site.warehouse.work, pause_s=0.5):
            site.warehouse.wait_until(time.time())
            if is_upgraded:
                changes.upgrade(site)
            changes.add_indexes(site)
            accidents.set_a_wrong_clock(site)
            accidents.revert_a_disk(site)
            changes.check_indexes(site)
        for node in site.nodes:
            journal.extend(site.warehouse.history.check(node))
            journal.extend(filter(None, [node.find_failure()]))
        assert not journal.findings
        assert measure(site.survivor, least_memory_bytes=1, latencies_ms=[1]).measures.keys() == GROWTH_MAX.keys()

        site.sql("DROP INDEX app.members_by_name")
        site.warehouse.work()
        assert any("the same name" in finding for finding in site.warehouse.history.check(site.survivor))


def open_warehouse(site):
    """Give each worker a node of its own, in place of the pool."""
    first_day.create_users(site)
    first_day.create_repository(site)
    for statement in warehouse.TABLES:
        site.sql(statement)
    first_day.create_snapshot_policy(site)
    dsns = [f"postgresql://app:{PASSWORD}@{node.host}:{node.psql_port}/app" for node in site.nodes]
    site.warehouse = warehouse.Warehouse(dsns)
