import { useEffect, useState } from "preact/hooks";
import { NOT_OURS, useRows } from "../api.js";
import { Lines, Problem, Section } from "../parts.jsx";
import { bytes, count, plural } from "../text.js";

const KINDS = ["SELECT", "INSERT", "UPDATE", "DELETE", "COPY", "DDL"];
const POINTS_MAX = 200;
// The log of a busy node, 10,000 statements, covers less than the ten seconds.
const RATES = `SELECT kind, sum(n) AS n, sum(ms) AS ms, sum(n * 1000.0 / CASE WHEN logged > 9000 THEN greatest(span, 1) ELSE 10000 END) AS rate FROM (
  SELECT kind, n, ms, sum(n) OVER (PARTITION BY id) AS logged, max(span) OVER (PARTITION BY id) AS span FROM (
    SELECT node['id'] AS id, classification['type'] AS kind, count(*) AS n, sum(ended::bigint - started::bigint) AS ms, now()::bigint - min(ended)::bigint AS span
    FROM sys.jobs_log WHERE ended > now() - INTERVAL '10 seconds' AND ${NOT_OURS} GROUP BY 1, 2) a) b GROUP BY kind`;

function Health({ nodes }) {
  const { rows: [cluster] = [], error } = useRows("SELECT * FROM sys.cluster_health");
  const { rows: [single] = [] } = useRows(`SELECT count(DISTINCT table_schema || '.' || table_name) AS tables FROM (
    SELECT table_schema, table_name, number_of_replicas FROM information_schema.tables UNION ALL
    SELECT table_schema, table_name, number_of_replicas FROM information_schema.table_partitions) t WHERE number_of_replicas IN ('0', '0-0')`);
  if (!cluster || !single || !nodes) return <Problem error={error} />;
  const [colour, title, text] = verdict(cluster, single.tables, nodes);
  return (
    <p role="status" class={`box ${colour}`}>
      <b>{title}</b> {text} {cluster.health != "GREEN" && <a href="#shards">See the shards</a>}
    </p>
  );
}

function verdict(cluster, unreplicated, nodes) {
  if (!nodes.some((node) => node.is_master))
    return ["RED", "There is no master.", "Writes are refused until more than half of the voting nodes are back."];
  if (cluster.missing_shards > 0)
    return [
      "RED",
      "Some rows cannot be read.",
      `${plural(cluster.missing_shards, "shard")} without any copy: bring the lost nodes back.`,
    ];
  if (cluster.underreplicated_shards > 0)
    return [
      "YELLOW",
      "All rows can be read, but copies are missing.",
      `${plural(cluster.underreplicated_shards, "replica")} still to be made: stop no other node.`,
    ];
  if (cluster.health != "GREEN") return [cluster.health, "The cluster needs attention.", cluster.description];
  if (nodes.filter((node) => node.roles?.includes("data")).length < 2)
    return ["YELLOW", "All rows can be read.", "They are on one node only: keep snapshots, or add nodes."];
  if (unreplicated)
    return [
      "YELLOW",
      "All rows can be read.",
      `${plural(unreplicated, "table")} without replicas would lose rows with a disk.`,
    ];
  return ["GREEN", "The data is safe.", "Every row is on at least two nodes."];
}

function Statements() {
  const { rows, error } = useRows(RATES);
  const [points, setPoints] = useState([]);
  useEffect(() => {
    if (rows) setPoints([...points.slice(-POINTS_MAX), [Date.now(), rows]]);
  }, [rows]);
  const data = (value) => [
    points.map(([time]) => time),
    ...KINDS.map((kind) => points.map(([, found]) => value(found.find((row) => row.kind == kind)))),
  ];
  return error ? (
    <Problem error={error} />
  ) : (
    <div class="beside">
      <Lines label="Statements a second" names={KINDS} data={data((row) => row?.rate ?? 0)} />
      <Lines label="Mean duration in ms" names={KINDS} data={data((row) => (row ? row.ms / row.n : null))} />
    </div>
  );
}

export function Overview() {
  const nodes =
    useRows(`SELECT name, is_master, roles, rest_url, load['1'] AS load, os_info['available_processors'] AS processors,
    heap['used'] AS memory, fs['total']['available'] AS free, fs['total']['size'] AS disk FROM sys.nodes ORDER BY name`);
  if (nodes.error) return <Problem error={nodes.error} />;
  return (
    <>
      <Health nodes={nodes.rows} />
      <Statements />
      <Section
        name="Nodes"
        {...nodes}
        columns={{
          Node: (node) => node.name + (node.is_master ? " (master)" : ""),
          Address: (node) => node.rest_url,
          Load: (node) => `${count(node.load)} on ${plural(node.processors, "processor")}`,
          Memory: (node) => bytes(node.memory),
          Disk: (node) => `${bytes(node.free)} free of ${bytes(node.disk)}`,
        }}
      />
    </>
  );
}
