// Shows the records of a table: a search box, a histogram, one line for each record, and a record's fields.
import { useEffect, useMemo, useState } from "preact/hooks";
import { ExactNumber, select } from "../api.js";
import { ErrorMessage, LineChart } from "../components.jsx";
import { formatNumber, formatValue, isTime, plural, quoteName, TIMESTAMPTZ, typeName } from "../format.js";
import { chooseStep, countsQuery, quotePath, readFilters, readSearch, recordsQuery } from "./queries.js";
import { ShownSql, useResult } from "./results.jsx";
import { Trace } from "./trace.jsx";

const BARS_MAX = 120;
const PAGE_RECORDS = 100;
const RECORDS_MAX = 1000;
const LINE_CHARS_MAX = 400;
const LEAD_CHARS_MAX = 80;
const FIELD_CHARS_MAX = 20_000;
const FIELDS_MAX = 500;
const LEVELS = { error: "#e04b4b", warning: "#c98a00", other: "#2b7de9" };
const ENTITIES = { "&amp;": "&", "&lt;": "<", "&gt;": ">", "&quot;": '"', "&#39;": "'" };

const classify = (level) =>
  /^(err|fatal|crit|emerg|alert|panic)/i.test(level) ? "error" : /^warn/i.test(level) ? "warning" : "other";

/** Returns the names of a table's columns that have a full-text index, or undefined until they are known. */
function useIndexedColumns({ schema, name, columns }) {
  const [indexed, setIndexed] = useState();
  useEffect(() => {
    const hasIndex = (lines, column) =>
      lines.some((line) => line.startsWith(`   ${quoteName(column.name)} `) && line.includes(" INDEX USING FULLTEXT"));
    select(`SHOW CREATE TABLE ${quoteName(schema, name)}`)
      .then(([row]) => Object.values(row)[0].split("\n"))
      .catch(() => []) // A view has no definition of this kind.
      .then((lines) => setIndexed(columns.filter((column) => hasIndex(lines, column)).map((column) => column.name)));
  }, []);
  return indexed;
}

/** Returns the names of the types of a table's sub-columns, by their quoted paths. */
function useKeyTypes({ schema, name }) {
  const [types, setTypes] = useState(new Map());
  useEffect(() => {
    select(
      `SELECT column_details AS key, data_type AS type FROM information_schema.columns
      WHERE table_schema = ? AND table_name = ?`,
      [schema, name],
    )
      .catch(() => []) // Filters then compare JSON, which is only slower.
      .then((rows) => setTypes(new Map(rows.map(({ key, type }) => [quotePath([key.name, ...key.path]), type]))));
  }, []);
  return types;
}

/** Returns true if a sub-column of this type holds the value. An object can also keep values of other types. */
function fitsKey(value, type) {
  if (!type || /object|array|json|geo/i.test(type)) return false;
  const isNumeric = /^(byte|smallint|integer|bigint|real|double|numeric|timestamp|date)/.test(type);
  const kind = value instanceof ExactNumber ? "number" : typeof value;
  return kind == (isNumeric ? "number" : type == "boolean" ? type : "string");
}

