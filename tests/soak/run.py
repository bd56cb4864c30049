"""The schedule of the soak. All its periods are fractions of its length, so that a short run does the same."""

import contextlib
import socket
import time

from harness.processes import polls
from tests.soak import workload
from tests.soak.dashboards import Dashboards
from tests.soak.leftovers import PartitionHistory, find_orphans
from tests.soak.nodes import SMALL_SETTINGS, SmallCluster, WatchedCluster
from tests.soak.trends import measure, watch_least_memory

_STEPS = 60
_FINDINGS_MAX = 20
#: In a run of an hour, the longer outages last until the node's replicas have been allocated elsewhere.
_OUTAGE_STEPS = (1.5, 0.5, 1.5)
#: Partitions go cold after a third of the retention period, and refuse the rows of senders that are further behind.
_RETENTION_S_MIN = 180
#: Rows are compared up to this share of the retention period, which includes cold partitions.
_CHECKED_SHARE = 0.75


def run_soak(directory, *, seconds, kills=6, has_small_caches=True, report=lambda line: None):
    """Return the findings, and the samples of the one node that is never killed, where a leak would show."""
    retention_s, step_s = max(_RETENTION_S_MIN, round(seconds / 10)), seconds / _STEPS
    findings, samples, absent, partitions = [], [], set(), PartitionHistory()
    cluster_class = SmallCluster if has_small_caches else WatchedCluster
    with cluster_class(directory, settings=(f"path.repo={directory}",)) as cluster, contextlib.ExitStack() as stack:
        survivor = next(node for node in cluster.nodes if node is not cluster.master())
        survivor.sql("SET GLOBAL cluster.retention.interval = 0")
        if has_small_caches:
            survivor.sql(f"SET GLOBAL {SMALL_SETTINGS}")
        workload.create_tables(survivor, retention_s=retention_s)
        senders = workload.Senders(cluster.nodes, history_ms=round(retention_s * _CHECKED_SHARE * 1000))
        senders.start()
        stack.callback(senders.stop)
        senders.wait_until(time.time() * 1000)
        _start_background_work(survivor, step_s=step_s)
        dashboards = Dashboards(cluster.nodes, absent, findings)
        dashboards.start()
        stack.callback(dashboards.stop)
        started, killed, reported = time.monotonic(), 0, 0
        while (elapsed := time.monotonic() - started) < seconds and len(findings) < _FINDINGS_MAX:
            if elapsed > (killed + 0.5) * seconds / kills:
                others = [node for node in cluster.nodes if node is not survivor]
                victim = others[killed % 2]
                report(f"killing {victim.name}" + (", the master" if victim is cluster.master() else ""))
                outage_s = _OUTAGE_STEPS[killed % len(_OUTAGE_STEPS)] * step_s
                findings.extend(_kill_and_restart(cluster, victim, survivor, senders, absent, outage_s))
                killed += 1
            least_bytes = watch_least_memory(survivor, seconds=step_s - (time.monotonic() - started) % step_s)
            partitions.observe(survivor)
            findings.extend(_check(survivor, senders, retention_s))
            findings.extend(filter(None, (node.find_failure() for node in cluster.nodes)))
            for finding in findings[reported:]:
                report(finding)
                reported += 1
            if latencies_ms := dashboards.take_latencies_ms():
                sample = measure(survivor, least_memory_bytes=least_bytes, latencies_ms=latencies_ms)
                samples.append(sample)
                report(f"{elapsed / 60:4.1f} min: " + ", ".join(f"{k} {v:.1f}" for k, v in sample.measures.items()))
        findings.extend(_check_retention(survivor, retention_s))
        partitions.observe(survivor)
        findings.extend(partitions.find_idle_policies(survivor))
        findings.extend(_check_snapshot(survivor, senders, retention_s))
        stack.close()
        survivor.sql("DROP TABLE IF EXISTS old_fleet.cpu")
        findings.extend(find_orphans(cluster.nodes, directory / "backups"))
        findings.extend(filter(None, (node.find_failure() for node in cluster.nodes)))
        report(f"{killed} kills, {senders.retries} requests sent again, {dashboards.answered} queries answered")
        report(f"{len(partitions.cold)} cold partitions, {len(partitions.cold - partitions.existing)} of them dropped")
    return findings, samples


