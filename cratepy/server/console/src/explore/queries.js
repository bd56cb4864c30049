// Builds the SQL of the Explore view. Its state comes from a URL that anyone can write, so every name and value is
// quoted here.
import { quoteName, replaceWords } from "../format.js";

export const RANGES = {
  "5m": 300,
  "15m": 900,
  "1h": 3600,
  "6h": 21_600,
  "24h": 86_400,
  "7d": 604_800,
  "30d": 2_592_000,
};
const STEPS_S = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10_800, 21_600, 43_200, 86_400];
export const TIME_MIN_MS = -62_135_596_800_000;
const TIME_MAX_MS = 253_402_300_799_999;
export const SPANS_MAX = 2000;
const LINE_CHARS = 400;
const DAY_MS = 86_400_000;

const quoteText = (text) => `'${String(text).replaceAll("'", "''")}'`;
const quoteTime = (ms) => quoteText(new Date(ms).toISOString());
const quoteValue = (value) => (typeof value == "boolean" || Number.isFinite(value) ? String(value) : quoteText(value));
export const quotePath = ([column, ...keys]) => quoteName(column) + keys.map((key) => `[${quoteText(key)}]`).join("");

/** Reads a time in ISO 8601. One without an offset is in UTC, and not in the browser's zone. */
const parseTime = (text) => Date.parse(text?.replace(/^([\d-]+)[T ]([\d:.]+)$/, "$1T$2Z"));

/** Returns the times that a URL asks for: fixed ones, or a range that ends now. */
export function readRange(query) {
  const [from, to] = ["from", "to"].map((name) => parseTime(query.get(name)));
  if (from >= TIME_MIN_MS && from < to && to <= TIME_MAX_MS) return { from, to };
  const name = Object.hasOwn(RANGES, query.get("range")) ? query.get("range") : "15m";
  const now = Math.ceil(Date.now() / 1000) * 1000;
  return { name, from: now - RANGES[name] * 1000, to: now };
}

/** Returns a round width in milliseconds that divides a range into at most `count` parts. */
export function chooseStep({ from, to }, count) {
  const least = (to - from) / count;
  return (STEPS_S.find((seconds) => seconds * 1000 >= least) ?? Math.ceil(least / DAY_MS) * 86_400) * 1000;
}

/** Returns the filters of a URL, each as {path, value, isExcluded, isJson}, except those that cannot be read. */
export function readFilters(query) {
  return query.getAll("filter").flatMap((text) => {
    try {
      const { path, value, isExcluded, isJson } = JSON.parse(text);
      const isValid = path.length > 0 && path.every((key) => typeof key == "string") && typeof value != "object";
      return isValid ? [{ path, value, isExcluded: Boolean(isExcluded), isJson, text }] : [];
    } catch {
      return [];
    }
  });
}

/** Returns what has to be in a text: each phrase between quotation marks, and each other word. */
export function readSearch(search) {
  const found = [...search.matchAll(/"(\s*[^"\s][^"]*)"(?!\S)|\S+/g)];
  const phrases = found.map(([, phrase]) => phrase).filter(Boolean);
  const words = found.filter(([, phrase]) => !phrase).map(([word]) => word);
  return { phrases, words, terms: [...phrases, ...words] };
}

/** Returns true if a term is looked up in the index, which does not hold bare punctuation. */
const usesIndex = ({ isIndexed }, term) => isIndexed && /[\p{L}\p{N}]/u.test(term);

function searchConditions(source) {
  if (!source.text) return [];
  const { phrases, words, terms } = readSearch(source.search);
  const column = quoteName(source.text);
  const isLookedUp = (term) => usesIndex(source, term);
  const match = (text, method) => text && `MATCH(${column}, ${quoteText(text)}) USING ${method}`;
  return [
    ...phrases.filter(isLookedUp).map((phrase) => match(phrase, "phrase")),
    match(words.filter(isLookedUp).join(" "), "best_fields WITH (operator = 'and')"),
    ...terms
      .filter((term) => !isLookedUp(term))
      .map((term) => `strpos(lower(${column}), lower(${quoteText(term)})) > 0`),
  ].filter(Boolean);
}

/** With `isJson`, the value is JSON text. That finds the values of an object that no sub-column holds. */
function filterCondition({ path, value, isExcluded, isJson }) {
  const operator = isExcluded ? "IS DISTINCT FROM" : "=";
  if (!isJson) return `${quotePath(path)} ${operator} ${quoteValue(value)}`;
  const steps = [`${quoteName(path[0])}::jsonb`, ...path.slice(1).map(quoteText)];
  return `${steps.join(" -> ")} ${operator} ${quoteText(value)}::jsonb`;
}

function fromAndWhere(source) {
  const { table, time, range, filters } = source;
  const conditions = [
    `${quoteName(time)} >= ${quoteTime(range.from)} AND ${quoteName(time)} < ${quoteTime(range.to)}`,
    ...searchConditions(source),
    ...filters.map(filterCondition),
  ];
  return `FROM ${quoteName(table.schema, table.name)}\nWHERE ${conditions.join("\n  AND ")}`;
}

/** Returns the query of the newest records. After the columns comes the marked text, if an index is searched. */
export function recordsQuery(source, columns, limit) {
  const isMarked = readSearch(source.search).terms.some((term) => usesIndex(source, term));
  const items = columns.map((name) => quoteName(name));
  if (isMarked) items.push(`highlight(${quoteName(source.text)}, ${LINE_CHARS})`);
  return `SELECT ${items.join(", ")}\n${fromAndWhere(source)}\nORDER BY ${quoteName(source.time)} DESC LIMIT ${limit}`;
}

/** Returns the query of the number of records for each step, and for each level if there is such a column. */
export function countsQuery(source, step) {
  const bucket = `date_bin('${step / 1000} seconds'::interval, ${quoteName(source.time)}, 0)`;
  const level = source.level ? `, ${quoteName(source.level)}` : "";
  return `SELECT ${bucket}, count(*)${level}\n${fromAndWhere(source)}\nGROUP BY 1${level && ", 3"}`;
}

/** Returns the query of a trace's spans. It looks a day beyond the range, so that it reads few partitions. */
export const spansQuery = (schema, trace, { from, to }) =>
  `SELECT span_id, parent_span_id, service, name, time, duration_ns, status\nFROM ${quoteName(schema, "spans")}\n` +
  `WHERE trace_id = ${quoteText(trace)}\n  AND time BETWEEN ${quoteTime(from - DAY_MS)} AND ${quoteTime(to + DAY_MS)}\n` +
  `ORDER BY time LIMIT ${SPANS_MAX}`;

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
