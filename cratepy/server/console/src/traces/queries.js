// Builds the SQL that reads the rows behind a trace. Names and values come from a URL, and are quoted.
import { hasColumns } from "../explore/catalog.js";
import { quoteTable, quoteText, quoteTime } from "../explore/queries.js";
import { quoteName } from "../format.js";
import { listSpellings } from "./ids.js";

/** Logs are looked for this long before and after their trace, because clocks differ and shippers are late. */
const MARGIN_MS = 3_600_000;
const START_MICROS = 'round(extract(epoch FROM "time") * 1000000)::bigint';

/** A user's own table may lack some columns. */
const optional = (table, name) => (hasColumns(table, name) ? quoteName(name) : "NULL::text");
const hasId = (column, id) => `${column} IN (${listSpellings(id).map(quoteText).join(", ")})`;
const listColumns = ({ columns }) => columns.map((name) => quoteName(name)).join(", ");
const spansOf = (table, trace) => `FROM ${quoteTable(table)}\nWHERE ${hasId("trace_id", trace.id)}`;
const logsOf = ({ table, time }, { id, range }) =>
  `FROM ${quoteTable(table)}\nWHERE ${hasId("trace_id", id)}\n` +
  `  AND ${quoteName(time)} BETWEEN ${quoteTime(range.from - MARGIN_MS)} AND ${quoteTime(range.to + MARGIN_MS)}`;

/** Returns the query of the ids, kinds and starts of a trace's spans that match a search. */
export const matchingSpansQuery = (table, trace, search) => ({
  stmt: `SELECT span_id, ${optional(table, "kind")}, ${START_MICROS}\n${spansOf(table, trace)} AND search_record(name, ?)`,
  args: [search],
});

/** Returns the query of a span's whole row. The time and the kind tell spans with one id apart. */
export const spanRowQuery = (source, trace, span) =>
  `SELECT ${listColumns(source)}\n${spansOf(source.table, trace)} AND span_id = ${quoteText(span.id)}\n` +
  `  AND "time" BETWEEN ${quoteTime(span.start - 1)} AND ${quoteTime(span.start + 1)}` +
  (span.sharesId ? ` AND ${START_MICROS} = ${span.startMicros}` : "") +
  `${span.sharesId && span.kind ? ` AND kind = ${quoteText(span.kind)}` : ""} LIMIT 1`;

/** Returns the expression for a record's severity as one text, such as `17 ERROR`. Either part may be empty. */
const writeSeverity = ({ table, levelNumber, level }) =>
  `concat(${optional(table, levelNumber)}::text, ' ', ${optional(table, level)}::text)`;

/** Returns the query that counts log records by span, spelling of the trace's id and severity, with their times. */
export const logCountsQuery = (log, trace) =>
  `SELECT ${optional(log.table, "span_id")}, trace_id, ${writeSeverity(log)}, count(*), ` +
  `min(${quoteName(log.time)}), max(${quoteName(log.time)})\n${logsOf(log, trace)}\nGROUP BY 1, 2, 3`;

/**
 * Returns the query of the first log records of a span, or of the whole trace without one. `preferred` has sets of
 * severities whose records come before all others.
 */
export function logRowsQuery(log, trace, span, preferred, limit) {
  const ranks = preferred
    .filter((severities) => severities.size)
    .map((severities) => `${writeSeverity(log)} IN (${[...severities].map(quoteText).join(", ")}) DESC`);
  return (
    `SELECT ${listColumns(log)}\n${logsOf(log, trace)}\n${span ? `  AND ${hasId("span_id", span.id)}\n` : ""}` +
    `ORDER BY ${[...ranks, quoteName(log.time)].join(", ")} LIMIT ${limit}`
  );
}
