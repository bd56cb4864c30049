// Builds the SQL that reads the rows behind a trace. Names and values come from a URL, and are quoted.
import { hasColumns } from "../explore/catalog.js";
import { quoteTable, quoteText, quoteTime } from "../explore/queries.js";
import { quoteName } from "../format.js";
import { listSpellings } from "./ids.js";

/** Logs are looked for this long before and after their trace, because clocks differ and shippers are late. */
const MARGIN_MS = 3_600_000;

/** A user's own table may lack some columns. */
const optional = (table, name) => (hasColumns(table, name) ? quoteName(name) : "NULL::text");
const hasId = (column, id) => `${column} IN (${listSpellings(id).map(quoteText).join(", ")})`;
const listColumns = ({ columns }) => columns.map((name) => quoteName(name)).join(", ");
const spansOf = (table, trace) => `FROM ${quoteTable(table)}\nWHERE ${hasId("trace_id", trace.id)}`;
const logsOf = ({ table, time }, { id, range }) =>
  `FROM ${quoteTable(table)}\nWHERE ${hasId("trace_id", id)}\n` +
  `  AND ${quoteName(time)} BETWEEN ${quoteTime(range.from - MARGIN_MS)} AND ${quoteTime(range.to + MARGIN_MS)}`;

/** Returns the query of the ids and kinds of a trace's spans that match a search. */
export const matchingSpansQuery = (table, trace, search) => ({
  stmt: `SELECT span_id, ${optional(table, "kind")}\n${spansOf(table, trace)} AND search_record(name, ?)`,
  args: [search],
});

/** Returns the query of a span's whole row. The time and the kind tell spans with one id apart. */
export const spanRowQuery = (source, trace, span) =>
  `SELECT ${listColumns(source)}\n${spansOf(source.table, trace)} AND span_id = ${quoteText(span.id)}\n` +
  `  AND "time" BETWEEN ${quoteTime(span.start - 1)} AND ${quoteTime(span.start + 1)}` +
  `${span.sharesId && span.kind ? ` AND kind = ${quoteText(span.kind)}` : ""} LIMIT 1`;

/** Returns the query of each span's id, number of log records, spelling of the trace's id, and first and last time. */
export const logCountsQuery = (log, trace) =>
  `SELECT ${optional(log.table, "span_id")}, count(*), trace_id, ` +
  `min(${quoteName(log.time)}), max(${quoteName(log.time)})\n${logsOf(log, trace)}\nGROUP BY 1, 3`;

/** Returns the query of the first log records of a span, or of the whole trace without one. */
export const logRowsQuery = (log, trace, span, limit) =>
  `SELECT ${listColumns(log)}\n${logsOf(log, trace)}\n${span ? `  AND ${hasId("span_id", span.id)}\n` : ""}` +
  `ORDER BY ${quoteName(log.time)} LIMIT ${limit}`;
