// The Statements view: running, recent and slow statements, locks, and the shapes that cost the most.
import { useState } from "preact/hooks";
import { NOT_FROM_CONSOLE, run, useRows } from "../api.js";
import { Bar, ErrorMessage, numeric, Section, Table } from "../components.jsx";
import { formatNumber, formatTime } from "../format.js";

const LOCK_ROWS = 200;
const LOG_ROWS = 50;
const LOG_POLL_MS = 10_000;
const LOG_ORDERS = { "Most recent": "ended DESC", Slowest: "ms DESC" };
const JOB = "left(stmt, 500) AS text, username, node['name'] AS node";
const JOB_COLUMNS = {
  Statement: (job) => <code>{job.text}</code>,
  User: (job) => job.username,
  Node: (job) => job.node,
};

const SHAPE_ROWS = 20;
const SHAPE_ORDERS = { "Most time": "total_exec_time", "Most rows read": "rows_read", "Most calls": "calls" };
// Shapes have no comments, so the console's own queries are recognized by the system tables that they read.
const READS_SYSTEM_TABLE = ["sys.", "information_schema.", "pg\\_"].map((name) => `query ILIKE '%FROM ${name}%'`);

const Orders = ({ orders, chosen, choose }) => (
  <div class="bar">
    {Object.keys(orders).map((name) => (
      <button aria-pressed={name == chosen} onClick={() => choose(name)}>
        {name}
      </button>
    ))}
  </div>
);

function Costliest() {
  const [order, setOrder] = useState("Most time");
  const shapes = useRows(
    `SELECT query, pg_get_userbyid(userid) AS username, calls, total_exec_time, mean_exec_time, rows, rows_read
    FROM pg_catalog.pg_stat_statements WHERE NOT (${READS_SYSTEM_TABLE.join(" OR ")})
    ORDER BY ${SHAPE_ORDERS[order]} DESC NULLS LAST LIMIT ${SHAPE_ROWS}`,
    [],
    LOG_POLL_MS,
  );
  return (
    <>
      <h2>Costliest</h2>
      <Orders orders={SHAPE_ORDERS} chosen={order} choose={setOrder} />
      <Table
        name="Costliest"
        {...shapes}
        empty="No statement has been counted yet."
        columns={{
          "Total time": numeric((shape) => `${formatNumber(shape.total_exec_time)} ms`),
          Statement: (shape) => <code>{shape.query}</code>,
          User: (shape) => shape.username,
          Calls: numeric((shape) => formatNumber(shape.calls)),
          "Mean time": numeric((shape) => `${formatNumber(shape.mean_exec_time)} ms`),
          Rows: numeric((shape) => formatNumber(shape.rows)),
          "Rows read": numeric((shape) => (shape.rows_read == null ? "" : formatNumber(shape.rows_read))),
        }}
      />
    </>
  );
}

function Finished() {
  const [order, setOrder] = useState("Most recent");
  const jobs = useRows(
    `SELECT ${JOB}, ended, ended::bigint - started::bigint AS ms, left(error, 500) AS error FROM sys.jobs_log
    WHERE ${NOT_FROM_CONSOLE} ORDER BY ${LOG_ORDERS[order]} LIMIT ${LOG_ROWS}`,
    [],
    LOG_POLL_MS,
  );
  return (
    <>
      <h2>Finished</h2>
      <Orders orders={LOG_ORDERS} chosen={order} choose={setOrder} />
      <Table
        name="Finished"
        {...jobs}
        empty="No statement has finished yet."
        columns={{
          Duration: numeric((job) => `${formatNumber(job.ms)} ms`),
          ...JOB_COLUMNS,
          Statement: (job) => (
            <>
              <code>{job.text}</code>
              {job.error && <div class="box RED">{job.error}</div>}
            </>
          ),
          Ended: (job) => formatTime(job.ended),
        }}
      />
    </>
  );
}

function kill(noun, { id, text }, setError) {
  // The user confirms the statement, because the list may have changed just before the click.
  if (confirm(`Kill this ${noun}?\n\n${text}`))
    run("KILL ?", [id]).then(
      ({ rowcount }) =>
        setError(rowcount ? null : new Error(`The ${noun} has already ended, or belongs to another user.`)),
      setError,
    );
}

function Locks() {
  const [error, setError] = useState();
  const locks = useRows(
    `SELECT kill_id AS id, ${JOB}, pid, state, granted, mode, blocked_by, row_count,
      coalesce(table_schema || '.' || table_name || ', shard ' || shard_id, 'key ' || array_to_string(advisory_key, ', ')) AS target
    FROM sys.locks ORDER BY granted, pid LIMIT ${LOCK_ROWS}`,
  );
  if (!locks.rows?.length && !locks.error) return null;
  return (
    <>
      <ErrorMessage error={error} />
      <Section
        name="Locks"
        {...locks}
        columns={{
          Lock: (lock) => lock.target,
          Mode: (lock) => lock.mode,
          Rows: numeric((lock) => (lock.row_count == null ? "" : formatNumber(lock.row_count))),
          Pid: (lock) => lock.pid,
          State: (lock) =>
            lock.granted ? lock.state : `waits for ${lock.blocked_by.filter(Boolean).join(", ") || "another session"}`,
          ...JOB_COLUMNS,
          Action: (lock) =>
            lock.id && (
              <button onClick={() => kill(lock.granted ? "holder" : "statement", lock, setError)}>Kill</button>
            ),
        }}
      />
    </>
  );
}

function Running() {
  const [error, setError] = useState();
  const jobs = useRows(
    `SELECT id, ${JOB}, now()::bigint - started::bigint AS ms, progress FROM sys.jobs WHERE ${NOT_FROM_CONSOLE} ORDER BY started`,
  );
  return (
    <>
      <ErrorMessage error={error} />
      <Section
        name="Running"
        {...jobs}
        empty="No statement is running."
        columns={{
          ...JOB_COLUMNS,
          "Running for": ({ ms, progress }) => (
            <>
              {formatNumber(Math.max(0, ms) / 1000)} s{" "}
              {progress && <Bar fraction={progress.bytes / progress.bytes_total} />}
            </>
          ),
          Action: (job) => <button onClick={() => kill("statement", job, setError)}>Kill</button>,
        }}
      />
    </>
  );
}

export const Statements = ({ user }) => (
  <>
    <Running />
    {user.reads.locks && <Locks />}
    <Costliest />
    {user.reads.jobs_log && <Finished />}
  </>
);
