import { useRows } from "../api.js";
import { Section, Table } from "../parts.jsx";

const COLOURS = { STARTED: "GREEN", UNASSIGNED: "RED" };

function Copy({ copy, target }) {
  const doing = {
    INITIALIZING: ` recovering ${Math.round(copy.percent ?? 0)} %`,
    RELOCATING: ` moving to ${target?.name ?? "another node"}`,
  };
  return (
    <span class={`copy ${COLOURS[copy.state] ?? "YELLOW"}`}>
      {copy.primary ? <b>P{copy.id}</b> : `r${copy.id}`}
      {doing[copy.state]}
    </span>
  );
}

export function Shards() {
  const { rows: nodes = [] } = useRows("SELECT id, name FROM sys.nodes ORDER BY name");
  const { rows, error } =
    useRows(`SELECT schema_name || '.' || table_name || ' ' || partition_ident AS name, id, "primary", routing_state AS state,
    node['id'] AS node, relocating_node, recovery['size']['percent'] AS percent FROM sys.shards ORDER BY 1, 2`);
  const isMissing = rows?.some((copy) => copy.state == "UNASSIGNED");
  const reasons = useRows(
    isMissing &&
      "SELECT table_schema || '.' || table_name AS name, explanation, count(*) AS copies FROM sys.allocations WHERE current_state = 'UNASSIGNED' GROUP BY 1, 2 ORDER BY 1",
  );
  const isWell = ([, copies]) => copies.every((copy) => copy.state == "STARTED");
  const tables = rows && [...Map.groupBy(rows, (copy) => copy.name)].sort((one, other) => isWell(one) - isWell(other));
  const column = ({ id, name }) => [
    name,
    ([, copies]) =>
      copies
        .filter((copy) => (copy.state == "UNASSIGNED" ? null : copy.node) == id)
        .map((copy) => <Copy copy={copy} target={nodes.find((node) => node.id == copy.relocating_node)} />),
  ];
  return (
    <>
      <p class="quiet">P is a primary, r a replica. Tables with copies that are missing or under way come first.</p>
      <Table
        name="Shards"
        rows={tables}
        error={error}
        empty="No tables yet."
        columns={[
          ["Table", ([name]) => name],
          ...nodes.map(column),
          ...(isMissing ? [column({ name: "On no node" })] : []),
        ]}
      />
      {isMissing && (
        <Section
          name="Why copies are on no node"
          {...reasons}
          columns={{ Table: (row) => row.name, Copies: (row) => row.copies, Reason: (row) => row.explanation }}
        />
      )}
    </>
  );
}
