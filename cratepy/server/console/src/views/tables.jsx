import { USERS_SCHEMAS, useRows } from "../api.js";
import { Section, Table } from "../parts.jsx";
import { bytes, count, quoted } from "../text.js";

/** The columns Rows and Size, of primaries, for who may read sys.shards. */
function useSizes(user, key, where, args) {
  const { rows } = useRows(
    user.reads.shards &&
      `SELECT ${key} AS key, sum(num_docs) AS docs, sum(size) AS size FROM sys.shards WHERE "primary" AND ${where} GROUP BY 1`,
    args,
  );
  const sizes = new Map(rows?.map((row) => [row.key, row]));
  return rows && { Rows: (row) => count(sizes.get(row.key)?.docs), Size: (row) => bytes(sizes.get(row.key)?.size) };
}

const COPIES = { Shards: (row) => row.number_of_shards, Replicas: (row) => row.number_of_replicas };

function One({ user, name }) {
  const where = "WHERE table_schema = ? AND table_name = ?";
  const columns = useRows(
    `SELECT column_name, data_type, is_nullable, coalesce(generation_expression, column_default) AS made FROM information_schema.columns ${where} ORDER BY ordinal_position`,
    name,
  );
  const partitions = useRows(
    `SELECT partition_ident AS key, "values", number_of_shards, number_of_replicas FROM information_schema.table_partitions ${where} ORDER BY 1`,
    name,
  );
  const sizes = useSizes(user, "partition_ident", "schema_name = ? AND table_name = ?", name);
  return (
    <>
      <h2>{name.join(".")}</h2>
      <p>
        <a href="#sql" onClick={() => (sessionStorage.draft = `SELECT * FROM ${quoted(...name)} LIMIT 100`)}>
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
          "May be NULL": (row) => ([true, "YES"].includes(row.is_nullable) ? "yes" : "no"),
          "Default or generated": (row) => row.made,
        }}
      />
      {partitions.rows?.length > 0 && (
        <Section
          name="Partitions"
          {...partitions}
          columns={{ Values: (row) => JSON.stringify(row.values), ...COPIES, ...sizes }}
        />
      )}
    </>
  );
}

function All({ user }) {
  const tables = useRows(
    `SELECT table_schema || '.' || table_name AS key, table_schema, table_name, table_type, number_of_shards, number_of_replicas FROM information_schema.tables WHERE ${USERS_SCHEMAS} ORDER BY 1`,
  );
  const sizes = useSizes(user, "schema_name || '.' || table_name", "true");
  return (
    <Table
      name="Tables"
      {...tables}
      empty={
        <>
          No tables yet. <a href="#sql">Make one</a>:{" "}
          <code>CREATE TABLE t AS SELECT * FROM read_csv('/path/file.csv')</code>
        </>
      }
      columns={{
        Name: (row) => (
          <a href={`#tables?${new URLSearchParams({ schema: row.table_schema, name: row.table_name })}`}>{row.key}</a>
        ),
        Kind: (row) => row.table_type.replace("BASE ", "").toLowerCase(),
        ...COPIES,
        ...sizes,
      }}
    />
  );
}

export const Tables = ({ user, query }) =>
  query.has("name") ? (
    <One user={user} name={[query.get("schema") ?? "doc", query.get("name")]} />
  ) : (
    <All user={user} />
  );
