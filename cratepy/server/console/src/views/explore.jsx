// The Explore view: logs, traces, services and metrics over a time range. All of its state is in the URL.
import { useContext, useEffect, useMemo, useRef, useState } from "preact/hooks";
import { ErrorMessage } from "../components.jsx";
import {
  FIRST_PAGE,
  NO_CONTEXT,
  NO_CRITERIA,
  NO_TABLE,
  NO_TRACE,
  RANGES,
  readAddress,
  readPlaceIn,
  readRange,
  writeAddress,
  writeRange,
} from "../explore/address.js";
import { isSpans, listTimes, useCatalog, useTable } from "../explore/catalog.js";
import { Logs } from "../explore/logs.jsx";
import { Promql, SqlMetrics } from "../explore/metrics.jsx";
import { Services } from "../services/services.jsx";
import { BROWSER_ZONE, chooseZone, findInstant, findOffset, formatClock, Zone } from "../time.js";
import { Traces } from "../traces/traces.jsx";

const LIVE_MS = 3000;
const MODES = { logs: "Logs", traces: "Traces", services: "Services", sql: "Metrics in SQL", promql: "PromQL" };
const SPAN_MODES = ["traces", "services"];
/** The parameters that change how the rows are shown. A range that ends now stays as it is when only they change. */
const PRESENTATION = [
  "field",
  "column",
  "split",
  "limit",
  "zone",
  ...Object.keys({ ...FIRST_PAGE, ...NO_TRACE, ...NO_CONTEXT }),
];

/** Shows a time in the chosen zone, and lets the user type another. */
function TimeInput({ label, ms, onChange }) {
  const zone = useContext(Zone);
  const clock = ms + findOffset(ms, zone);
  return (
    <input
      type="datetime-local"
      step="1"
      aria-label={`${label}, in ${zone}`}
      key={clock}
      defaultValue={formatClock(ms, zone).replace(" ", "T").slice(0, 19)}
      onBlur={({ target }) =>
        Math.abs(target.valueAsNumber - clock) >= 1000 && onChange(findInstant(target.valueAsNumber, zone))
      }
      onKeyDown={(event) => event.key == "Enter" && event.target.blur()}
    />
  );
}

function RangeControls({ range, isLive, change, onZoom }) {
  const zone = useContext(Zone);
  const own = chooseZone(BROWSER_ZONE);
  const half = (range.to - range.from) / 2;
  return (
    <div class="range">
      <select
        aria-label="Time range"
        value={range.name ?? ""}
        onChange={({ target }) =>
          target.value ? change({ range: target.value, from: null, to: null }) : onZoom(range.from, range.to)
        }
      >
        {Object.keys(RANGES).map((name) => (
          <option value={name}>Last {name}</option>
        ))}
        <option value="">Between…</option>
      </select>
      {range.name ? (
        <button aria-pressed={isLive} onClick={() => change({ live: isLive ? null : 1 })}>
          Live
        </button>
      ) : (
        <>
          <TimeInput label="From" ms={range.from} onChange={(from) => onZoom(from, Math.max(range.to, from + 1000))} />
          <TimeInput label="To" ms={range.to} onChange={(to) => onZoom(Math.min(range.from, to - 1000), to)} />
          <button onClick={() => onZoom(range.from - half, range.to + half)}>Zoom out</button>
        </>
      )}
      <select
        aria-label="Time zone"
        value={zone}
        onChange={({ target }) => change({ zone: target.value == own ? null : target.value }, { isDetail: true })}
      >
        {[...new Set([own, "UTC", zone])].map((name) => (
          <option>{name}</option>
        ))}
      </select>
    </div>
  );
}

