import { useRows } from "../api.js";
import { Table } from "../parts.jsx";
import { plural } from "../text.js";

const GATEWAY = "Give the gateway settings of every node the values that fit the number of data nodes.";
const DISK = "Free space on this disk, drop old partitions, or add a node.";
const ADVICE = {
  cluster: {
    0: "Bring lost nodes back. The view Shards says why each copy is missing.",
    2: "Partition by a coarser value, or drop old partitions.",
    101: "Add or remove one node that may be master.",
    102: "Start all but three or five nodes with node.master: false.",
    103: "Run at least three nodes that may be master.",
    104: "Name the zone of every node, and spread the voters over three zones.",
    105: "Finish the upgrade, one node after the other.",
  },
  node: {
    1: GATEWAY,
    2: GATEWAY,
    3: GATEWAY,
    5: DISK,
    6: DISK,
    7: DISK,
    8: "Add a node, give tables fewer shards, or raise cluster.max_shards_per_node.",
    101: "Read the node's log, then replace its disk.",
    102: "If nobody needs these files: ALTER CLUSTER GC DANGLING ARTIFACTS.",
    103: DISK,
  },
};

export function Checks() {
  const { rows, error } =
    useRows(`SELECT 'cluster' AS scope, 'Cluster' AS place, id, severity, passed, description FROM sys.checks UNION ALL
    SELECT 'cluster', 'Shards', 0, severity, health = 'GREEN', description FROM sys.cluster_health UNION ALL
    SELECT 'node', n.name, c.id, severity, passed, description FROM sys.node_checks c JOIN sys.nodes n ON n.id = c.node_id ORDER BY 4 DESC, 2, 3`);
  return (
    <Table
      name="Checks"
      rows={rows?.filter((row) => !row.passed)}
      error={error}
      empty={`All ${plural(rows?.length, "check")} pass.`}
      columns={{
        Where: (row) => row.place,
        Severity: (row) => ["low", "medium", "high"][row.severity - 1],
        Finding: (row) => row.description,
        "What to do": (row) => ADVICE[row.scope][row.id],
      }}
    />
  );
}
