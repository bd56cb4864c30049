// The Statements view: running, recent and slow statements.
import { useState } from "preact/hooks";
import { NOT_FROM_CONSOLE, run, useRows } from "../api.js";
import { Bar, ErrorMessage, numeric, Section, Table } from "../components.jsx";
import { formatNumber, formatTime } from "../format.js";

const LOG_ROWS = 50;
const LOG_POLL_MS = 10_000;
const LOG_ORDERS = { "Most recent": "ended DESC", Slowest: "ms DESC" };
const JOB = "left(stmt, 500) AS text, username, node['name'] AS node";
const JOB_COLUMNS = {
  Statement: (job) => <code>{job.text}</code>,
  User: (job) => job.username,
  Node: (job) => job.node,
};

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
      <div class="bar">
        {Object.keys(LOG_ORDERS).map((name) => (
          <button aria-pressed={name == order} onClick={() => setOrder(name)}>
            {name}
          </button>
        ))}
      </div>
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

function Running() {
  const [error, setError] = useState();
  const jobs = useRows(
    `SELECT id, ${JOB}, now()::bigint - started::bigint AS ms, progress FROM sys.jobs WHERE ${NOT_FROM_CONSOLE} ORDER BY started`,
  );
  function kill(job) {
    // The user confirms the statement, because the list may have changed just before the click.
    if (confirm(`Kill this statement?\n\n${job.text}`))
      run("KILL ?", [job.id]).then(
        ({ rowcount }) =>
          setError(rowcount ? null : new Error("The statement has already ended, or belongs to another user.")),
        setError,
      );
  }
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
          Action: (job) => <button onClick={() => kill(job)}>Kill</button>,
        }}
      />
    </>
  );
}

export const Statements = ({ user }) => (
  <>
    <Running />
    {user.reads.jobs_log && <Finished />}
  </>
);
