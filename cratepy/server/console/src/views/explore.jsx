// The Explore view: logs and metrics over a time range. All of its state is in the URL.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { select, SYSTEM_SCHEMAS } from "../api.js";
import { ErrorMessage } from "../components.jsx";
import { Logs } from "../explore/logs.jsx";
import { Metrics } from "../explore/metrics.jsx";
import { RANGES, readRange, TIME_MIN_MS } from "../explore/queries.js";

const LIVE_MS = 3000;
const CATALOG_MS = 10_000;
const MODES = { logs: "Logs", sql: "Metrics in SQL", promql: "PromQL" };
/** The parts of the state that belong to one table. */
const OF_TABLE = { time: null, text: null, filter: null, trace: null, limit: null, sql: null };

const isTimestamp = ({ type }) => /^timestamp with(out)? time zone$/.test(type);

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
function useCatalog(query) {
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

function chooseTable(tables, query, mode) {
  const has = (table, pattern) => table.columns.some(({ name, type }) => pattern.test(`${name} ${type}`));
  return (
    tables.find(({ schema, name }) => schema == query.get("schema") && name == query.get("table")) ??
    tables.find((table) => has(table, mode == "logs" ? /^(body|message) text$/ : /^(tags|labels) object$/)) ??
    tables[0]
  );
}

/** Shows a time in UTC, and lets the user type another. */
const TimeInput = ({ label, ms, onChange }) => (
  <input
    type="datetime-local"
    step="1"
    aria-label={label}
    key={ms}
    defaultValue={new Date(ms).toISOString().slice(0, 19)}
    onBlur={({ target }) => Math.abs(target.valueAsNumber - ms) >= 1000 && onChange(target.valueAsNumber)}
    onKeyDown={(event) => event.key == "Enter" && event.target.blur()}
  />
);

export function Explore({ query }) {
  const { tables, error } = useCatalog(query);
  const [round, setRound] = useState(0);
  const isLoading = useRef(false);
  const refresh = () => setRound((last) => last + 1);
  const range = useMemo(() => readRange(query), [String(query), round]);
  const isLive = query.has("live") && Boolean(range.name);
  useEffect(() => {
    // A slow query is left to finish.
    const timer = isLive && setInterval(() => document.hidden || isLoading.current || refresh(), LIVE_MS);
    return () => clearInterval(timer);
  }, [isLive]);
  if (!tables) return error ? <ErrorMessage error={error} /> : <p class="quiet">Loading…</p>;

  const mode = Object.hasOwn(MODES, query.get("mode")) ? query.get("mode") : "logs";
  const table = chooseTable(tables, query, mode);
  const isMissing = query.has("table") && (table?.name != query.get("table") || table.schema != query.get("schema"));
  const times = table?.columns
    .filter(isTimestamp)
    .sort((a, b) => a.isDerivedTime - b.isDerivedTime)
    .map(({ name }) => name);
  const time = times?.find((name) => name == query.get("time")) ?? times?.[0];
  function change(changes) {
    const next = new URLSearchParams(query);
    // A link has to name its table, because other users may see other tables.
    const ofTable = table && mode != "promql" && !changes.mode ? { schema: table.schema, table: table.name } : {};
    for (const [name, value] of Object.entries({ ...ofTable, ...changes })) {
      next.delete(name);
      for (const one of [value].flat()) if (one != null && one !== "") next.append(name, one);
    }
    next.sort();
    if (String(next) == String(query)) refresh();
    else location.hash = `explore?${next}`;
  }
  const toText = (ms) => new Date(ms).toISOString();
  const onZoom = (from, to) =>
    from < to && change({ from: toText(from), to: toText(to), range: null, live: null, limit: null });
  function changeTable(event) {
    const { schema, name } = tables[event.target.value];
    change({ ...OF_TABLE, schema, table: name });
  }
  const half = (range.to - range.from) / 2;
  const shared = {
    table,
    time,
    tables,
    query,
    range,
    round,
    change,
    onZoom,
    onLoading: (is) => (isLoading.current = is),
  };
  return (
    <>
      <div class="bar explore">
        {Object.entries(MODES).map(([name, title]) => (
          <button aria-pressed={name == mode} onClick={() => change({ mode: name })}>
            {title}
          </button>
        ))}
        {mode != "promql" && table && (
          <select aria-label="Table" value={tables.indexOf(table)} onChange={changeTable}>
            {tables.map(({ schema, name }, index) => (
              <option value={index}>{`${schema}.${name}`}</option>
            ))}
          </select>
        )}
        {mode != "promql" && times?.length > 1 && (
          <select aria-label="Time column" value={time} onChange={(event) => change({ time: event.target.value })}>
            {times.map((name) => (
              <option>{name}</option>
            ))}
          </select>
        )}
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
            <TimeInput
              label="From, in UTC"
              ms={range.from}
              onChange={(from) => onZoom(from, Math.max(range.to, from + 1000))}
            />
            <TimeInput
              label="To, in UTC"
              ms={range.to}
              onChange={(to) => onZoom(Math.min(range.from, to - 1000), to)}
            />
            <button onClick={() => onZoom(Math.max(TIME_MIN_MS, range.from - half), range.to + half)}>Zoom out</button>
          </>
        )}
      </div>
      {isMissing && mode != "promql" && (
        <p class="box YELLOW">You cannot read the table that the link names, or it has no timestamps.</p>
      )}
      {mode != "logs" ? (
        <Metrics key={mode} isPromql={mode == "promql"} {...shared} />
      ) : table ? (
        <Logs key={JSON.stringify(table)} {...shared} />
      ) : (
        <p class="quiet">No table has a column of timestamps yet. Send logs from an agent, or import a file.</p>
      )}
    </>
  );
}
