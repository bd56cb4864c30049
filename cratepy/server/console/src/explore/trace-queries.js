// Builds the SQL that lists traces and reads their spans and logs. Names and values come from a URL, and are quoted.
import { quoteName } from "../format.js";
import { hasColumns } from "./catalog.js";
import { quoteTable, quoteText, quoteTime, withRows } from "./queries.js";

export const SPANS_MAX = 2000;
export const TRACES_MAX = 100;
const HOUR_MS = 3_600_000;
const DAY_MS = 86_400_000;

/** A user's own table of spans may lack some columns. */
const optional = (table, name) => (hasColumns(table, name) ? quoteName(name) : "NULL::text");
const nanosOf = (table) =>
  hasColumns(table, "duration_ns") ? "duration_ns" : `extract(epoch FROM end_time - "time") * 1e9`;
const near = (time, { from, to }, ms) => `${quoteName(time)} BETWEEN ${quoteTime(from - ms)} AND ${quoteTime(to + ms)}`;

/** Returns the conditions on a span's duration. A bound is in milliseconds, or null. */
export const durationConditions = (table, least, most) =>
  [
    [">=", least],
    ["<=", most],
  ].flatMap(([operator, ms]) => (ms == null ? [] : `${nanosOf(table)} ${operator} ${Math.round(ms * 1e6)}`));

/** Returns the query of the traces of the newest or slowest `matches` spans: their ids, and how many spans matched. */
export const traceIdsQuery = (source, isSlowest, matches) =>
  withRows(
    source,
    `SELECT trace_id, sum(count(*)) OVER ()\nFROM (SELECT trace_id, ${isSlowest ? nanosOf(source.table) : '"time"'} AS sort_key`,
    `ORDER BY 2 DESC${isSlowest ? " NULLS LAST" : ""} LIMIT ${matches}) AS matches\n` +
      `GROUP BY 1 ORDER BY max(sort_key) DESC NULLS LAST, 1 LIMIT ${TRACES_MAX}`,
  );

/** Returns the query of each trace's id, start, root service and name, milliseconds, spans, errors and services. */
export function traceSummariesQuery(table, ids, range) {
  const service = optional(table, "service");
  const ofRoot = (column) =>
    `coalesce(min_by(${column}, "time") FILTER (WHERE parent_span_id IS NULL), min_by(${column}, "time"))`;
  const start = `extract(epoch FROM "time")::double precision * 1000`;
  return (
    `SELECT trace_id, min("time"),\n  ${ofRoot(service)},\n  ${ofRoot("name")},\n` +
    `  max(${start} + ${nanosOf(table)} / 1e6) - min(${start}),\n` +
    `  count(*), count(*) FILTER (WHERE ${optional(table, "status")} = 'error'), array_agg(DISTINCT ${service})\n` +
    `FROM ${quoteTable(table)}\nWHERE ${near("time", range, HOUR_MS)}\n` +
    `  AND trace_id IN (${ids.map(quoteText).join(", ")})\nGROUP BY 1`
  );
}

/** Returns the query of a trace's spans. With a range it looks a day beyond that, so that it reads few partitions. */
export const spansQuery = (table, trace, range) =>
  `SELECT span_id, parent_span_id, ${optional(table, "service")}, name, "time", ${nanosOf(table)}, ` +
  `${optional(table, "status")}\nFROM ${quoteTable(table)}\nWHERE trace_id = ${quoteText(trace)}\n` +
  `${range ? `  AND ${near("time", range, DAY_MS)}\n` : ""}ORDER BY "time" LIMIT ${SPANS_MAX}`;

const ofTrace = ({ table, time }, trace, range) =>
  `FROM ${quoteTable(table)}\nWHERE trace_id = ${quoteText(trace)} AND ${near(time, range, HOUR_MS)}`;

/** Returns the query of the number of log records of each span. `range` is the time of the trace. */
export const logCountsQuery = (log, trace, range) =>
  `SELECT span_id, count(*)\n${ofTrace(log, trace, range)}\nGROUP BY 1`;

/** Returns the query of the whole rows of one span, in the table of spans or of logs. */
export const spanRowsQuery = (log, trace, span, range, limit) =>
  `SELECT ${log.columns.map((name) => quoteName(name)).join(", ")}\n${ofTrace(log, trace, range)}\n` +
  `  AND span_id = ${quoteText(span)}\nORDER BY ${quoteName(log.time)} LIMIT ${limit}`;
