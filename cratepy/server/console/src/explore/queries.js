// Builds the SQL of logs and metrics. Its parts come from a URL that anyone can write, so every name and value is quoted
// here. A source is a table with a time column, a range, filters and perhaps a search.
import { quoteName, replaceWords } from "../format.js";
import { clampTime, parseTime } from "./address.js";

const STEPS_S = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, 86_400];
export const JSON_SAMPLE_ROWS = 10_000;
const COMPLETION_SAMPLE_ROWS = 250_000;
const KEY_SAMPLE_ROWS = 1000;
const KEYS_MAX = 5000;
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

/** Returns a key's value as text. Older nodes lack `field_text`, and decode the whole object instead. */
const keyText = (path, { isUpgraded }) =>
  isUpgraded
    ? `field_text(${quoteName(path[0])}, ${quoteText(path.slice(1).join("."))})`
    : `(${quoteJsonPath(path.slice(0, -1))} ->> ${quoteText(path.at(-1))})`;

/** Returns a field's value. With `isText` or `isJson` that is its text or JSON, whatever a sub-column holds of it. */
export function fieldValue({ path, isJson, isText }, source) {
  if (isText && path.length > 1) return keyText(path, source);
  return isJson ? `nullif((${quoteJsonPath(path)})::text, 'null')` : quotePath(path);
}

/** Returns the texts that a value may have on the server, which tells 1 from 1.0 and has its own use of exponents. */
function listSpellings(value) {
  if (typeof value != "number") return [value];
  const hasExponent = value != 0 && (Math.abs(value) < 1e-4 || Math.abs(value) >= 1e16);
  if (hasExponent) return [value, value.toExponential().replace("+", "")];
  return Number.isInteger(value) ? [value, `${value}.0`] : [value];
}

const contains = (text, word) => `${text} ILIKE ${quoteText(`%${word.replace(/[\\%_]/g, "\\$&")}%`)}`;

function filterCondition(filter, source) {
  const { path, value, isExcluded, isJson, isText } = filter;
  if (value === null) return `${fieldValue(filter, source)} IS ${isExcluded ? "NOT NULL" : "NULL"}`;
  const operator = isExcluded ? "IS DISTINCT FROM" : "=";
  if (isText) {
    const [text, spellings] = [fieldValue(filter, source), listSpellings(value).map(quoteText)];
    return isExcluded || spellings.length == 1
      ? spellings.map((one) => `${text} ${operator} ${one}`).join(" AND ")
      : `${text} IN (${spellings.join(", ")})`;
  }
  return isJson
    ? `${quoteJsonPath(path)} ${operator} ${quoteText(value)}::jsonb`
    : `${quotePath(path)} ${operator} ${quoteValue(value)}`;
}

/** Returns the text that a search names. A table without a column of text is searched through an object. */
export function searchedText({ text, table }) {
  const object = table.columns.find(({ type }) => type == "object");
  return text ? quoteName(text) : object && `${quoteName(object.name)}::text`;
}

export const isSearched = (source) => Boolean(source.search?.trim() && searchedText(source));

/** Returns the clauses that find a source's rows, between two other parts of a statement, as {stmt, args}. */
export function withRows(source, before, after) {
  const { table, time, range, filters, conditions = [] } = source;
  const [from, to] = source.bounds ?? [quoteTime(range.from), quoteTime(range.to)];
  const all = [
    `${quoteName(time)} >= ${from} AND ${quoteName(time)} < ${to}`,
    ...(isSearched(source) ? [`${source.isWhole ? "search_record" : "search"}(${searchedText(source)}, ?)`] : []),
    ...filters.map((filter) => filterCondition(filter, source)),
    ...conditions,
  ];
  return {
    stmt: `${before}\nFROM ${quoteTable(table)}\nWHERE ${all.join("\n  AND ")}\n${after}`,
    args: isSearched(source) ? [source.search] : [],
  };
}

const barStart = ({ time, step, origin }) =>
  `date_bin('${step / 1000} seconds'::interval, ${quoteName(time)}, ${origin})`;

