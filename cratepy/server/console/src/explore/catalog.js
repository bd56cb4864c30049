// Finds the tables that the Explore view can read, what their columns mean, and the table to open first.
import { useEffect, useState } from "preact/hooks";
import { run, select, SYSTEM_SCHEMAS } from "../api.js";
import { quoteName } from "../format.js";
import { newestTimeQuery, quotePath } from "./queries.js";

const CATALOG_MS = 10_000;
const PROBES_MAX = 60;
const PROBES_AT_ONCE = 4;
const PROBING_MS = 5000;
const DAY_MS = 86_400_000;
const UNSUPPORTED_FEATURE = 4004;
const MESSAGES = ["body", "message", "msg", "line", "log"];

const isTimestamp = ({ type }) => /^timestamp with(out)? time zone$/.test(type);
const namesOf = (table, types) => table.columns.filter(({ type }) => types.test(type)).map(({ name }) => name);
export const listTexts = (table) => namesOf(table, /^(text|character)( varying)?$/);
export const hasColumns = (table, ...names) => names.every((name) => table.columns.some((one) => one.name == name));
export const isSpans = (table) =>
  hasColumns(table, "trace_id", "span_id", "parent_span_id", "name", "time") &&
  (hasColumns(table, "duration_ns") || hasColumns(table, "end_time"));

/** Returns the names of a table's timestamps. Those that are computed, as for partitions, come last. */
export const listTimes = (table) =>
  table.columns
    .filter(isTimestamp)
    .sort((a, b) => a.isDerivedTime - b.isDerivedTime)
    .map(({ name }) => name);

/** Returns the tables and views that have a column of timestamps, each with its top-level columns in order. */
async function fetchTables() {
  const rows = await select(
    `SELECT table_schema AS schema, table_name AS name, array_agg({name = column_name, type = data_type,
    position = ordinal_position, generated = is_generated}) AS columns FROM information_schema.columns
    WHERE column_name = column_details['name'] AND table_schema <> ALL(?) GROUP BY 1, 2 ORDER BY 1, 2`,
    [SYSTEM_SCHEMAS],
  );
  for (const { columns } of rows) {
    columns.sort((a, b) => a.position - b.position);
    for (const column of columns) column.isDerivedTime = isTimestamp(column) && column.generated == "ALWAYS";
  }
  return rows.filter((table) => table.columns.some(isTimestamp));
}

/** Returns the tables, which agents and users change meanwhile. They are also read when a link names another one. */
export function useCatalog(query) {
  const [catalog, setCatalog] = useState({});
  useEffect(() => {
    let timer, isStopped;
    async function poll(isFirst) {
      const next =
        (isFirst || !document.hidden) &&
        (await fetchTables().then(
          (tables) => ({ tables }),
          (error) => ({ error }),
        ));
      if (isStopped) return;
      if (next) setCatalog((last) => ({ ...last, ...next }));
      timer = setTimeout(poll, CATALOG_MS);
    }
    poll(true);
    return () => {
      isStopped = true;
      clearTimeout(timer);
    };
  }, [query.get("schema"), query.get("table")]);
  return catalog;
}

/** Returns true if a table has the columns that are typical of what a mode shows. */
function suitsMode(table, mode) {
  if (mode == "logs") return listTexts(table).some((name) => MESSAGES.includes(name));
  return mode == "traces" || namesOf(table, /^object$/).some((name) => /^(tags|labels)$/.test(name));
}

/**
 * Returns the table to open: one that suits the mode and has rows in the range, or else in the day before its end; then
 * any with rows in the range; then the one with the newest rows. The tables of `schema` are asked first.
 */
async function findRecentTable(tables, { mode, schema, range }, signal) {
  const rank = (table) => 2 * suitsMode(table, mode) + (table.schema == schema);
  const waiting = tables.toSorted((a, b) => rank(b) - rank(a)).slice(0, PROBES_MAX);
  async function probe(table) {
    // A table that cannot be read in time counts as empty.
    const result = await run(newestTimeQuery(table, listTimes(table)[0], range), [], signal).catch(() => null);
    return { table, isSuited: suitsMode(table, mode), newest: Number(result?.rows[0][0] ?? -Infinity) };
  }
  const probed = [];
  while (waiting.length && !signal.aborted) {
    probed.push(...(await Promise.all(waiting.splice(0, PROBES_AT_ONCE).map(probe))));
    const suited = probed.filter(({ isSuited }) => isSuited);
    const isInRange = ({ newest }) => newest >= range.from;
    const hasAskedSuited = !waiting.length || !suitsMode(waiting[0], mode);
    const found =
      suited.find(isInRange) ??
      (hasAskedSuited && (suited.find(({ newest }) => newest >= range.to - DAY_MS) ?? probed.find(isInRange)));
    if (found) return found.table;
  }
  const filled = probed.filter(({ newest }) => isFinite(newest));
  return (filled.sort((a, b) => b.isSuited - a.isSuited || b.newest - a.newest)[0] ?? probed[0]).table;
}

