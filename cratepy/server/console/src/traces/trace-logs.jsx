// Finds and shows the log records of a trace. They may be in several tables, since each kind of shipper has its own.
import { useMemo } from "preact/hooks";
import { run } from "../api.js";
import { ErrorMessage } from "../components.jsx";
import { NO_TABLE, writeRange } from "../explore/address.js";
import { describeLog, listTimes } from "../explore/catalog.js";
import { readRecords } from "../explore/fields.js";
import { Records } from "../explore/records.jsx";
import { ROWS_MAX, useAnswer, useResult } from "../explore/results.jsx";
import { writeValue } from "../explore/search-terms.js";
import { classify } from "../explore/severity.js";
import { formatNumber } from "../format.js";
import { normalizeId } from "./ids.js";
import { logCountsQuery, logRowsQuery } from "./queries.js";

const TABLES_MAX = 8;
const RECORDS_MAX = 200;
const MINUTE_MS = 60_000;

const NO_RECORDS = { all: 0, error: 0, warning: 0, other: 0 };

const addRecords = (counts, grade, count) => ({ ...counts, all: counts.all + count, [grade]: counts[grade] + count });

function readCounts(log, rows) {
  const found = {
    log,
    counts: NO_RECORDS,
    bySpan: new Map(),
    spellings: new Set(),
    severities: { error: new Set(), warning: new Set() },
    from: Infinity,
    to: -Infinity,
  };
  for (const [span, spelling, severity, count, first, last] of rows) {
    const key = normalizeId(span);
    const [number, ...words] = severity.split(" ");
    const grade = classify(log.level, words.join(" "), Number(number));
    found.counts = addRecords(found.counts, grade, count);
    found.bySpan.set(key, addRecords(found.bySpan.get(key) ?? NO_RECORDS, grade, count));
    found.spellings.add(spelling);
    found.severities[grade]?.add(severity);
    found.from = Math.min(found.from, first);
    found.to = Math.max(found.to, last);
  }
  return found;
}

/** Counts a trace's records in tables of logs. `sources` are the tables that have some, with their counts. */
export function useTraceLogs(tables, trace, round) {
  const logs = trace ? tables.slice(0, TABLES_MAX).map((table) => describeLog(table, listTimes(table)[0])) : [];
  const statements = logs.map((log) => logCountsQuery(log, trace));
  async function countIn(index, signal) {
    const { rows } = await run(statements[index], [], signal, ROWS_MAX);
    return readCounts(logs[index], rows);
  }
  const ask = (signal) => Promise.allSettled(logs.map((_, index) => countIn(index, signal)));
  const { result = [], isLoading } = useAnswer(ask, [statements, round]);
  const sources = result.map(({ value }) => value).filter((source) => source?.counts.all);
  // Only the first table with records of a span counts, because a later one may be a view of it.
  const findSource = (span) => sources.find(({ bySpan }) => bySpan.has(normalizeId(span.key)));
  const countOf = (span) => findSource(span)?.bySpan.get(normalizeId(span.key)) ?? NO_RECORDS;
  return { sources, statements, findSource, countOf, isLoading, error: result.find(({ reason }) => reason)?.reason };
}

/** Returns the changes of the URL that list a source's records of the trace under Logs. */
export function writeLogSearch({ log: { table }, spellings, from, to }) {
  const ids = [...spellings];
  const condition =
    ids.length == 1
      ? { search: null, filter: JSON.stringify({ path: ["trace_id"], value: ids[0] }) }
      : { search: ids.map((id) => `trace_id:=${writeValue(id)}`).join(" OR ") };
  const times = writeRange(from - MINUTE_MS, to + MINUTE_MS);
  return { ...NO_TABLE, ...times, ...condition, mode: "logs", schema: table.schema, table: table.name };
}

/** Lists the records of a span, or of the whole trace without one. A limit must not hide the error at the end of a job. */
export function TraceRecords({ source, trace, span, round, onTrace }) {
  const { log, severities } = source;
  const counts = span ? source.bySpan.get(normalizeId(span.key)) : source.counts;
  const isCut = counts.all > RECORDS_MAX;
  const preferred = isCut ? [severities.error, severities.warning] : [];
  const { result, error } = useResult(logRowsQuery(log, trace, span, preferred, RECORDS_MAX), round);
  const records = useMemo(() => (result ? readRecords(result, result.cols) : []), [result]);
  return (
    <>
      <ErrorMessage error={error} />
      {isCut && (
        <p class="quiet">
          These are {RECORDS_MAX} of {formatNumber(counts.all)} records, beginning with any errors and warnings.
        </p>
      )}
      <Records records={records} source={log} onTrace={onTrace} />
    </>
  );
}