/** Splits the HTML of highlight() into texts, of which every second one is a match. It is never parsed as HTML. */
const splitHighlight = (html) =>
  html.split(/<\/?mark>/).map((part) => part.replace(/&(amp|lt|gt|quot|#39);/g, (entity) => ENTITIES[entity]));

/** Splits a text in the same way at the terms of a search. */
function splitAtTerms(text, terms) {
  const pattern = terms.map((term) => term.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")).join("|");
  return terms.length ? text.split(new RegExp(`(${pattern})`, "i"), LINE_CHARS_MAX) : [text];
}

/** Cuts split text down to one line that shows its first match. */
function fitLine([lead, ...others]) {
  const first = others.length && lead.length > LEAD_CHARS_MAX ? "…" + lead.slice(-LEAD_CHARS_MAX / 2) : lead;
  const parts = [];
  let room = LINE_CHARS_MAX;
  for (const part of [first, ...others]) {
    if (room <= 0) break;
    parts.push(part.slice(0, room));
    room -= part.length;
  }
  return parts;
}

/** Returns each value of a record that is not NULL or an object, with its path. */
function listFields(path, value, type) {
  if (value == null) return [];
  if (typeName(type) == "geo_shape") return [{ path, value, type }];
  if (typeof value != "object" || Array.isArray(value) || value instanceof ExactNumber) return [{ path, value, type }];
  return Object.entries(value).flatMap(([key, part]) => listFields([...path, key], part));
}

function Fields({ fields, keyTypes, onFilter, onTrace }) {
  return (
    <dl>
      {fields.slice(0, FIELDS_MAX).map(({ path, value, type: columnType }) => {
        const keyType = keyTypes.get(quotePath(path));
        const isJson = path.length > 1 && !fitsKey(value, keyType);
        const type = columnType ?? (!isJson && /^(timestamp|date)/.test(keyType) ? TIMESTAMPTZ : null);
        const [name, text] = [path.join("."), formatValue(value, type)];
        // A quoted number gets the type of its column, whereas 0.1 is a double that no real equals.
        const isQuoted = value instanceof ExactNumber || typeName(type) == "real";
        const filter = isJson
          ? { path, value: JSON.stringify(value), isJson }
          : { path, value: isQuoted ? text : value };
        const canFilter = (isQuoted || typeof value != "object") && !isTime(type) && text.length <= LINE_CHARS_MAX;
        return (
          <div>
            <dt title={quotePath(path)}>{name}</dt>
            <dd>
              {canFilter ? (
                <>
                  <button
                    title="Show only such records"
                    aria-label={`Only ${name} = ${text}`}
                    onClick={() => onFilter(filter)}
                  >
                    {text || "''"}
                  </button>
                  <button
                    class="action"
                    aria-label={`Exclude ${name} = ${text}`}
                    onClick={() => onFilter({ ...filter, isExcluded: true })}
                  >
                    Exclude
                  </button>
                </>
              ) : text.length > FIELD_CHARS_MAX ? (
                text.slice(0, FIELD_CHARS_MAX) + "…"
              ) : (
                text
              )}
              {name == "trace_id" && onTrace && (
                <button class="action" onClick={() => onTrace(text)}>
                  Show trace
                </button>
              )}
            </dd>
          </div>
        );
      })}
      {fields.length > FIELDS_MAX && <div class="quiet">and {plural(fields.length - FIELDS_MAX, "more field")}</div>}
    </dl>
  );
}

function Record({ row, types, source, columns, ...actions }) {
  const [isOpen, setOpen] = useState(false);
  const textOf = (name) => {
    const index = columns.indexOf(name);
    return row[index] == null ? "" : formatValue(row[index], types[index]);
  };
  const listAll = () => columns.flatMap((name, index) => listFields([name], row[index], types[index]));
  const summarize = () =>
    listAll()
      .filter(({ path }) => ![source.time, source.level, source.service].includes(path[0]))
      .map(({ path, value, type }) => `${path.at(-1)}=${formatValue(value, type)}`)
      .join(" ");
  const marked = row[columns.length];
  // The level and the service have their own places, so the line would only repeat them.
  const isRepeated = [source.level, source.service].includes(source.text);
  const line = (!isRepeated && textOf(source.text)) || summarize();
  const parts = fitLine(marked ? splitHighlight(marked) : splitAtTerms(line, readSearch(source.search).terms));
  return (
    <details class={`record ${classify(textOf(source.level))}`} onToggle={(event) => setOpen(event.target.open)}>
      <summary>
        <time>{textOf(source.time).replace("T", " ").slice(0, 23)}</time>
        {source.level && <b>{textOf(source.level)}</b>}
        {source.service && <i>{textOf(source.service)}</i>}
        <span>{parts.map((part, index) => (index % 2 ? <mark>{part}</mark> : part))}</span>
      </summary>
      {isOpen && <Fields fields={listAll()} {...actions} />}
    </details>
  );
}

/** Draws the counts as stacked bars: each series is the sum of its level and those below it. */
function Histogram({ result, details: { range, step }, onZoom }) {
  const first = Math.floor(range.from / step) * step;
  const data = useMemo(() => {
    const starts = Array.from({ length: Math.ceil((range.to - first) / step) }, (_, index) => first + index * step);
    const [all, warnings, errors] = [0, 1, 2].map(() => starts.map(() => 0));
    for (const [start, count, level] of result.rows) {
      const stacks = { error: [all, warnings, errors], warning: [all, warnings], other: [all] }[classify(level ?? "")];
      for (const stack of stacks) stack[(start - first) / step] += count;
    }
    return [starts, all, warnings, errors];
  }, [result]);
  const total = data[1].reduce((sum, count) => sum + count, 0);
  return (
    <LineChart
      label={
        <>
          {plural(total, "record")}{" "}
          <small>
            in bars of {formatNumber(step / 1000)} s, with errors in red and warnings in yellow. Drag to zoom. Times are
            in UTC.
          </small>
        </>
      }
      names={["All", "Warnings and errors", "Errors"]}
      barColors={[LEVELS.other, LEVELS.warning, LEVELS.error]}
      data={data}
      xRange={[first, data[0].at(-1) + step]}
      height={120}
      onZoom={onZoom}
    />
  );
}

export function Logs({ table, time, tables, query, range, round, change, onZoom, onLoading }) {
  const indexed = useIndexedColumns(table);
  const keyTypes = useKeyTypes(table);
  const texts = table.columns.filter(({ type }) => /^(text|character)( varying)?$/.test(type)).map(({ name }) => name);
  const choose = (...names) => names.find((name) => texts.includes(name));
  const text = choose(query.get("text"), ...(indexed ?? []), "body", "message", "msg", "line", "name", ...texts);
  const source = {
    table,
    time,
    text,
    range,
    isIndexed: indexed?.includes(text),
    level: choose("severity_text", "level", "severity", "status"),
    service: choose("service", "host", "hostname"),
    search: query.get("search") ?? "",
    filters: readFilters(query),
  };
  const columns = table.columns
    .filter((column) => column.name == time || !column.isDerivedTime)
    .map(({ name }) => name);
  const limit = Math.min(RECORDS_MAX, Math.max(PAGE_RECORDS, Math.floor(query.get("limit")) || 0));
  const step = chooseStep(range, BARS_MAX);
  const statements = indexed ? [recordsQuery(source, columns, limit), countsQuery(source, step)] : [];
  const records = useResult(statements[0], round, source);
  const counts = useResult(statements[1], round, { range, step });
  onLoading(records.isLoading || counts.isLoading);
  const hasSpans = tables.some(({ schema, name }) => schema == table.schema && name == "spans");
  const setFilters = (filter) => change({ filter, limit: null });
  const kept = source.filters.map((one) => one.text);
  const actions = {
    onFilter: (one) => setFilters([...new Set([...kept, JSON.stringify(one)])]),
    onTrace: hasSpans && ((trace) => change({ trace })),
  };
  const rows = records.result?.rows;
  const repeats = new Map();
  /** Equal records get different keys, and a record keeps its key, and so stays open, when newer ones arrive. */
  function keyOf(row) {
    const key = JSON.stringify(row.slice(0, columns.length));
    return repeats.set(key, (repeats.get(key) ?? 0) + 1).get(key) + key;
  }
  function submit(event) {
    event.preventDefault();
    change({ search: event.target.search.value, limit: null });
  }
  return (
    <>
      <form class="bar" onSubmit={submit}>
        <input
          key={source.search}
          name="search"
          type="search"
          class="wide"
          aria-label="Search"
          placeholder='Words that must all occur, or "a phrase"'
          defaultValue={source.search}
          disabled={!text}
        />
        {text && (
          <label>
            in{" "}
            <select value={text} onChange={(event) => change({ text: event.target.value })}>
              {texts.map((name) => (
                <option>{name}</option>
              ))}
            </select>
          </label>
        )}
        <button class="primary">Search</button>
        {source.filters.map((one) => (
          <button
            type="button"
            class="chip"
            title="Remove this filter"
            onClick={() => setFilters(kept.filter((other) => other != one.text))}
          >
            {one.path.join(".")} {one.isExcluded ? "≠" : "="} {String(one.value)} ×
          </button>
        ))}
      </form>
      <ErrorMessage error={records.error ?? counts.error} />
      {query.get("trace") && hasSpans ? (
        <Trace
          schema={table.schema}
          trace={query.get("trace")}
          range={range}
          round={round}
          onClose={() => change({ trace: null })}
        />
      ) : (
        counts.result && <Histogram {...counts} onZoom={onZoom} />
      )}
      <ShownSql statements={statements} />
      <div class="records">
        {rows?.map((row) => (
          <Record
            key={keyOf(row)}
            row={row}
            types={records.result.col_types}
            source={records.details}
            columns={columns}
            keyTypes={keyTypes}
            {...actions}
          />
        ))}
      </div>
      {!rows?.length && !records.error && <p class="quiet">{rows ? "No records in this range." : "Loading…"}</p>}
      {rows?.length >= limit && (
        <div class="bar">
          {limit < RECORDS_MAX ? (
            <button onClick={() => change({ limit: limit + PAGE_RECORDS })}>Show older records</button>
          ) : (
            "Zoom in to see older records."
          )}
        </div>
      )}
    </>
  );
}
