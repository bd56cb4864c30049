import { useState } from "preact/hooks";
import { NOT_OURS, run, useRows } from "../api.js";
import { Bar, Problem, Table } from "../parts.jsx";
import { count } from "../text.js";

export function Running() {
  const [error, setError] = useState();
  const jobs = useRows(
    `SELECT id, left(stmt, 500) AS text, username, node['name'] AS node, now()::bigint - started::bigint AS ms, progress FROM sys.jobs WHERE ${NOT_OURS} ORDER BY started`,
  );
  function kill(job) {
    // The list may have moved under the pointer.
    if (confirm(`Kill this statement?\n\n${job.text}`))
      run("KILL ?", [job.id]).then(
        ({ rowcount }) => setError(rowcount ? null : new Error("It has ended already, or is another user's.")),
        setError,
      );
  }
  return (
    <>
      <Problem error={error} />
      <Table
        name="Running statements"
        {...jobs}
        empty="No statement is running."
        columns={{
          Statement: (job) => <code>{job.text}</code>,
          User: (job) => job.username,
          Node: (job) => job.node,
          "Running for": ({ ms, progress }) => (
            <>
              {count(Math.max(0, ms) / 1000)} s {progress && <Bar share={progress.bytes / progress.bytes_total} />}
            </>
          ),
          Action: (job) => <button onClick={() => kill(job)}>Kill</button>,
        }}
      />
    </>
  );
}
