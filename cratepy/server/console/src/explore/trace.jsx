// Shows the spans of a trace as a waterfall over a time axis.
import { useContext, useEffect, useMemo, useRef, useState } from "preact/hooks";
import { COLORS, ErrorMessage } from "../components.jsx";
import { plural } from "../format.js";
import { formatClock, formatDuration, Zone } from "../time.js";
import { NO_TABLE, NO_TRACE, toggle, writeRange } from "./address.js";
import { describeLog, findSpanLogs, listTimes } from "./catalog.js";
import { Dialog } from "./dialog.jsx";
import { ShownSql, useResult } from "./results.jsx";
import { SpanDetails } from "./span.jsx";
import { showText } from "./text.js";
import { logCountsQuery, SPANS_MAX, spansQuery } from "./trace-queries.js";

const INDENT_MAX = 12;
const TICKS_MAX = 7;
const OPEN_MAX = 10;
const MINUTE_MS = 60_000;
const FAILED_COLOR = "#e04b4b";
const SERVICE_COLORS = COLORS.filter((color) => color != FAILED_COLOR);

/** Returns the spans with their depths, each after its parent. One without a known parent starts a tree. */
function orderSpans(spans) {
  const ids = new Set(spans.map((span) => span.id));
  const children = Map.groupBy(spans, (span) => span.parent);
  const depths = new Map();
  // The later starts are for spans that are their own ancestors.
  for (const start of [...spans.filter((span) => !ids.has(span.parent)), ...spans]) {
    for (const waiting = [[start, 0]]; waiting.length;) {
      const [span, depth] = waiting.pop();
      if (depths.has(span)) continue;
      depths.set(span, depth);
      waiting.push(...(children.get(span.id) ?? []).toReversed().map((child) => [child, depth + 1]));
    }
  }
  return [...depths];
}

/** Returns the milliseconds of a span during which none of its children runs. They are in the order of their starts. */
function measureOwnTime(span, children) {
  let [reached, covered] = [span.start, 0];
  for (const child of children) {
    const end = Math.min(child.start + child.ms, span.start + span.ms);
    covered += Math.max(0, end - Math.max(reached, child.start));
    reached = Math.max(reached, end);
  }
  return Math.max(0, span.ms - covered);
}

function readSpans(rows) {
  const spans = rows.map(([id, parent, service, name, time, nanos, status]) => {
    const [start, ms] = [Number(time), Math.max(0, Number(nanos) / 1e6)];
    return { id, parent, service: service ?? "", name: name ?? "", hasFailed: status == "error", start, ms };
  });
  const children = Map.groupBy(spans, (span) => span.parent);
  for (const span of spans) span.ownMs = measureOwnTime(span, children.get(span.id) ?? []);
  return spans;
}

/** Returns a round number of milliseconds that divides a duration into a few parts. */
function chooseTick(total) {
  const unit = total >= TICKS_MAX * MINUTE_MS ? MINUTE_MS : 1;
  const least = total / unit / TICKS_MAX;
  const power = 10 ** Math.floor(Math.log10(least));
  return [1, 2, 5, 10].find((factor) => factor * power >= least) * power * unit;
}

