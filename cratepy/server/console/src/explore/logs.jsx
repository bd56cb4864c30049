// Shows the records of a table: a search box, the fields, a histogram, and one line for each record.
import { useMemo, useRef } from "preact/hooks";
import { Warnings } from "../components.jsx";
import { NO_CONTEXT, parseTime, readCount, readFilters, readPaths, TIME_MAX_MS, TIME_MIN_MS } from "./address.js";
import { describeLog, findSpans, hasColumns, isSpans, listTexts, useDefinition } from "./catalog.js";
import { Context, writeContext } from "./context.jsx";
import { EmptyRange } from "./empty-range.jsx";
import { Export } from "./export.jsx";
import { FieldList } from "./field-list.jsx";
import { nameFilter, readRecords } from "./fields.js";
import { Histogram, useCounts } from "./histogram.jsx";
import { recordsQuery } from "./queries.js";
import { listUsualColumns, Records } from "./records.jsx";
import { ShownSql, useResult } from "./results.jsx";
import { SearchError, SearchHelp } from "./search.jsx";
import { Trace } from "./trace.jsx";

const PAGE_RECORDS = 100;
const RECORDS_MAX = 1000;
const COLUMNS_MAX = 30;

/** Returns the columns without a path if they have it, and else with it. The message stays last. */
function toggleColumn(paths, path, message) {
  const [texts, text] = [paths.map((one) => JSON.stringify(one)), JSON.stringify(path)];
  if (texts.includes(text)) return texts.filter((one) => one != text);
  return texts.toSpliced(texts.at(-1) == JSON.stringify([message]) ? -1 : texts.length, 0, text);
}

export function Logs(props) {
  const definition = useDefinition(props.table);
  return definition ? <Log definition={definition} {...props} /> : <p class="quiet">Loading…</p>;
}

function Log({ table, definition, time, tables, query, range, round, change, onZoom, onLoading }) {
  const { indexed, keys } = definition;
  const source = {
    ...describeLog(table, time, query.get("text"), ...indexed),
    range,
    search: query.get("search") ?? "",
    filters: readFilters(query, "filter"),
  };
  const limit = readCount(query, "limit", PAGE_RECORDS, RECORDS_MAX);
  const statement = recordsQuery(source, limit, { isMarked: true });
  const found = useResult(statement, round, source);
  const counts = useCounts(source, round);
  onLoading(found.isLoading || counts.isLoading);
  const records = useMemo(() => (found.result ? readRecords(found.result, found.details.columns) : []), [found.result]);
  const error = found.error ?? counts.error;

  const chosen = readPaths(query, "column").slice(0, COLUMNS_MAX);
  const paths = chosen.length ? chosen : listUsualColumns(source);
  const onColumn = (path) => change({ column: toggleColumn(paths, path, source.text) }, { isDetail: true });
  const spans = isSpans(table) ? table : findSpans(tables, table.schema);
  const setFilters = (filters) => change({ filter: [...new Set(filters)], limit: null, ...NO_CONTEXT });
  const kept = source.filters.map((one) => one.text);
  const actions = {
    onFilter: (filter) => setFilters([...kept, JSON.stringify(filter)]),
    onContext: (record) => change(writeContext(record, source, keys)),
    onTrace: spans && ((trace, span) => change({ trace, span })),
  };
  const input = useRef();
  const contextMs = parseTime(query.get("context"));
  function submit(event) {
    event.preventDefault();
    change({ search: event.target.search.value, limit: null });
  }
  return (
    <>
      <form class="bar" onSubmit={submit}>
        <input
          key={source.search}
          ref={input}
          name="search"
          type="search"
          class="wide"
          aria-label="Search"
          placeholder='timeout -retry "connection refused" service:api'
          spellcheck={false}
          defaultValue={source.search}
          disabled={!source.text}
        />
        {source.text && (
          <label>
            in{" "}
            <select value={source.text} onChange={(event) => change({ text: event.target.value })}>
              {listTexts(table).map((name) => (
                <option>{name}</option>
              ))}
            </select>
          </label>
        )}
        <button class="primary">Search</button>
        <SearchHelp />
      </form>
      {source.filters.length > 0 && (
        <div class="bar">
          {source.filters.map((one) => (
            <button
              class="chip"
              title="Remove this filter"
              onClick={() => setFilters(kept.filter((other) => other != one.text))}
            >
              {nameFilter(one)} ×
            </button>
          ))}
        </div>
      )}
      <SearchError error={error} search={(found.error ? found : counts).details?.search} input={input} />
      <Warnings warnings={found.result?.warnings} />
      <div class="beside">
        <FieldList {...{ records, source, keys, paths, query, counts, change, onColumn }} onFilter={actions.onFilter} />
        <div aria-busy={Boolean(found.isLoading)}>
          {counts.result && <Histogram {...counts} noun="record" onZoom={onZoom} />}
          <div class="bar tools">
            <ShownSql statements={[statement, counts.statement]} />
            {records.length > 0 && <Export source={source} paths={chosen.length ? chosen : null} />}
          </div>
          {records.length > 0 ? (
            <Records {...{ records, paths, keys }} source={found.details} onRemove={onColumn} {...actions} />
          ) : found.result ? (
            <EmptyRange {...{ table, time, range, round, onZoom }}>
              No records in this range{source.search.trim() || kept.length ? " match" : ""}.
            </EmptyRange>
          ) : (
            !error && <p class="quiet">Loading…</p>
          )}
          {records.length >= limit && (
            <div class="bar">
              {limit < RECORDS_MAX ? (
                <button onClick={() => change({ limit: limit + PAGE_RECORDS })}>Show older records</button>
              ) : (
                "Zoom in to see older records."
              )}
            </div>
          )}
        </div>
      </div>
      {contextMs >= TIME_MIN_MS && contextMs <= TIME_MAX_MS && (
        <Context {...{ source, definition, paths, query, change }} {...actions} />
      )}
      {query.get("trace") && spans && (
        <Trace
          key={query.get("trace")}
          logs={hasColumns(table, "trace_id", "span_id") && table != spans ? table : undefined}
          {...{ spans, tables, query, range, round, change }}
        />
      )}
    </>
  );
}
