"""The steps in which a cluster is inspected, lost, and restored on other nodes."""

import time
from typing import NamedTuple

from harness.processes import SqlError, polls
from harness.shop import Tick
from tests.soak import first_day, workload
from tests.soak.audit import check_short_lived_rows
from tests.soak.changes import take_snapshot
from tests.soak.ledger import Loss
from tests.soak.leftovers import find_orphans
from tests.soak.locks import find_left_locks
from tests.soak.manual import follows
from tests.soak.site import WAIT_S


class Backup(NamedTuple):
    """The last snapshot of a lost cluster, and the ticks that were acknowledged before it began."""

    snapshot: str
    ticks: list[Tick]
    loss: Loss


@follows("operations/data-over-time.md#retention")
def check_retention(site):
    for _ in polls(120, interval_s=1):
        expired_ms = round(time.time() - 2 * site.scale.retention_s) * 1000
        if site.sql("SELECT count(*) FROM orders WHERE time < ?", [expired_ms]) == [[0]]:
            return
    site.journal.add("Retention has not removed the old orders.")


@follows("operations/backups.md#under-another-name")
def restore_a_table(site):
    """Restore a table from the policy's next snapshot, which must hold what was acknowledged before it began."""
    first_day.pause_retention(site)
    now_ms = time.time() * 1000
    young = [tick for tick in site.senders.wait_until(now_ms) if tick.time_ms > now_ms - site.scale.checked_ms]
    options = "wait_for_completion = true, schema_rename_replacement = 'old_$1'"
    site.sql(f'RESTORE SNAPSHOT backups."{take_snapshot(site)}" TABLE fleet.cpu WITH ({options})')
    site.journal.extend(workload.find_lost_rows(site.survivor, young, tables=["fleet.cpu"], prefix="old_"))
    site.sql("DROP TABLE old_fleet.cpu")


@follows("operations/backups.md#deleting-snapshots", "operations/cold-partitions.md#deleting-files")
def look_for_needless_files(site):
    first_day.pause_retention(site)
    site.journal.extend(find_orphans(site.nodes, site.directory / "backups"))
    first_day.resume_retention(site)
    first_day.create_snapshot_policy(site)


@follows("operations/backups.md#changing-a-policy")
def lose_the_cluster(site):
    """Kill all nodes soon after a snapshot, during which the bank does not pause. The real programs go on trying."""
    site.journal.extend(site.programs.check(site.survivor))
    ticks = site.senders.wait_until(time.time() * 1000)
    snapshot_began_at = time.time()
    with site.journal.repeating(site.bank.work, pause_s=0):
        snapshot = take_snapshot(site)
    site.destroy(site.nodes)
    loss = Loss(snapshot_began_at, time.time())
    site.senders.stop()
    site.dashboards.stop()
    site.point_clients_at([])
    return Backup(snapshot, ticks, loss)


@follows("operations/backups.md#into-a-new-cluster", "operations/cold-partitions.md#after-a-disaster")
def restore_the_cluster(site, backup):
    site.form_cluster()
    first_day.create_repository(site)
    first_day.pause_retention(site)
    site.sql(f'RESTORE SNAPSHOT backups."{backup.snapshot}" ALL WITH (wait_for_completion = true)')
    states = site.sql("SELECT state FROM sys.snapshot_restore")
    assert states == [["SUCCESS"]], states
    site.journal.extend(check_short_lived_rows(site, backup.ticks, now_ms=backup.loss.cluster_lost_at * 1000))
    site.journal.extend(site.bank.books.check(site.survivor, loss=backup.loss))
    site.journal.extend(find_left_locks(site.survivor))
    first_day.create_receivers(site)
    first_day.resume_retention(site)
    first_day.create_snapshot_policy(site)
    site.wait_for_copies(site.survivor)
    site.point_clients_at(site.cluster.nodes)
    site.journal.say(f"  clients may return, {time.time() - backup.loss.cluster_lost_at:.0f} s after the loss")
    first_day.start_senders(site, history_ms=0)
    site.programs.wait_until(time.time())
    first_day.start_dashboards(site)


@follows("operations/cold-partitions.md#after-a-disaster")
def release_the_lost_cluster(site):
    """Repeat the statement until the lost cluster has been silent for long enough."""
    for _ in polls(WAIT_S, interval_s=5):
        try:
            site.sql("ALTER REPOSITORY backups RELEASE LOST CLUSTER")
        except SqlError as error:
            refusal = error
        else:
            return
    raise refusal


@follows("reference/slow-queries.md#writes-that-more-nodes-do-not-share", "reference/transactions.md#size")
def run_large_updates(site):
    """Run both jobs now, because the new cluster may not live until their next turn."""
    began_at = time.time()
    for _ in polls(WAIT_S):
        site.deposits.work()
        if not (untried := list(site.deposits.find_untried(since=began_at))):
            return
    site.journal.extend(untried)


@follows("reference/resiliency.md#maintenance")
def compare_all_rows(site, backup):
    """Compare the rows of the whole life through each new node, and the rollups after retention has run there."""
    for node in site.nodes:
        site.journal.extend(site.programs.check(node, loss=backup.loss))
    site.journal.extend(workload.find_wrong_rollups(site.survivor, backup.ticks))
    ticks = site.senders.wait_until(time.time() * 1000)
    site.journal.extend(check_short_lived_rows(site, ticks, now_ms=time.time() * 1000))
    for ledger in site.programs.ledgers:
        site.journal.say(f"  {ledger.describe(backup.loss)}")
