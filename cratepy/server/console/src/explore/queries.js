// Builds the SQL of logs and metrics. Its parts come from a URL that anyone can write, so every name and value is quoted
// here. A source is a table with a time column, a range, filters and perhaps a search.
import { quoteName, replaceWords } from "../format.js";
import { clampTime, parseTime } from "./address.js";
import { LINE_CHARS_MAX } from "./text.js";

const STEPS_S = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, 86_400];
export const JSON_SAMPLE_ROWS = 10_000;
const DAY_MS = 86_400_000;

export const quoteText = (text) => `'${String(text).replaceAll("'", "''")}'`;
export const quoteTime = (ms) => quoteText(new Date(clampTime(ms)).toISOString());
const quoteValue = (value) => (typeof value == "boolean" || Number.isFinite(value) ? String(value) : quoteText(value));
export const quotePath = ([column, ...keys]) => quoteName(column) + keys.map((key) => `[${quoteText(key)}]`).join("");
export const quoteTable = ({ schema, name }) => quoteName(schema, name);
const quoteJsonPath = ([column, ...keys]) => [`${quoteName(column)}::jsonb`, ...keys.map(quoteText)].join(" -> ");

/** Returns a statement's text with its argument in place of the parameter, so that the user can copy and run it. */
export const fillArguments = ({ stmt, args }) => replaceWords(stmt, { "?": quoteText(args[0]) });

/** Returns a round width in milliseconds that divides a range into at most `count` parts. */
export function chooseStep({ from, to }, count) {
  const least = (to - from) / count;
  return (STEPS_S.find((seconds) => seconds * 1000 >= least) ?? Math.ceil(least / DAY_MS) * 86_400) * 1000;
}

/** Returns a field's value. With `isJson` that is JSON text, which also reads the keys that no sub-column holds. */
const fieldValue = ({ path, isJson }) => (isJson ? `nullif((${quoteJsonPath(path)})::text, 'null')` : quotePath(path));

function filterCondition({ path, value, isExcluded, isJson }) {
  if (value === null) return `${fieldValue({ path, isJson })} IS ${isExcluded ? "NOT NULL" : "NULL"}`;
  const operator = isExcluded ? "IS DISTINCT FROM" : "=";
  return isJson
    ? `${quoteJsonPath(path)} ${operator} ${quoteText(value)}::jsonb`
    : `${quotePath(path)} ${operator} ${quoteValue(value)}`;
}

const isSearched = ({ text, search }) => Boolean(text && search?.trim());

/** Returns the clauses that find a source's rows, between two other parts of a statement, as {stmt, args}. */
export function withRows(source, before, after) {
  const { table, time, range, filters, conditions = [] } = source;
  const all = [
    `${quoteName(time)} >= ${quoteTime(range.from)} AND ${quoteName(time)} < ${quoteTime(range.to)}`,
    ...(isSearched(source) ? [`search(${quoteName(source.text)}, ?)`] : []),
    ...filters.map(filterCondition),
    ...conditions,
  ];
  return {
    stmt: `${before}\nFROM ${quoteTable(table)}\nWHERE ${all.join("\n  AND ")}\n${after}`,
    args: isSearched(source) ? [source.search] : [],
  };
}

/** Returns the query of the newest records. With `isMarked` and a search, the marked message follows the columns. */
export function recordsQuery(source, limit, { isMarked } = {}) {
  const items = source.columns.map((name) => quoteName(name));
  if (isMarked && isSearched(source)) items.push(`highlight(${quoteName(source.text)}, ${LINE_CHARS_MAX})`);
  // A name could also mean the column that highlight returns.
  const time = source.columns.indexOf(source.time) + 1;
  return withRows(source, `SELECT ${items.join(", ")}`, `ORDER BY ${time} DESC LIMIT ${limit}`);
}

/** Returns the query of the number of records for each step, and for each level and its number if there are any. */
export function countsQuery(source, step, origin) {
  const bucket = `date_bin('${step / 1000} seconds'::interval, ${quoteName(source.time)}, ${origin})`;
  const levels = [source.level, source.levelNumber].filter(Boolean).map((name) => quoteName(name));
  const keys = [1, ...levels.map((_, index) => index + 3)];
  return withRows(source, `SELECT ${[bucket, "count(*)", ...levels].join(", ")}`, `GROUP BY ${keys.join(", ")}`);
}

/**
 * Returns the query of a field's most frequent values and their counts, with the numbers of records and of values.
 * JSON has to be decoded for each record, so only a sample of it is counted.
 */
