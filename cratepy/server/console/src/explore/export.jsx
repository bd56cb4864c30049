// Saves the records that a search finds as a file, with their text as it is stored.
import { useEffect, useRef, useState } from "preact/hooks";
import { run } from "../api.js";
import { download, ErrorMessage } from "../components.jsx";
import { formatTimes, plural, toCsv } from "../format.js";
import { readField, readRecords } from "./fields.js";
import { exportQuery } from "./page-queries.js";

const RECORDS_MAX = 10_000;

function writeCsv(records, paths) {
  const fields = records.map((record) => paths.map((path) => readField(record, path)));
  return toCsv({
    cols: paths.map((path) => path.join(".")),
    col_types: fields[0]?.map(({ type }) => type),
    rows: fields.map((row) => row.map(({ value }) => value)),
  });
}

function writeJsonLine({ columns, row, types }) {
  const entries = columns.map((name, index) => [name, formatTimes(row[index], types[index])]);
  return JSON.stringify(Object.fromEntries(entries)) + "\n";
}

/** A CSV file has the time and the columns in `paths`, or all columns without those. JSON lines are whole records. */
export function Export({ source, paths }) {
  const [state, setState] = useState({});
  const asking = useRef();
  const { stmt, args } = exportQuery(source, RECORDS_MAX + 1);
  useEffect(() => setState((last) => (last.isRunning ? last : {})), [stmt, ...args]);
  useEffect(() => () => asking.current?.abort(), []);
  async function save(extension) {
    setState({ isRunning: true });
    try {
      const result = await run(stmt, args, (asking.current = new AbortController()).signal, RECORDS_MAX);
      const records = readRecords(result, source.columns);
      const columns = paths ? [[source.time], ...paths] : source.columns.map((name) => [name]);
      const text = extension == "csv" ? writeCsv(records, columns) : records.map(writeJsonLine).join("");
      download(`${source.table.name}.${extension}`, text);
      setState({ count: records.length, isTruncated: result.isTruncated });
    } catch (error) {
      setState({ error });
    }
  }
  return (
    <>
      <span role="status" class={state.isTruncated ? "YELLOW" : "quiet"}>
        {state.isRunning && "Exporting…"}
        {state.isTruncated
          ? `Only the ${source.isOldestFirst ? "oldest" : "newest"} ${plural(state.count, "record")} ` +
            `were exported. Use COPY TO for all.`
          : state.count >= 0 && `Exported ${plural(state.count, "record")}.`}
      </span>
      <button disabled={state.isRunning} onClick={() => save("csv")}>
        Export CSV
      </button>
      <button disabled={state.isRunning} onClick={() => save("jsonl")}>
        Export JSON lines
      </button>
      <ErrorMessage error={state.error} />
    </>
  );
}
