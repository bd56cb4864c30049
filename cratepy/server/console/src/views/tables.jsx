// The Tables view: the list of tables, and a page for each.
import { SYSTEM_SCHEMAS, useRows } from "../api.js";
import { ErrorMessage, numeric, Section, Table } from "../components.jsx";
import { formatBytes, formatNumber, formatTime, formatValue, quoteName, TIMESTAMPTZ } from "../format.js";

export const tableLink = (schema, name) => `#tables?${new URLSearchParams({ schema, name })}`;

/** Returns the Rows and Size columns, which count primaries only, if the user may read sys.shards. */
function useSizes(user, key, where, args) {
  const { rows } = useRows(
    user.reads.shards &&
      `SELECT ${key} AS key, sum(num_docs) AS docs, sum(size) AS size FROM sys.shards WHERE "primary" AND ${where} GROUP BY 1`,
    args,
  );
  const sizes = new Map(rows?.map((row) => [row.key, row]));
  return (
    rows && {
      Rows: numeric((row) => formatNumber(sizes.get(row.key)?.docs)),
      Size: numeric((row) => formatBytes(sizes.get(row.key)?.size)),
    }
  );
}

/** Returns the column with each partition's tier, and the nodes' caches, if the table has a partition that is not local. */
function useTiers(user, where, args) {
  const { rows } = useRows(
    user.reads.shards && `SELECT partition_ident AS key, tier, move, reason FROM sys.partition_tiers ${where}`,
    args,
  );
  const hasCold = rows?.some((row) => row.tier == "COLD" || row.move);
  const caches = useRows(
    hasCold && "SELECT node['name'] AS key, size, size_limit, hits, requests FROM sys.cold_caches ORDER BY 1",
  );
  const tiers = new Map(rows?.map((row) => [row.key, row]));
  const describe = (row) => row && [(row.move ?? row.tier).toLowerCase(), row.reason].filter(Boolean).join(": ");
  return hasCold ? [{ Tier: (row) => describe(tiers.get(row.key)) }, caches.rows] : [];
}

const SHARD_COLUMNS = {
  Shards: numeric((row) => row.number_of_shards),
  Replicas: numeric((row) => row.number_of_replicas),
};

/** Formats a partition's value. Times arrive as milliseconds, and midnight is shown as the date alone. */
function formatPartitionValue(value, dataType = "") {
  if (value == null) return "NULL";
  if (!/^(timestamp|date)/.test(dataType)) return formatValue(value);
  return formatValue(value, TIMESTAMPTZ).replace("T00:00:00.000Z", "");
}

function Definition({ name }) {
  const { rows, error } = useRows(`SHOW CREATE TABLE ${quoteName(...name)}`);
  return (
    <>
      <h2>Definition</h2>
      <ErrorMessage error={error} />
      {rows && <pre class="box">{Object.values(rows[0])[0]}</pre>}
    </>
  );
}

function TablePage({ user, name }) {
  const where = "WHERE table_schema = ? AND table_name = ?";
  const columns = useRows(
    `SELECT column_name, data_type, is_nullable, coalesce(generation_expression, column_default) AS expression FROM information_schema.columns ${where} ORDER BY ordinal_position`,
    name,
  );
  const partitions = useRows(
    `SELECT partition_ident AS key, "values", number_of_shards, number_of_replicas FROM information_schema.table_partitions ${where} ORDER BY 1`,
    name,
  );
  const { rows: [table] = [] } = useRows(
    `SELECT table_type, partitioned_by FROM information_schema.tables ${where}`,
    name,
  );
  const sizes = useSizes(user, "partition_ident", "schema_name = ? AND table_name = ?", name);
  const [tiers, caches] = useTiers(user, where, name);
  const keys = table?.partitioned_by ?? [];
  const typeOf = (key) => columns.rows?.find((row) => row.column_name == key)?.data_type;
  const compare = (a, b) =>
    keys.reduce((order, key) => order || (a.values[key] > b.values[key]) - (a.values[key] < b.values[key]), 0);
  return (
    <>
      <h2>{name.join(".")}</h2>
      <p>
        <a href="#sql" onClick={() => (sessionStorage.draft = `SELECT * FROM ${quoteName(...name)} LIMIT 100`)}>
          Query this table
        </a>
      </p>
      <Table
        name="Columns"
        {...columns}
        empty="There is no such table."
        columns={{
          Column: (row) => row.column_name,
          Type: (row) => row.data_type,
          Nullable: (row) => ([true, "YES"].includes(row.is_nullable) ? "yes" : "no"),
          "Default or generated": (row) => row.expression,
        }}
      />
      {table && columns.rows && partitions.rows?.length > 0 && (
        <Section
          name="Partitions"
          rows={partitions.rows
            .map((row) => ({ ...row, labels: keys.map((key) => formatPartitionValue(row.values[key], typeOf(key))) }))
            .sort(compare)}
          columns={[
            ...keys.map((key, index) => [key, (row) => row.labels[index]]),
            ...Object.entries({ ...SHARD_COLUMNS, ...sizes, ...tiers }),
          ]}
        />
      )}
      {caches && (
        <Section
          name="Caches of cold partitions"
          rows={caches}
          columns={Object.entries({
            Node: (row) => row.key,
            Size: numeric((row) => formatBytes(row.size)),
            Limit: numeric((row) => formatBytes(row.size_limit)),
            Hits: numeric((row) => formatNumber(row.hits)),
            Requests: numeric((row) => formatNumber(row.requests)),
          })}
        />
      )}
      {["BASE TABLE", "MATERIALIZED VIEW"].includes(table?.table_type) && <Definition name={name} />}
    </>
  );
}

/** Shows the refreshes of the materialized views, if there are any and the user may read their system table. */
function Refreshes({ user }) {
  const { rows } = useRows(
    user.reads.materialized_views &&
      "SELECT table_schema, table_name, last_refresh, lag_ms, last_error FROM sys.materialized_views ORDER BY 1, 2",
  );
  return (
    rows?.length > 0 && (
      <Section
        name="Materialized views"
        rows={rows}
        columns={{
          View: (row) => `${row.table_schema}.${row.table_name}`,
          "Last refresh": (row) => (row.last_refresh == null ? "no data" : formatTime(row.last_refresh)),
          Lag: numeric((row) => (row.lag_ms == null ? "" : `${formatNumber(row.lag_ms / 1000)} s`)),
          "Last error": (row) => row.last_error,
        }}
      />
    )
  );
}

function TableList({ user }) {
  const tables = useRows(
    `SELECT table_schema || '.' || table_name AS key, table_schema, table_name, table_type, number_of_shards, number_of_replicas FROM information_schema.tables WHERE table_schema <> ALL(?) ORDER BY 1`,
    [SYSTEM_SCHEMAS],
  );
  const sizes = useSizes(user, "schema_name || '.' || table_name", "true");
  return (
    <Table
      name="Tables"
      {...tables}
      empty={
        <>
          No tables yet. <a href="#import">Import a file</a>, or <a href="#sql">run CREATE TABLE</a>.
        </>
      }
      columns={{
        Name: (row) => <a href={tableLink(row.table_schema, row.table_name)}>{row.key}</a>,
        Kind: (row) => row.table_type.replace("BASE ", "").toLowerCase(),
        ...SHARD_COLUMNS,
        ...sizes,
      }}
    />
  );
}

export const Tables = ({ user, query }) =>
  query.has("name") ? (
    <TablePage user={user} name={[query.get("schema") ?? "doc", query.get("name")]} />
  ) : (
    <>
      <TableList user={user} />
      <Refreshes user={user} />
    </>
  );
