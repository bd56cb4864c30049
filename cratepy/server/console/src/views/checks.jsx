// The Checks view: the failing cluster and node checks, with advice.
import { useRows } from "../api.js";
import { Table } from "../components.jsx";
import { plural } from "../format.js";

const DISK = "Free space on this disk, drop old partitions, or add a node.";
const ADVICE = {
  cluster: {
    0: "Restart the missing nodes. The Shards view explains each unassigned shard.",
    2: "Partition by a coarser value, or drop old partitions.",
    101: "Add or remove one master-eligible node.",
    102: "Start all but three or five nodes with node.master: false.",
    103: "Run at least three master-eligible nodes.",
    104: "Set the zone of every node, and spread the voting nodes over three zones.",
    105: "Finish the rolling upgrade.",
    106: "Restart the missing nodes, or start new nodes to replace them.",
    107: "Keep at least three master-eligible nodes running, and give every table a replica.",
    108: "Restart the missing nodes, or wait for recovery. The Shards view shows the progress.",
    109: "Add data nodes, or lower number_of_replicas. A range such as '0-2' adapts to the cluster.",
    110: "See the policy's error in the Maintenance view, or give it a schedule that leaves time for a snapshot.",
    111: "See the errors in the Maintenance view, and check the repository's space and credentials.",
    112: "See the error in the Maintenance view, and take another snapshot.",
    113: "See the reason in the Maintenance view, and check the publisher and the network.",
    114: "See the reason in the Maintenance view. Open the table or lift its block.",
    115: "See the reason in the Maintenance view. Free disk space, or end the statement with KILL.",
    116: "Set the named setting again, or reset it.",
    117: "Create the missing user, grant it DQL, or give the view another owner.",
    118: "Drop old partitions of the schema, or raise its limit. See sys.schema_shards.",
    119: "Read the node's log. Give the node more memory, or correct the rows that cause the error.",
    120: "Create the view as a rollup, or let it read a rollup that keeps the expired rows.",
    121: "Correct the reason that sys.partition_tiers gives, or cancel the move.",
    122: "Find the cause, such as a full disk, in sys.background_tasks.",
    123: "Create a new rollup, and import the expired buckets of the old one before you drop it.",
    124: "Put the file back into the repository, or restore the partition from a snapshot.",
    125: "Make the repository writable. If this cluster has moved or is a copy, see Cold partitions in the manual.",
    126: "Correct the settings of allocation, free disk space, or add a node.",
    127: "Create a snapshot policy. If the cluster needs no backup, set cluster.backups.warn_after to 0.",
    128: "Run each REINDEX statement of the description. Reads and writes go on meanwhile.",
    130: "See the rule's error in the Alerts view. If a restore has paused its group, run ALTER RULE GROUP … RESUME.",
    131: "Create the receiver if it is missing. Otherwise see its error in the Alerts view, and check the network.",
    132: "Correct the clock of that machine.",
    133: "Correct the date at once if it is wrong. Otherwise wait, or set cluster.clock.confirmed_date.",
    139: "Drop the index, or remove the costly rows and run REINDEX.",
    140: "Set number_of_shards = 1 for the table and for each of its partitions, and run REINDEX TABLE.",
    141: "Find the duplicates with GROUP BY, delete them, and run REINDEX TABLE.",
    150: "Start a node that has a copy. If all copies are lost, allocate an empty primary with ALTER TABLE … REROUTE.",
    151: "Enforce each key with ALTER TABLE … VALIDATE CONSTRAINT, or drop it.",
    152: "Create an index on the columns of each key.",
    153: "Finish or undo the migration by hand.",
  },
  node: {
    5: DISK,
    6: DISK,
    7: DISK,
    8: "Add a node, give tables fewer shards, or raise cluster.max_shards_per_node.",
    101: "Read the node's log, then replace its disk.",
    102: "If these files are not needed, run ALTER CLUSTER GC DANGLING ARTIFACTS.",
    103: DISK,
    104: "Read the error in sys.background_tasks, and its traceback in the node's log.",
    105: "Restore the node's access to the repository, or put the damaged files back.",
    106: "Exclude the target from ingest.grouped_targets, and copy the rows into a new table.",
    201: "Repair the node's disk or its network. It then returns by itself.",
    210: "Get the rows with cratepy node export-kept, and then delete the kept files.",
    220: "Find the statement in sys.jobs. If it does not end, restart the node.",
    230: "Wait, or free disk space. Bring a cold partition back with MOVE TO LOCAL.",
  },
};

export function Checks() {
  const { rows, error } =
    useRows(`SELECT 'cluster' AS scope, 'Cluster' AS location, id, severity, passed, description FROM sys.checks UNION ALL
    SELECT 'cluster', 'Cluster', 0, severity, health != 'RED', description FROM sys.cluster_health UNION ALL
    SELECT 'node', n.name, c.id, severity, passed, description FROM sys.node_checks c JOIN sys.nodes n ON n.id = c.node_id ORDER BY 4 DESC, 2, 3`);
  return (
    <Table
      name="Checks"
      rows={rows?.filter((row) => !row.passed)}
      error={error}
      empty={`All ${plural(rows?.length, "check")} pass.`}
      columns={{
        Where: (row) => row.location,
        Severity: (row) => ["low", "medium", "high"][row.severity - 1],
        Finding: (row) => row.description,
        "What to do": (row) => ADVICE[row.scope][row.id],
      }}
    />
  );
}
