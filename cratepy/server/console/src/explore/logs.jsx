// Shows the records of a table: a search box, the fields, a histogram, and one line for each record.
import { useRef } from "preact/hooks";
import { ErrorMessage, Warnings } from "../components.jsx";
import { Trace } from "../traces/trace.jsx";
import { NO_CONTEXT, parseTime, readFilters, readPaths, TIME_MAX_MS, TIME_MIN_MS } from "./address.js";
import { countAlertQuery } from "./alert-queries.js";
import { describeLog, findSpans, isSpans, listTexts, useDefinition } from "./catalog.js";
import { Context, writeContext } from "./context.jsx";
import { EmptyRange } from "./empty-range.jsx";
import { Export } from "./export.jsx";
import { FieldList } from "./field-list.jsx";
import { nameFilter } from "./fields.js";
import { Histogram, useCounts } from "./histogram.jsx";
import { useFields } from "./known-fields.js";
import { NewAlert } from "./new-alert.jsx";
import { Pages, usePage } from "./pages.jsx";
import { listUsualColumns, Records } from "./records.jsx";
import { ShownSql } from "./results.jsx";
import { SearchBox } from "./search-box.jsx";
import { SearchError, SearchHelp } from "./search.jsx";
import { Legend, SplitChoice, useSplit } from "./split.jsx";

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

function Log({ table, definition, time, tables, query, range, round, user, isLive, change, onZoom, onLoading }) {
  const { indexed, keys, isStored, isUpgraded } = definition;
  const source = {
    ...describeLog(table, time, query.get("text"), ...indexed),
    range,
    isStored,
    isUpgraded,
    isWhole: isUpgraded && !listTexts(table).includes(query.get("text")),
    isOldestFirst: query.get("order") == "oldest",
    search: query.get("search") ?? "",
    filters: readFilters(query, "filter"),
  };
  const found = usePage(source, query, round);
  const { records } = found;
  const counts = useCounts(source, round);
  const [splitPath] = readPaths(query, "split");
  const split = useSplit(counts, splitPath, keys);
  const onSplit = (id) => id != (query.get("split") ?? "") && change({ split: id });
  const fields = useFields(records, source, keys);
  onLoading(found.isLoading || counts.isLoading || split.isLoading);
  const error = found.error ?? counts.error;

  const chosen = readPaths(query, "column").slice(0, COLUMNS_MAX);
  const paths = chosen.length ? chosen : listUsualColumns(source);
  const onColumn = (path) => change({ column: toggleColumn(paths, path, source.text) }, { isDetail: true });
  const spans = isSpans(table) ? table : findSpans(tables, table.schema);
  const setFilters = (filters) => change({ filter: [...new Set(filters)], ...NO_CONTEXT });
  const kept = source.filters.map((one) => one.text);
  const actions = {
    onFilter: (...filters) => setFilters([...kept, ...filters.map((filter) => JSON.stringify(filter))]),
    onContext: (record) => change(writeContext(record, source, keys)),
    onTrace: spans && ((trace, span) => change({ trace, span })),
  };
  const input = useRef();
  const contextMs = parseTime(query.get("context"));
  return (
    <>
      <SearchBox {...{ source, fields, keys, user, input }} onSearch={(search) => change({ search })}>
        {source.text && (
          <label>
            in{" "}
            <select
              value={source.isWhole ? "" : source.text}
              onChange={(event) => change({ text: event.target.value })}
            >
              {isUpgraded && <option value="">all fields</option>}
              {listTexts(table).map((name) => (
                <option>{name}</option>
              ))}
            </select>
          </label>
        )}
        <button class="primary">Search</button>
        <SearchHelp />
      </SearchBox>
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
      <ErrorMessage error={split.error} />
      <Warnings warnings={[...new Set(found.result?.warnings)]} />
      {!isUpgraded && source.search && (
        <p class="quiet">Words are searched for in one column only, until all nodes have been upgraded.</p>
      )}
      <div class="beside">
        <FieldList
          {...{ fields, source, keys, paths, query, counts, change, onColumn, onSplit }}
          onFilter={actions.onFilter}
        />
        <div aria-busy={Boolean(found.isLoading)}>
          {counts.result && <Histogram {...counts} split={split.bars} noun="record" onZoom={onZoom} />}
          {split.bars && <Legend {...split.bars} onFilter={actions.onFilter} />}
          <div class="bar tools">
            <ShownSql statements={[found.statement, counts.statement, ...split.statements]} />
            <SplitChoice path={splitPath} {...{ fields, keys, source, onSplit }} />
            <div class="modes">
              <button aria-pressed={!source.isOldestFirst} onClick={() => change({ order: null })}>
                Newest first
              </button>
              <button aria-pressed={source.isOldestFirst} onClick={() => change({ order: "oldest", live: null })}>
                Oldest first
              </button>
            </div>
            <NewAlert
              user={user}
              schema={table.schema}
              subject="the number of records"
              hasWindow
              writeQuery={(...condition) => countAlertQuery(source, splitPath, ...condition)}
            />
            {records.length > 0 && <Export source={source} paths={chosen.length ? chosen : null} />}
          </div>
          <Pages page={found} {...{ source, isLive, change }}>
            {records.length > 0 ? (
              <Records
                {...{ records, paths, keys }}
                source={found.details}
                search={found.details.search}
                onRemove={onColumn}
                {...actions}
              />
            ) : found.result ? (
              <EmptyRange {...{ table, time, range, round, onZoom }}>
                No {found.isFirst ? "" : "further "}records in this range
                {source.search.trim() || kept.length ? " match" : ""}.
              </EmptyRange>
            ) : (
              !error && <p class="quiet">Loading…</p>
            )}
          </Pages>
        </div>
      </div>
      {contextMs >= TIME_MIN_MS && contextMs <= TIME_MAX_MS && (
        <Context {...{ source, definition, paths, query, change }} {...actions} />
      )}
      {query.get("trace") && spans && (
        <Trace key={query.get("trace")} logs={table} {...{ spans, tables, query, change }} />
      )}
    </>
  );
}
