// Lists the traces that have a span of a service, an operation, a duration and a status.
import { useContext } from "preact/hooks";
import { Bar, ErrorMessage, numeric, Table } from "../components.jsx";
import { formatNumber } from "../format.js";
import { formatClock, formatDuration, Zone } from "../time.js";
import { describeLog, hasColumns } from "./catalog.js";
import { EmptyRange } from "./empty-range.jsx";
import { Histogram, useCounts } from "./histogram.jsx";
import { topValuesQuery } from "./queries.js";
import { ShownSql, useResult, useSteadyRange } from "./results.jsx";
import { showText } from "./text.js";
import { durationConditions, traceIdsQuery, TRACES_MAX, traceSummariesQuery } from "./trace-queries.js";
import { Trace } from "./trace.jsx";

/** The server finds this many newest or slowest spans without sorting all of them. */
const MATCHES = 1000;
/** If those spans belong to fewer traces than this, more spans are read. */
const TRACES_MIN = 20;
const MATCHES_MAX = 50_000;
const CHOICES_MAX = 500;
const DURATION_MS_MAX = 1e12;
/** The columns of spans that are compared with the parameters of the URL. */
const PARAMETERS = { service: "service", name: "operation", status: "status" };

/** Returns a parameter as milliseconds, or null. */
function readDuration(query, name) {
  const ms = parseFloat(query.get(name));
  return ms >= 0 ? Math.min(ms, DURATION_MS_MAX) : null;
}

/** Returns the most frequent values of a column in the range, in order of name. */
function useChoices(source, column) {
  const isKnown = hasColumns(source.table, column);
  const { result } = useResult(isKnown && topValuesQuery(source, { path: [column] }, CHOICES_MAX));
  return isKnown && (result?.rows ?? []).flatMap(([value]) => value || []).sort();
}

/** Returns the answer with the ids of the traces to list, and its statement. */
function useTraceIds(source, isSlowest, round) {
  const narrow = traceIdsQuery(source, isSlowest, MATCHES);
  const first = useResult(narrow, round, source.range);
  const rows = first.result?.rows ?? [];
  const wide = rows.length < TRACES_MIN && rows[0]?.[1] >= MATCHES && traceIdsQuery(source, isSlowest, MATCHES_MAX);
  const second = useResult(wide, round, source.range);
  return wide ? { ...second, statement: wide } : { ...first, statement: narrow };
}

const Choice = ({ label, value, choices, onChange }) =>
  choices && (
    <label>
      {label}{" "}
      <select value={value ?? ""} onChange={(event) => onChange(event.target.value)}>
        <option value="">Any</option>
        {[...new Set([...choices, value])].filter(Boolean).map((choice) => (
          <option value={choice}>{showText(String(choice))}</option>
        ))}
      </select>
    </label>
  );

function TraceTable({ result, details: ids, linkTo }) {
  const zone = useContext(Zone);
  const summaries = new Map(result.rows.map((row) => [row[0], row]));
  const traces = ids
    .filter((id) => summaries.has(id))
    .map((id) => {
      const [, start, service, name, ms, spans, errors, services] = summaries.get(id);
      return { id, start, service, name, ms: Number(ms), spans, errors, services: services.filter(Boolean).sort() };
    });
  const longest = Math.max(...traces.map(({ ms }) => ms));
  const columns = {
    Start: ({ start }) => formatClock(start, zone),
    Trace: ({ id, service, name }) => (
      <a href={linkTo({ trace: id })}>
        {service && `${showText(service)}: `}
        {showText(name || id)}
      </a>
    ),
    Duration: numeric(({ ms }) => (
      <>
        {formatDuration(ms)} <Bar fraction={ms / longest} />
      </>
    )),
    Spans: numeric(({ spans }) => formatNumber(spans)),
    Status: ({ errors }) => (errors ? <b class="tag RED">{formatNumber(errors)} failed</b> : "ok"),
    Services: ({ services }) => showText(services.join(", ")),
  };
  return <Table name="Traces" rows={traces} columns={columns} pageRows={TRACES_MAX} />;
}

export function Traces({ table, tables, query, range, round, change, linkTo, onZoom, onLoading }) {
  const filters = Object.entries(PARAMETERS)
    .filter(([column, parameter]) => query.get(parameter) && hasColumns(table, column))
    .map(([column, parameter]) => ({ path: [column], value: query.get(parameter) }));
  const [least, most] = ["min", "max"].map((name) => readDuration(query, name));
  const all = { ...describeLog(table, "time"), range, filters: [] };
  const named = { ...all, range: useSteadyRange(range) };
  const source = { ...all, filters, conditions: durationConditions(table, least, most) };
  const isSlowest = query.get("order") == "slowest";
  const found = useTraceIds(source, isSlowest, round);
  const ids = found.result?.rows.flatMap(([id]) => id ?? []);
  const summarizing = ids?.length > 0 && traceSummariesQuery(table, ids, found.details);
  const summaries = useResult(summarizing, found.asked, ids);
  const counts = useCounts(source, round);
  onLoading(found.isLoading || summaries.isLoading || counts.isLoading);
  const choices = {
    Service: useChoices(named, "service"),
    Operation: useChoices({ ...named, filters: filters.filter(({ path }) => path[0] == "service") }, "name"),
    Status: hasColumns(table, "status") && ["error", "ok", "unset"],
  };
  const duration = (name, label, value) => (
    <input
      key={value}
      type="number"
      min="0"
      step="any"
      aria-label={`${label} duration in ms`}
      placeholder={name}
      defaultValue={value ?? ""}
      onChange={(event) => change({ [name]: event.target.value })}
    />
  );
  function openTrace(event) {
    event.preventDefault();
    change({ trace: event.target.trace.value.trim().toLowerCase() });
  }
  return (
    <>
      <div class="bar criteria">
        {Object.entries(choices).map(([label, some]) => (
          <Choice
            label={label}
            value={query.get(label.toLowerCase())}
            choices={some}
            onChange={(value) =>
              change({ [label.toLowerCase()]: value, ...(label == "Service" && { operation: null }) })
            }
          />
        ))}
        <span>
          Duration {duration("min", "Least", least)} to {duration("max", "Greatest", most)} ms
        </span>
        <form onSubmit={openTrace}>
          <input name="trace" aria-label="Trace id" placeholder="Trace id" spellcheck={false} required />{" "}
          <button>Open</button>
        </form>
      </div>
      <ErrorMessage error={found.error ?? summaries.error ?? counts.error} />
      <div class="traces" aria-busy={found.isLoading}>
        {counts.result && <Histogram {...counts} noun="span" onZoom={onZoom} />}
        <div class="bar tools">
          <ShownSql statements={[found.statement, summarizing, counts.statement]} />
          <span class="quiet">Up to {TRACES_MAX} traces, by their matching span:</span>
          <button aria-pressed={!isSlowest} onClick={() => change({ order: null })}>
            Newest
          </button>
          <button aria-pressed={isSlowest} onClick={() => change({ order: "slowest" })}>
            Slowest
          </button>
        </div>
        {ids?.length == 0 ? (
          <EmptyRange time="time" {...{ table, range, round, onZoom }}>
            No spans in this range{filters.length + source.conditions.length ? " match" : ""}.
          </EmptyRange>
        ) : summaries.result ? (
          <TraceTable {...summaries} linkTo={linkTo} />
        ) : (
          !found.error && !summaries.error && <p class="quiet">Loading…</p>
        )}
      </div>
      {query.get("trace") && (
        <Trace key={query.get("trace")} spans={table} {...{ tables, query, range, round, change }} />
      )}
    </>
  );
}
