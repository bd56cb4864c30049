// The Agents view: the rows that agents have sent, and why some were refused or deferred.
import { useRows } from "../api.js";
import { numeric, Section } from "../components.jsx";
import { formatNumber, formatTime } from "../format.js";

const ADVICE = {
  blocked: "Free disk space, or remove the block of the table or partition.",
  "column limit": "Raise the table's mapping.total_fields.limit, or drop unused columns.",
  "connection limit": "Raise the user's CONNECTION LIMIT.",
  "disk full": "Free disk space, drop old partitions, or add a node.",
  "internal error": "Read the node's log.",
  login: "Correct the agent's credentials.",
  overload: "Add a node, or let the agents flush less often.",
  privilege: "Grant INSERT on the schema to the agent's user.",
  "shard limit": "Drop old partitions, or raise the limit that the error names.",
  "table limit": "Raise ingest.max_tables_per_schema, or drop unused tables.",
  "too large": "Let the agent send smaller batches, or fewer fields.",
  unavailable: "See the Overview and Shards views.",
  "unfinished upgrade": "Finish the rolling upgrade.",
};

const TARGET = {
  Protocol: (row) => row.protocol,
  Table: (row) => [row.table_schema, row.table_name].filter(Boolean).join("."),
};
const COUNTS = {
  Rows: numeric((row) => formatNumber(row.row_count)),
  Requests: numeric((row) => formatNumber(row.request_count)),
  Last: (row) => formatTime(row.last_seen),
};
const FAILURE = {
  ...TARGET,
  Reason: (row) => row.reason,
  ...COUNTS,
  "Last error": (row) => row.last_error,
};

export function Agents() {
  const { rows, error } = useRows(`SELECT outcome, protocol, table_schema, table_name, reason,
    sum(row_count)::bigint AS row_count, sum(request_count)::bigint AS request_count, max(last_seen) AS last_seen,
    max_by(last_error, last_seen) AS last_error, max_by(last_example, last_seen) AS last_example
    FROM sys.ingest_counts GROUP BY 1, 2, 3, 4, 5 ORDER BY 3, 4, 2, 5`);
  const having = (outcome) => rows?.filter((row) => row.outcome == outcome);
  return (
    <>
      <p class="quiet">Each node counts from its start. Refused rows are lost, and agents send deferred rows again.</p>
      <Section
        name="Refused"
        rows={having("refused")}
        error={error}
        empty="No data was refused."
        columns={{ ...FAILURE, "Last example": (row) => row.last_example }}
      />
      <Section
        name="Deferred"
        rows={having("deferred")}
        empty="No agent had to try again."
        columns={{ ...FAILURE, "What to do": (row) => ADVICE[row.reason] }}
      />
      <Section
        name="Accepted"
        rows={having("accepted")}
        empty="No agent has sent data yet."
        columns={{ ...TARGET, ...COUNTS }}
      />
      <Section
        name="Repeated"
        rows={having("repeated")}
        empty="No log record was skipped as a retry."
        columns={{ ...TARGET, ...COUNTS }}
      />
    </>
  );
}