def _start_background_work(node, *, step_s):
    node.sql(f"REFRESH TABLE {workload.TABLES}")
    workload.create_rollups(node)
    node.sql(f"SET GLOBAL cluster.retention.interval = '{max(2, round(step_s))}s'")
    schedule = f"{max(20, round(4 * step_s))} seconds"
    node.sql(f"CREATE SNAPSHOT POLICY often REPOSITORY backups ALL WITH (schedule = '{schedule}', keep_count = 3)")
    node.wait_for_copies(300)


def _kill_and_restart(cluster, victim, survivor, senders, absent, outage_s):
    """Kill a node, and bring it back once the others have accepted data for a while. Yield what it had logged."""
    survivor.wait_for_copies(300)
    absent.add(victim.name)
    if failure := victim.find_failure():
        yield failure
    victim.kill()
    with _reserving_ports(victim):
        senders.wait_until((time.time() + outage_s) * 1000)
    victim.start()
    cluster.wait_ready()
    survivor.wait_for_copies(300)
    absent.remove(victim.name)


@contextlib.contextmanager
def _reserving_ports(node):
    """Keep the kernel from giving a stopped node's ports to another process. Connections to them are still refused."""
    with contextlib.ExitStack() as stack:
        for port in (node.http_port, node.psql_port, node.transport_port):
            holder = stack.enter_context(socket.socket())
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            holder.bind((node.host, port))
        yield


def _check(node, senders, retention_s):
    """Compare the tables with the rows that cannot have expired, and the rollups with all that were ever sent."""
    ticks = senders.wait_until(time.time() * 1000)
    node.sql(f"REFRESH TABLE {workload.TABLES}")
    young_ms = (time.time() - retention_s * _CHECKED_SHARE) * 1000
    yield from workload.find_lost_rows(node, [tick for tick in ticks if tick.time_ms > young_ms] or ticks[-1:])
    yield from workload.find_wrong_rollups(node, ticks)


def _check_retention(node, retention_s):
    for _ in polls(120, interval_s=1):
        if node.sql("SELECT count(*) FROM orders WHERE time < ?", [round(time.time() - 2 * retention_s) * 1000])[
            "rows"
        ] == [[0]]:
            return
    yield "Retention has not removed the old orders."


def _check_snapshot(node, senders, retention_s):
    """Restore a table from the policy's next snapshot, which must hold what was acknowledged before it began."""
    node.sql("SET GLOBAL cluster.retention.interval = 0")
    ticks = senders.wait_until(time.time() * 1000)
    now_ms = round(time.time() * 1000)
    node.sql("ALTER SNAPSHOT POLICY often RUN")
    query = "SELECT last_success_snapshot FROM sys.snapshot_policies WHERE last_success > ?"
    for _ in polls(300, interval_s=0.5):
        if rows := node.sql(query, [now_ms])["rows"]:
            break
    else:
        yield f"The policy takes no snapshot: {node.sql('SELECT last_error FROM sys.snapshot_policies')['rows']}"
        return
    options = "wait_for_completion = true, schema_rename_replacement = 'old_$1'"
    node.sql(f'RESTORE SNAPSHOT backups."{rows[0][0]}" TABLE fleet.cpu WITH ({options})', timeout_s=300)
    young = [tick for tick in ticks if tick.time_ms > now_ms - retention_s * _CHECKED_SHARE * 1000]
    yield from workload.find_lost_rows(node, young, tables=["fleet.cpu"], prefix="old_")