function Waterfall({ spans, range, open, logCounts, onToggle, renderDetails }) {
  const list = useRef();
  useEffect(() => void list.current.querySelector("[aria-expanded=true]")?.scrollIntoView({ block: "center" }), []);
  const total = range.to - range.from || 1;
  const share = (ms) => `${(100 * ms) / total}%`;
  const tick = chooseTick(total);
  const services = [...new Set(spans.map((span) => span.service))];
  const slowest = spans.length > 1 && spans.reduce((a, b) => (b.ownMs > a.ownMs ? b : a));
  const ordered = useMemo(() => orderSpans(spans), [spans]);
  return (
    <div class="waterfall" style={{ "--tick": share(tick) }}>
      <div class="axis">
        <span>Service and operation</span>
        <span>
          {Array.from({ length: Math.ceil((0.95 * total) / tick) }, (_, index) => (
            <span>{formatDuration(index * tick)}</span>
          ))}
        </span>
        <span>Duration</span>
      </div>
      <ol ref={list}>
        {ordered.map(([span, depth]) => (
          <li>
            <button class="plain" aria-expanded={open.includes(span.id)} onClick={() => onToggle(span.id)}>
              <span style={{ paddingLeft: `${Math.min(depth, INDENT_MAX)}rem` }} title={showText(span.name)}>
                <i>{showText(span.service)}</i> {showText(span.name)} {span.hasFailed && <b class="tag RED">failed</b>}{" "}
                {span == slowest && (
                  <b class="tag YELLOW" title="This span spent the most time outside its children.">
                    slowest
                  </b>
                )}{" "}
                {logCounts.has(span.id) && <small>{plural(logCounts.get(span.id), "log")}</small>}
              </span>
              <span class="track">
                <span
                  style={{
                    marginLeft: `min(${share(span.start - range.from)}, 100% - 2px)`,
                    width: share(span.ms),
                    background: span.hasFailed
                      ? FAILED_COLOR
                      : SERVICE_COLORS[services.indexOf(span.service) % SERVICE_COLORS.length],
                  }}
                />
              </span>
              <span>{formatDuration(span.ms)}</span>
            </button>
            {open.includes(span.id) && renderDetails(span)}
          </li>
        ))}
      </ol>
    </div>
  );
}

/** Shows the trace that the URL names. `spans` and `logs` are the tables to read. */
export function Trace({ spans: table, tables, logs = findSpanLogs(tables, table.schema), ...view }) {
  const { query, round, change } = view;
  const zone = useContext(Zone);
  const [isAnyTime, setAnyTime] = useState(false);
  const trace = query.get("trace");
  const statement = spansQuery(table, trace, isAnyTime ? null : view.range);
  const { result, error, isLoading } = useResult(statement, round);
  const spans = useMemo(() => readSpans(result?.rows ?? []), [result]);
  const range = spans.length > 0 && {
    from: Math.min(...spans.map((span) => span.start)),
    to: Math.max(...spans.map((span) => span.start + span.ms)),
  };
  const log = logs && describeLog(logs, listTimes(logs)[0]);
  const counting = log && range && logCountsQuery(log, trace, range);
  const logCounts = new Map(useResult(counting, round).result?.rows);
  const open = query.getAll("span").slice(-OPEN_MAX);
  const onTrace = (trace, span) => change({ trace, span });
  function showLogs() {
    const filter = JSON.stringify({ path: ["trace_id"], value: trace });
    const times = writeRange(range.from - MINUTE_MS, range.to + MINUTE_MS);
    change({ ...NO_TABLE, ...times, mode: "logs", schema: logs.schema, table: logs.name, search: null, filter });
  }
  return (
    <Dialog
      name="trace"
      title={`Trace ${showText(trace)}`}
      actions={logCounts.size > 0 && <button onClick={showLogs}>Show the trace's logs</button>}
      onClose={() => change(NO_TRACE)}
    >
      <ErrorMessage error={error} />
      <div class="bar quiet">
        {range
          ? `${spans.length == SPANS_MAX ? "The first " : ""}${plural(spans.length, "span")} in ` +
            `${formatDuration(range.to - range.from)}, from ${formatClock(range.from, zone)}`
          : isLoading
            ? "Loading…"
            : result && (
                <>
                  The trace has no spans{!isAnyTime && " within a day of this range"}.
                  {!isAnyTime && <button onClick={() => setAnyTime(true)}>Search all times</button>}
                </>
              )}
      </div>
      <div class="body">
        {range && (
          <Waterfall
            {...{ spans, range, open, logCounts }}
            onToggle={(id) => change({ span: toggle(open, id) }, { isDetail: true })}
            renderDetails={(span) => <SpanDetails spans={table} {...{ span, trace, log, range, round, onTrace }} />}
          />
        )}
        <ShownSql title="SQL of the trace" statements={[statement, counting]} />
      </div>
    </Dialog>
  );
}