/** Returns the table that the URL names, or else one with recent rows. That is undefined until it is known. */
export function useTable(tables, query, mode, range) {
  const [found, setFound] = useState({});
  const find = (schema, name) => tables?.find((table) => table.schema == schema && table.name == name);
  const named = find(query.get("schema"), query.get("table"));
  const chosen = tables?.length == 1 ? tables[0] : found.mode == mode ? find(found.schema, found.name) : undefined;
  const isNeeded = tables?.length > 0 && !named && !chosen;
  useEffect(() => {
    if (!isNeeded) return;
    const asking = new AbortController();
    const signal = AbortSignal.any([asking.signal, AbortSignal.timeout(PROBING_MS)]);
    findRecentTable(tables, { mode, schema: query.get("schema"), range }, signal).then(
      ({ schema, name }) => asking.signal.aborted || setFound({ mode, schema, name }),
    );
    return () => asking.abort();
  }, [isNeeded, mode, found]);
  return named ?? chosen;
}

/**
 * Returns what the list of tables does not say, or undefined until it is known: the columns with a full-text index, the
 * sub-columns by their quoted paths, whether the table stores its rows, unlike a view, and whether all nodes are new
 * enough for `search_record` and `field_text`. A column `hasTexts` if `field_text` can read its keys.
 */
export function useDefinition({ schema, name, columns }) {
  const [definition, setDefinition] = useState();
  useEffect(() => {
    const hasIndex = (lines, column) =>
      lines.some((line) => line.startsWith(`   ${quoteName(column.name)} `) && line.includes(" INDEX USING FULLTEXT"));
    Promise.all([
      select(`SHOW CREATE TABLE ${quoteName(schema, name)}`)
        .then(([row]) => Object.values(row)[0].split("\n"))
        .catch(() => [""]), // A view has no definition of this kind.
      select(
        `SELECT column_details AS key, data_type AS type FROM information_schema.columns
        WHERE table_schema = ? AND table_name = ?`,
        [schema, name],
      ).catch(() => []), // Filters then compare JSON, which is only slower.
      select("SELECT field_text({}, '')").then(
        () => true,
        (error) => error.code != UNSUPPORTED_FEATURE,
      ),
    ]).then(([lines, rows, isUpgraded]) => {
      const keys = rows.map(({ key, type }) => ({
        path: [key.name, ...key.path],
        type,
        hasTexts: isUpgraded && type == "object",
      }));
      setDefinition({
        indexed: columns.filter((column) => hasIndex(lines, column)).map((column) => column.name),
        keys: new Map(keys.map((key) => [quotePath(key.path), key])),
        isUpgraded,
        isStored: lines[0].startsWith("CREATE TABLE"),
      });
    });
  }, []);
  return definition;
}

/** Returns how a table is read as a log: its columns, and those of the message, the severity and the service. */
export function describeLog(table, time, ...preferredTexts) {
  const [texts, integers] = [listTexts(table), namesOf(table, /^(byte|smallint|integer|bigint)$/)];
  const choose = (among, ...names) => names.find((name) => among.includes(name));
  const levels = ["severity_text", "level", "severity", "status"];
  // In a table without messages, a number called level is a measurement.
  const numbered = suitsMode(table, "logs") ? [...levels, "severity_code"] : ["status"];
  return {
    table,
    time,
    columns: table.columns.filter((one) => one.name == time || !one.isDerivedTime).map(({ name }) => name),
    text: choose(texts, ...preferredTexts, ...MESSAGES, "name", "path", ...texts),
    level: choose(texts, ...levels) ?? choose(integers, ...numbered),
    levelNumber: choose(integers, "severity_number"),
    service: choose(texts, "service", "host", "hostname"),
  };
}

/** Returns the table of spans that belongs best to a schema, if there is any. */
export const findSpans = (tables, schema) => sortByNearness(tables.filter(isSpans), schema, "spans")[0];

/** Returns the tables that may have the logs of a schema's traces, the likeliest first. That is `preferred`, if given. */
export function listTraceLogs(tables, schema, preferred) {
  const others = sortByNearness(
    tables.filter((table) => suitsMode(table, "logs")),
    schema,
    "logs",
  );
  return [...new Set([preferred, ...others])].filter(
    (table) => table && !isSpans(table) && listTexts(table).includes("trace_id"),
  );
}

/** Puts the tables of the schema first, and then those of OpenTelemetry's. The usual name comes before others. */
function sortByNearness(tables, schema, name) {
  const rank = (table) => 4 * (table.schema == schema) + 2 * (table.schema == "otel") + (table.name == name);
  return tables.toSorted((a, b) => rank(b) - rank(a));
}
