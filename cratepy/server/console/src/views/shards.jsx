// The Shards view: which node holds each shard copy, and why copies are unassigned.
import { useRows } from "../api.js";
import { numeric, Section, Table } from "../components.jsx";

const COLORS = { STARTED: "GREEN", UNASSIGNED: "RED" };

function ShardCopy({ copy, target }) {
  const activity = {
    INITIALIZING: ` recovering ${Math.round(copy.percent ?? 0)} %`,
    RELOCATING: ` moving to ${target?.name ?? "another node"}`,
  };
  return (
    <span class={`copy ${COLORS[copy.state] ?? "YELLOW"}`}>
      {copy.primary ? <b>P{copy.id}</b> : `r${copy.id}`}
      {activity[copy.state]}
    </span>
  );
}

export function Shards() {
  const { rows: nodes = [] } = useRows("SELECT id, name FROM sys.nodes ORDER BY name");
  const { rows, error } =
    useRows(`SELECT schema_name || '.' || table_name || ' ' || partition_ident AS name, id, "primary", routing_state AS state,
    node['id'] AS node, relocating_node, recovery['size']['percent'] AS percent FROM sys.shards ORDER BY 1, 2`);
  const hasUnassigned = rows?.some((copy) => copy.state == "UNASSIGNED");
  const reasons = useRows(
    hasUnassigned &&
      "SELECT table_schema || '.' || table_name AS name, explanation, count(*) AS copies FROM sys.allocations WHERE current_state = 'UNASSIGNED' GROUP BY 1, 2 ORDER BY 1",
  );
  const isHealthy = ([, copies]) => copies.every((copy) => copy.state == "STARTED");
  const tables = rows && [...Map.groupBy(rows, (copy) => copy.name)].sort((a, b) => isHealthy(a) - isHealthy(b));
  const column = ({ id, name }) => [
    name,
    ([, copies]) =>
      copies
        .filter((copy) => (copy.state == "UNASSIGNED" ? null : copy.node) == id)
        .map((copy) => <ShardCopy copy={copy} target={nodes.find((node) => node.id == copy.relocating_node)} />),
  ];
  return (
    <>
      <p class="quiet">
        P marks a primary and r a replica. Tables with unassigned or recovering shards are listed first.
      </p>
      <Table
        name="Shards"
        rows={tables}
        error={error}
        empty="No tables yet."
        columns={[
          ["Table", ([name]) => name],
          ...nodes.map(column),
          ...(hasUnassigned ? [column({ name: "Unassigned" })] : []),
        ]}
      />
      {hasUnassigned && (
        <Section
          name="Why shards are unassigned"
          {...reasons}
          columns={{
            Table: (row) => row.name,
            "Shard copies": numeric((row) => row.copies),
            Reason: (row) => row.explanation,
          }}
        />
      )}
    </>
  );
}