export function topValuesQuery(source, field, limit) {
  const counts = "count(*), sum(count(*)) OVER (), count(*) OVER ()";
  const grouping = `GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT ${limit}`;
  if (!field.isJson) return withRows(source, `SELECT ${fieldValue(field)}, ${counts}`, grouping);
  return withRows(
    source,
    `SELECT ${fieldValue(field)}, ${counts}\nFROM (SELECT ${quoteName(field.path[0])}`,
    `LIMIT ${JSON_SAMPLE_ROWS}) AS sample\n${grouping}`,
  );
}

/**
 * Returns the queries of the records before a time, at it and after it, within a day. `moment` is ISO 8601, and may have
 * microseconds. In a table that `isStored`, records with equal times are in the order of their arrival at a shard.
 */
export function contextQueries({ table, time, columns, filters }, moment, around, tiesMax, isStored) {
  const [column, at, ms] = [quoteName(time), quoteText(moment), parseTime(moment)];
  const build = (condition, order, limit) =>
    `SELECT ${columns.map((name) => quoteName(name)).join(", ")}\nFROM ${quoteTable(table)}\n` +
    `WHERE ${[condition, ...filters.map(filterCondition)].join("\n  AND ")}\n` +
    `ORDER BY ${column} ${order}${isStored ? `, _seq_no ${order}` : ""} LIMIT ${limit}`;
  return [
    build(`${column} >= ${quoteTime(ms - DAY_MS)} AND ${column} < ${at}`, "DESC", around),
    build(`${column} = ${at}`, "ASC", tiesMax),
    build(`${column} > ${at} AND ${column} <= ${quoteTime(ms + DAY_MS)}`, "ASC", around),
  ];
}

/** Returns the query of a table's newest time before the end of a range. */
export const newestTimeQuery = (table, time, { to }) =>
  `SELECT max(${quoteName(time)}) FROM ${quoteTable(table)} WHERE ${quoteName(time)} < ${quoteTime(to)}`;

/** Returns the query of a table's first and last time. */
export const timeBoundsQuery = (table, time) =>
  `SELECT ${["min", "max"].map((end) => `(SELECT ${end}(${quoteName(time)}) FROM ${quoteTable(table)})`).join(", ")}`;

/** Returns the query of the values of a label in the series of a selector, or of their labels' names without one. */
export const labelsQuery = (selector, label, { from, to }, limit) =>
  `SELECT labels FROM promql_series(${quoteText(selector)}, ${quoteTime(from)}::timestamptz, ` +
  `${quoteTime(to)}::timestamptz, ${label ? `values_of => ${quoteText(label)}` : "names_only => true"}) LIMIT ${limit}`;

/** Returns the query of a PromQL expression. Its steps are multiples of their width, so they stay as time passes. */
export function promqlQuery(expression, { from, to }, step) {
  const times = [Math.ceil(from / step) * step, to].map((ms) => `${quoteTime(ms)}::timestamptz`);
  return `SELECT labels, times, "values"\nFROM promql_arrays(${quoteText(expression)}, ${times.join(", ")}, ${step / 1000})`;
}

/** Replaces $from, $to and $step in a user's query. */
export const fillRange = (text, { from, to }, step) =>
  replaceWords(text, {
    $from: `${quoteTime(from)}::timestamptz`,
    $to: `${quoteTime(to)}::timestamptz`,
    $step: `'${step / 1000} seconds'::interval`,
  });

/** Returns a first query of a table's numbers, for the user to edit. */
export function suggestQuery(table, time) {
  const named = (pattern) => table.columns.find(({ name, type }) => pattern.test(`${name} ${type}`))?.name;
  // The integers of logs and spans are codes, so those tables are counted.
  const isEvents = named(/^(body|message|span_id) /);
  const value =
    named(/^value double/) ??
    named(/ (double precision|real|numeric)$/) ??
    (!isEvents && named(/(?<!^id|_id) (bigint|integer|smallint)$/));
  const metric = named(/^metric text/);
  const series = [
    metric,
    named(/^(tags|labels) object/) ?? named(/^(service|host|device|sensor)\w* (text|character varying)$/),
    ...(metric ? [named(/^attributes object$/), named(/^resource object$/)] : []),
  ];
  // The user's own time zone must not move the range.
  const hasNoZone = table.columns.some(({ name, type }) => name == time && type.includes("without"));
  const [from, to] = ["$from", "$to"].map((end) => (hasNoZone ? `${end} AT TIME ZONE 'UTC'` : end));
  const keys = series.filter(Boolean).map((name) => `${quoteName(name)}, `);
  return (
    `SELECT date_bin($step, ${quoteName(time)}, 0) AS time, ${keys.join("")}${value ? `avg(${quoteName(value)})` : "count(*)"}\n` +
    `FROM ${quoteName(table.schema, table.name)} WHERE ${quoteName(time)} >= ${from} AND ${quoteName(time)} < ${to}\n` +
    `GROUP BY ${[1, ...keys.map((_, index) => index + 2)].join(", ")}`
  );
}
