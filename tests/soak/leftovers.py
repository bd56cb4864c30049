"""Follows the partitions of the soak from the disks to the repository and out, and finds the files that they leave."""

from harness.processes import polls
from tests.soak import workload
from tests.soak.nodes import read_metrics


class PartitionHistory:
    """The partitions that were seen cold, and those that exist, each as its table's name and its ident."""

    def __init__(self):
        self.cold, self.existing = set(), set()

    def observe(self, node):
        query = "SELECT table_schema || '.' || table_name, partition_ident, tier FROM sys.partition_tiers"
        rows = node.sql(query)["rows"]
        self.existing = {(table, ident) for table, ident, _ in rows}
        self.cold |= {(table, ident) for table, ident, tier in rows if tier == "COLD"}

    def find_idle_policies(self, node):
        """Describe what has never happened to the partitions, so that the run has shown nothing about it."""
        for table in sorted({*workload.PARTITIONED} - {table for table, _ in self.cold - self.existing}):
            yield f"No partition of {table} has gone cold and been dropped."
        if not read_metrics(node)["cold_requests_total"]:
            yield f"{node.name} has read no cold partition."


def find_orphans(nodes, repository):
    """Drop the snapshots, and describe the folders that no partition needs. Retention must be paused."""
    node = nodes[0]
    node.sql("DROP SNAPSHOT POLICY often")
    for _ in polls(300, interval_s=0.5):
        states = dict(node.sql("SELECT name, state FROM sys.snapshots")["rows"])
        if "IN_PROGRESS" not in states.values():
            break
    for name in states:
        node.sql(f'DROP SNAPSHOT backups."{name}"', timeout_s=300)
    for _ in polls(180, interval_s=1):
        if not (problems := list(_compare_folders(nodes, repository))):
            return
    yield from problems


def _compare_folders(nodes, repository):
    ((cold,),) = nodes[0].sql("SELECT count(*) FROM sys.partition_tiers WHERE tier = 'COLD'")["rows"]
    found = {
        folder: {
            path.relative_to(repository).parts[1].partition(".")[0]
            for path in (repository / folder).rglob("*")
            if path.is_file()
        }
        for folder in ("cold", "data", "holds", "released")
    }
    if len(found["cold"]) != cold:
        yield f"There are {cold} cold partitions, but the repository has the files of {len(found['cold'])}."
    if unneeded := found["data"] | (found["holds"] | found["released"]) - found["cold"]:
        yield f"No snapshot or partition needs the repository's files of {sorted(unneeded)}."
    for node in nodes:
        ((copies,),) = node.sql("SELECT count(*) FROM sys.shards WHERE node['name'] = ?", [node.name])["rows"]
        folders = sum(path.is_dir() for path in node.data.glob("nodes/0/indices/*/*/*"))
        if folders > copies:
            yield f"{node.name} has {copies} shard copies, but the folders of {folders}."
