// The Overview: the cluster's health, its nodes and the last hour of load.
import { useRows } from "../api.js";
import { ErrorMessage, LineChart, numeric, Section } from "../components.jsx";
import { formatBytes, formatNumber, formatTime, plural } from "../format.js";

const SAMPLE_MS = 10_000;
const MIB = 1024 ** 2;

/** Returns the color, headline and explanation of the health banner. Green means that a node can fail without harm. */
function assessHealth(health, nodes, missing) {
  if (!nodes.some((node) => node.is_master))
    return ["RED", "There is no master.", "Writes are refused until more than half of the voting nodes are back."];
  const absent = missing.length
    ? `${plural(missing.length, "node")} ${missing.length == 1 ? "is" : "are"} missing.`
    : "";
  if (health.missing_shards > 0)
    return [
      "RED",
      "Some rows cannot be read.",
      `${absent} No copy is available of ${plural(health.missing_shards, "shard")}.`.trim(),
    ];
  const tolerated = health.tolerated_node_failures;
  const margin = tolerated
    ? `The cluster can lose ${plural(tolerated, missing.length ? "more node" : "node")} and still read and write all rows.`
    : `The cluster cannot lose ${missing.length ? "another" : "a"} node without an outage.`;
  const replicas =
    health.underreplicated_shards > 0 ? ` It is short of ${plural(health.underreplicated_shards, "replica")}.` : "";
  if (absent) return ["YELLOW", absent, `All rows can be read. ${margin}${replicas}`];
  if (replicas) return ["YELLOW", "Replicas are missing.", `All rows can be read. ${margin}${replicas}`];
  if (nodes.length == 1)
    return ["YELLOW", "All rows can be read.", "They are stored on one node only. Take snapshots, or add nodes."];
  return tolerated ? ["GREEN", "The cluster is healthy.", margin] : ["YELLOW", "All rows can be read.", margin];
}

function Health({ health, nodes, missing }) {
  const [color, headline, text] = assessHealth(health, nodes, missing);
  return (
    <p role="status" class={`box ${color}`}>
      <b>{headline}</b> {text} {color != "GREEN" && <a href="#checks">See the checks</a>}
    </p>
  );
}

function Load() {
  const { rows, error } = useRows(
    `SELECT node['name'] AS node, ended, seconds, reads, read_seconds, writes, write_seconds, failed, cpu_seconds, memory_bytes
    FROM sys.load_history ORDER BY ended`,
    [],
    SAMPLE_MS,
  );
  if (!rows) return <ErrorMessage error={error} />;
  if (!rows.length) return <p class="quiet">The first load sample is taken within ten seconds.</p>;
  const byTime = Map.groupBy(rows, (row) => row.ended);
  const nodes = [...new Set(rows.map((row) => row.node))].sort();
  const sum = (samples, value) => samples.reduce((total, sample) => total + value(sample), 0);
  const rate = (key) => (samples) => sum(samples, (sample) => sample[key] / sample.seconds);
  const meanMs = (kind) => (samples) => {
    const count = sum(samples, (sample) => sample[`${kind}s`]);
    return count ? sum(samples, (sample) => 1000 * sample[`${kind}_seconds`]) / count : null;
  };
  const perNode = (value) =>
    nodes.map((name) => [name, (samples) => samples.filter((sample) => sample.node == name).map(value)[0] ?? null]);
  const chart = (label, series) => (
    <LineChart
      label={label}
      height={150}
      names={series.map(([name]) => name)}
      data={[[...byTime.keys()], ...series.map(([, value]) => [...byTime.values()].map(value))]}
    />
  );
  return (
    <div class="charts">
      {chart("Statements per second", [
        ["Reads", rate("reads")],
        ["Writes", rate("writes")],
        ["Failed", rate("failed")],
      ])}
      {chart("Mean duration in ms", [
        ["Reads", meanMs("read")],
        ["Writes", meanMs("write")],
      ])}
      {chart(
        "CPU in % of one core",
        perNode((sample) => (100 * sample.cpu_seconds) / sample.seconds),
      )}
      {chart(
        "Memory in MiB",
        perNode((sample) => sample.memory_bytes / MIB),
      )}
    </div>
  );
}

function NodeStatus({ node }) {
  if (node.isMissing) return <span class="copy RED">Missing{node.since && ` since ${formatTime(node.since)}`}</span>;
  // Without a master, the other nodes are listed as they were last known, without metrics.
  if (!node.version) return <span class="copy YELLOW">Unknown</span>;
  return <span class="copy GREEN">Up</span>;
}

export function Overview() {
  const nodes = useRows(`SELECT name, is_master, rest_url, version['build_hash'] AS version, load['1'] AS load,
    os_info['available_processors'] AS processors, heap['used'] AS memory, fs['total']['available'] AS free,
    fs['total']['size'] AS disk FROM sys.nodes ORDER BY name`);
  const missing = useRows("SELECT coalesce(name, id) AS name, rest_url, since FROM sys.missing_nodes ORDER BY 1");
  const cluster = useRows("SELECT c.name, h.* FROM sys.cluster c, sys.cluster_health h");
  const error = nodes.error ?? missing.error ?? cluster.error;
  if (error) return <ErrorMessage error={error} />;
  if (!nodes.rows || !missing.rows || !cluster.rows) return <p class="quiet">Loading…</p>;
  const versionOf = (node) => node.version?.replace("cratepy-", "");
  const versions = [...new Set(nodes.rows.map(versionOf).filter(Boolean))];
  return (
    <>
      <p>
        Cluster <b>{cluster.rows[0].name}</b>, cratepy {versions.join(" and ")}
      </p>
      <Health health={cluster.rows[0]} nodes={nodes.rows} missing={missing.rows} />
      <Section
        name="Nodes"
        rows={[...missing.rows.map((node) => ({ ...node, isMissing: true })), ...nodes.rows]}
        columns={{
          Node: (node) => node.name + (node.is_master ? " (master)" : ""),
          Status: (node) => <NodeStatus node={node} />,
          Address: (node) => node.rest_url,
          Version: versionOf,
          Load: (node) => node.processors && `${formatNumber(node.load)} on ${plural(node.processors, "processor")}`,
          Memory: numeric((node) => formatBytes(node.memory)),
          Disk: (node) => node.disk && `${formatBytes(node.free)} free of ${formatBytes(node.disk)}`,
        }}
      />
      <h2>Load in the last hour</h2>
      <Load />
    </>
  );
}
