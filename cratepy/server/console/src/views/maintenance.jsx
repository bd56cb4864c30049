// The Maintenance view: backups, subscriptions, retention and rewrites, with the reason for any wait.
import { useRows } from "../api.js";
import { Bar, numeric, Section } from "../components.jsx";
import { formatNumber, formatTime, plural } from "../format.js";

const UNITS = [
  ["day", 86_400_000],
  ["hour", 3_600_000],
  ["minute", 60_000],
  ["second", 1000],
];

/** Formats a duration in the largest unit of which it has at least two. */
function formatDuration(ms) {
  const [unit, size] = UNITS.find(([, size]) => ms >= 2 * size) ?? UNITS.at(-1);
  return plural(Math.floor(Math.max(0, ms) / size), unit);
}

/** Shows how long ago a time was, by the server's clock. */
const ago = (row, ms, otherwise = "") =>
  ms == null ? otherwise : <span title={formatTime(ms)}>{formatDuration(row.now - ms)} ago</span>;

const tableName = (row) => `${row.table_schema}.${row.table_name}`;
const failure = (row) =>
  row.consecutive_failures > 0 && `${plural(row.consecutive_failures, "failure")}: ${row.last_error}`;

function Problems({ texts }) {
  return texts.filter(Boolean).map((text) => <p class="box RED">{text}</p>);
}

function nextRun(row) {
  if (row.running_snapshot) return row.wait_reason ? `waiting: ${row.wait_reason}` : "running";
  return row.next_run == null ? "disabled" : `in ${formatDuration(row.next_run - row.now)}`;
}

function Listing({ from, order, ...section }) {
  return <Section {...section} {...useRows(`SELECT *, now() AS now FROM sys.${from} ORDER BY ${order}`)} />;
}

export function Maintenance() {
  return (
    <>
      <Listing
        name="Snapshot policies"
        from="snapshot_policies"
        order="name"
        empty="No snapshots are scheduled. CREATE SNAPSHOT POLICY schedules them."
        columns={{
          Policy: (row) => row.name,
          Repository: (row) => row.repository,
          Schedule: (row) => [row.schedule, row.time_zone].filter(Boolean).join(", "),
          "Last good snapshot": (row) => ago(row, row.last_success, "none"),
          Verified: (row) => ago(row, row.last_verification, "never"),
          "Next run": nextRun,
          Problems: (row) => (
            <Problems texts={[row.is_overdue && "Overdue", failure(row), row.verification_error, row.cleanup_error]} />
          ),
        }}
      />
      <Listing
        name="Repositories"
        from="backups"
        order="repository"
        columns={{
          Repository: (row) => row.repository,
          "Last good snapshot": (row) => ago(row, row.last_success, "none"),
          Name: (row) => row.last_success_snapshot,
          Problems: (row) => <Problems texts={[failure(row)]} />,
        }}
      />
      <Listing
        name="Subscriptions"
        from="subscriptions"
        order="name"
        columns={{
          Subscription: (row) => row.name,
          State: (row) => row.state.toLowerCase(),
          Lag: numeric((row) => (row.lag_ms == null ? "unknown" : formatDuration(row.lag_ms))),
          Reason: (row) => row.reason,
        }}
      />
      <Listing
        name="Retention"
        from="retention"
        order="table_schema, table_name"
        columns={{
          Table: tableName,
          Period: (row) => row.period,
          "Rows deleted": numeric((row) => formatNumber(row.rows_deleted)),
          "Partitions dropped": numeric((row) => formatNumber(row.partitions_dropped)),
          "Last removal": (row) => ago(row, row.last_removal),
          State: (row) => row.state.toLowerCase() + (row.since ? ` for ${formatDuration(row.now - row.since)}` : ""),
          Reason: (row) => row.reason,
        }}
      />
      <Listing
        name="Rewrites and resizes"
        from="resizes"
        order="table_schema, table_name, partition_ident"
        columns={{
          Table: tableName,
          Partition: (row) => row.partition_ident,
          Kind: (row) => row.kind,
          Started: (row) => ago(row, row.started),
          Progress: (row) =>
            row.percent != null && (
              <>
                <Bar fraction={row.percent / 100} /> {formatNumber(row.percent)} %
              </>
            ),
          State: (row) => row.state.toLowerCase(),
          Reason: (row) => row.reason,
        }}
      />
    </>
  );
}