export function Explore({ query, user }) {
  const { tables, error } = useCatalog(query);
  const [round, setRound] = useState(0);
  const isLoading = useRef(false);
  const refresh = () => setRound((last) => last + 1);
  // The table is left out because the first change adds it to the URL.
  const asked = [...query].filter(([name]) => ![...PRESENTATION, "schema", "table"].includes(name));
  const range = useMemo(() => readRange(query), [JSON.stringify(asked.sort()), round]);
  const isLive = query.has("live") && Boolean(range.name);
  const isPaused =
    query.has("trace") || query.has("context") || Object.keys(FIRST_PAGE).some((side) => readPlaceIn(query, side));
  useEffect(() => {
    // A slow query is left to finish.
    const timer = isLive && !isPaused && setInterval(() => document.hidden || isLoading.current || refresh(), LIVE_MS);
    return () => clearInterval(timer);
  }, [isLive, isPaused]);
  const mode = Object.hasOwn(MODES, query.get("mode")) ? query.get("mode") : "logs";
  const showsSpans = SPAN_MODES.includes(mode);
  const offered = mode == "promql" ? [] : showsSpans ? tables?.filter(isSpans) : tables;
  const table = useTable(offered, query, showsSpans ? "traces" : mode, range);
  if (!tables) return error ? <ErrorMessage error={error} /> : <p class="quiet">Loading…</p>;

  const isChoosing = !table && offered.length > 0;
  const isNamed = table?.name == query.get("table") && table?.schema == query.get("schema");
  const times = table && !showsSpans ? listTimes(table) : [];
  const time = times.find((name) => name == query.get("time")) ?? times[0];
  function linkTo(changes) {
    // `query` lacks a change that was made since the last rendering, as by leaving an input for a button.
    const next = readAddress(location.hash).query;
    // A link has to name its table, because other users may see other tables.
    const ofTable = table && !changes.mode ? { schema: table.schema, table: table.name } : {};
    const isOtherRows = Object.keys(changes).some((name) => !PRESENTATION.includes(name));
    // New records would never reach a first page that has the oldest.
    if (changes.live && next.get("order") == "oldest") next.delete("order");
    for (const [name, value] of Object.entries({ ...ofTable, ...(isOtherRows && FIRST_PAGE), ...changes })) {
      next.delete(name);
      for (const one of [value].flat()) if (one != null && one !== "") next.append(name, one);
    }
    next.sort();
    return writeAddress(next);
  }
  /** Changes parameters of the URL. A detail gets no entry of its own in the browser's history. */
  function change(changes, { isDetail } = {}) {
    const link = linkTo(changes);
    // Asking the same again, as by pressing Search twice, reads the newest rows.
    if (link == linkTo({})) refresh();
    if (isDetail) location.replace(link);
    else location.hash = link;
  }
  const onZoom = (from, to) => from < to && change(writeRange(from, to));
  function changeMode(next) {
    // Spans and logs are in different tables, usually of one schema.
    const leavesTable = showsSpans != SPAN_MODES.includes(next);
    change({
      mode: next,
      ...(next == "services" && NO_CRITERIA),
      ...(leavesTable && { ...NO_TABLE, search: null, table: null, schema: table?.schema }),
    });
  }
  function changeTable(event) {
    const { schema, name } = offered[event.target.value];
    change({ ...NO_TABLE, schema, table: name });
    refresh();
  }
  const onLoading = (is) => (isLoading.current = is);
  const shared = { user, isLive, table, time, tables, query, range, round, change, linkTo, onZoom, onLoading };
  return (
    <Zone.Provider value={chooseZone(query.get("zone"), BROWSER_ZONE)}>
      <div class="explored">
        <div class="bar">
          <div class="modes">
            {Object.entries(MODES).map(([name, title]) => (
              <button aria-pressed={name == mode} onClick={() => changeMode(name)}>
                {title}
              </button>
            ))}
          </div>
          {table && (
            <select aria-label="Table" value={offered.indexOf(table)} onChange={changeTable}>
              {offered.map(({ schema, name }, index) => (
                <option value={index}>{`${schema}.${name}`}</option>
              ))}
            </select>
          )}
          {times.length > 1 && (
            <select aria-label="Time column" value={time} onChange={(event) => change({ time: event.target.value })}>
              {times.map((name) => (
                <option>{name}</option>
              ))}
            </select>
          )}
          <RangeControls {...{ range, isLive, change, onZoom }} />
        </div>
        {query.has("table") && !isNamed && mode != "promql" && (
          <p class="box YELLOW">
            You cannot read the table that the link names, or it has no {showsSpans ? "spans" : "timestamps"}.
          </p>
        )}
        {isChoosing ? (
          <p class="quiet">Looking for a table with recent rows…</p>
        ) : mode == "promql" ? (
          <Promql {...shared} />
        ) : mode == "sql" ? (
          <SqlMetrics {...shared} />
        ) : !table ? (
          <p class="quiet">
            {showsSpans
              ? `No table has spans yet. Send traces with OpenTelemetry to ${new URL("v1/traces", location.href)}.`
              : "No table has a column of timestamps yet. Send logs from an agent, or import a file."}
          </p>
        ) : mode == "services" ? (
          <Services key={JSON.stringify(table)} {...shared} />
        ) : mode == "traces" ? (
          <Traces key={JSON.stringify(table)} {...shared} />
        ) : (
          <Logs key={JSON.stringify(table)} {...shared} />
        )}
      </div>
    </Zone.Provider>
  );
}