/** Returns the query of the number of records for each step, and for each level and its number if there are any. */
export function countsQuery(source) {
  const levels = [source.level, source.levelNumber].filter(Boolean).map((name) => quoteName(name));
  const keys = [1, ...levels.map((_, index) => index + 3)];
  return withRows(
    source,
    `SELECT ${[barStart(source), "count(*)", ...levels].join(", ")}`,
    `GROUP BY ${keys.join(", ")}`,
  );
}

/** Returns the query of the number of records for each step, and for the index of the first filter that they pass. */
export function splitCountsQuery(source, filters) {
  const cases = filters.map((filter, index) => `\n  WHEN ${filterCondition(filter, source)} THEN ${index}`);
  return withRows(
    source,
    `SELECT ${barStart(source)}, count(*), CASE${cases.join("")} ELSE ${filters.length} END`,
    "GROUP BY 1, 3",
  );
}

/** Returns the query of a field's most frequent texts that contain a word, in a sample of a source without a search. */
export function completionQuery(source, { path, isJson, isText }, word, limit) {
  const text = isJson || isText ? keyText(path, source) : `${quotePath(path)}::text`;
  return withRows(
    { ...source, conditions: [word ? contains(text, word) : `${text} IS NOT NULL`] },
    `SELECT value, count(*) FROM (SELECT ${text} AS value`,
    `LIMIT ${isJson ? JSON_SAMPLE_ROWS : COMPLETION_SAMPLE_ROWS}) AS sample ` +
      `GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT ${limit}`,
  ).stmt;
}

/** Returns the query of a column's keys, or of those with a word, in a sample of a source without a search. */
export const keysQuery = (source, column, word) =>
  withRows(
    { ...source, conditions: word ? [contains(`${quoteName(column)}::text`, word)] : [] },
    `SELECT DISTINCT ${quoteText(column)}, name FROM (SELECT unnest(object_keys(o)) AS name ` +
      `FROM (SELECT ${quoteName(column)} AS o`,
    `LIMIT ${KEY_SAMPLE_ROWS}) AS sample) AS names ${word ? `WHERE ${contains("name", word)} ` : ""}LIMIT ${KEYS_MAX}`,
  ).stmt;

/**
 * Returns the query of a field's most frequent values and their counts, with the numbers of records and of values.
 * JSON has to be decoded for each record, so only a sample of it is counted.
 */
export function topValuesQuery(source, field, limit) {
  const counts = "count(*), sum(count(*)) OVER (), count(*) OVER ()";
  const grouping = `GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT ${limit}`;
  if (!field.isJson) return withRows(source, `SELECT ${fieldValue(field, source)}, ${counts}`, grouping);
  return withRows(
    source,
    `SELECT ${fieldValue(field, source)}, ${counts}\nFROM (SELECT ${quoteName(field.path[0])}`,
    `LIMIT ${JSON_SAMPLE_ROWS}) AS sample\n${grouping}`,
  );
}

/**
 * Returns the queries of the records before a time, at it and after it, within a day. `moment` is ISO 8601, and may have
 * microseconds. In a table that `isStored`, records with equal times are in the order of their arrival at a shard.
 */
export function contextQueries(source, moment, around, tiesMax) {
  const { table, time, columns, filters, isStored } = source;
  const [column, at, ms] = [quoteName(time), quoteText(moment), parseTime(moment)];
  const build = (condition, order, limit) =>
    `SELECT ${columns.map((name) => quoteName(name)).join(", ")}\nFROM ${quoteTable(table)}\n` +
    `WHERE ${[condition, ...filters.map((filter) => filterCondition(filter, source))].join("\n  AND ")}\n` +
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
export function promqlQuery(expression, { from, to }, step, schemas) {
  const chosen = schemas?.length ? `, schema => [${schemas.map(quoteText).join(", ")}]` : "";
  const times = [Math.ceil(from / step) * step, to].map((ms) => `${quoteTime(ms)}::timestamptz`);
  return `SELECT labels, times, "values"\nFROM promql_arrays(${quoteText(expression)}, ${times.join(", ")}, ${step / 1000}${chosen})`;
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
