// Searches traces: a search box and conditions, charts of the matching spans, and the list of their traces.
import { useRef } from "preact/hooks";
import { Warnings } from "../components.jsx";
import { describeLog, useDefinition } from "../explore/catalog.js";
import { EmptyRange } from "../explore/empty-range.jsx";
import { useFields } from "../explore/known-fields.js";
import { chooseStep } from "../explore/queries.js";
import { ShownSql } from "../explore/results.jsx";
import { SearchBox } from "../explore/search-box.jsx";
import { SearchError, SearchHelp } from "../explore/search.jsx";
import { CountChart, DurationChart, STEPS_MAX } from "./charts.jsx";
import { Criteria, readCriteria } from "./criteria.jsx";
import { listStatements, listWarnings, useRoute, writePeriod } from "./routes.js";
import { markTraces, TraceTable } from "./trace-table.jsx";
import { Trace } from "./trace.jsx";

const TRACES_MAX = 100;
/** The newest traces crowd the end of the chart, so it also has this many of the slowest. */
const OUTLIERS_MAX = 30;
const NO_RECORDS = [];
const NO_DEFINITION = { keys: new Map() };

function SpanSearch({ table, range, search, user, input, change }) {
  const { keys, isUpgraded } = useDefinition(table) ?? NO_DEFINITION;
  const source = { ...describeLog(table, "time", "name"), range, search, isUpgraded, filters: [] };
  const fields = useFields(NO_RECORDS, source, keys);
  return (
    <SearchBox
      {...{ source, fields, keys, user, input }}
      placeholder="Search spans: checkout status:error http.status_code>=500 exception.type:Timeout*"
      onSearch={(search) => change({ search })}
    >
      <button class="primary">Search</button>
      <SearchHelp />
    </SearchBox>
  );
}

export function Traces({ table, tables, query, range, round, user, change, linkTo, onZoom, onLoading }) {
  const criteria = readCriteria(query, table);
  const search = criteria.q ?? "";
  const isFiltered = Object.values(criteria).some((value) => value != null);
  const isSlowest = query.get("order") == "slowest";
  const step = chooseStep(range, STEPS_MAX);
  const wanted = { ...criteria, ...writePeriod(range) };
  const found = useRoute(
    "search",
    table,
    { ...wanted, order: isSlowest ? "slowest" : "newest", limit: TRACES_MAX },
    round,
    search,
  );
  const traces = found.result?.traces;
  const lacksOutliers = !isSlowest && traces?.length == TRACES_MAX;
  const outliers = useRoute(
    "search",
    table,
    lacksOutliers && { ...wanted, order: "slowest", limit: OUTLIERS_MAX },
    round,
  );
  const timeline = useRoute("timeline", table, { ...criteria, ...writePeriod(range, step) }, round, { range, step });
  onLoading(found.isLoading || outliers.isLoading || timeline.isLoading);
  const marks = markTraces([...(traces ?? []), ...(outliers.result?.traces ?? [])], isFiltered, linkTo);
  const chart = { points: timeline.result?.points, details: timeline.details, onZoom };
  const input = useRef();
  return (
    <>
      <SpanSearch {...{ table, range, search, user, input, change }} />
      <Criteria {...{ criteria, table, range, change }} />
      <SearchError error={found.error ?? timeline.error} search={found.details} input={input} />
      <Warnings warnings={listWarnings(found, timeline)} />
      <div class="traces" aria-busy={found.isLoading}>
        {timeline.result && (
          <div class="charts cards">
            <CountChart {...chart} noun="span" />
            <DurationChart {...chart} marks={marks} />
          </div>
        )}
        <div class="bar tools">
          <ShownSql statements={listStatements(found, timeline)} />
          <span class="quiet">Up to {TRACES_MAX} traces, by their matching span:</span>
          <button aria-pressed={!isSlowest} onClick={() => change({ order: null })}>
            Newest
          </button>
          <button aria-pressed={isSlowest} onClick={() => change({ order: "slowest" })}>
            Slowest
          </button>
        </div>
        {traces?.length == 0 ? (
          <EmptyRange time="time" {...{ table, range, round, onZoom }}>
            No spans in this range{isFiltered ? " match" : ""}.
          </EmptyRange>
        ) : traces ? (
          <TraceTable {...{ traces, isFiltered, linkTo }} />
        ) : (
          !found.error && <p class="quiet">Loading…</p>
        )}
      </div>
      {query.get("trace") && <Trace key={query.get("trace")} spans={table} {...{ tables, query, search, change }} />}
    </>
  );
}
