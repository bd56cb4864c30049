// Shows the spans of a trace as a waterfall.
import { useEffect, useRef } from "preact/hooks";
import { COLORS, ErrorMessage } from "../components.jsx";
import { formatNumber, plural } from "../format.js";
import { SPANS_MAX, spansQuery } from "./queries.js";
import { ShownSql, useResult } from "./results.jsx";

const INDENT_MAX = 12;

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

export function Trace({ schema, trace, range, round, onClose }) {
  const section = useRef();
  useEffect(() => void section.current.scrollIntoView({ block: "nearest" }), [trace]);
  const statement = spansQuery(schema, trace, range);
  const { result, error } = useResult(statement, round);
  const spans = (result?.rows ?? []).map(([id, parent, service, name, time, nanos, status]) => {
    return { id, parent, service, name, status, start: Number(time), ms: Number(nanos) / 1e6 };
  });
  const first = Math.min(...spans.map((span) => span.start));
  const total = Math.max(...spans.map((span) => span.start + span.ms)) - first;
  const services = [...new Set(spans.map((span) => span.service))];
  const share = (ms) => `${(100 * ms) / (total || 1)}%`;
  return (
    <section class="trace" aria-label="Trace" ref={section}>
      <div class="bar">
        <b>Trace {trace}</b>
        {spans.length > 0 &&
          `${spans.length == SPANS_MAX ? "The first " : ""}${plural(spans.length, "span")} in ${formatNumber(total)} ms`}
        {result && !spans.length && "has no spans within a day of this range."}
        <button onClick={onClose}>Close trace</button>
      </div>
      <ErrorMessage error={error} />
      <ol tabindex="0">
        {orderSpans(spans).map(([span, depth]) => (
          <li class={span.status == "error" ? "RED" : null}>
            <span style={{ paddingLeft: `${Math.min(depth, INDENT_MAX)}rem` }} title={span.name}>
              <i>{span.service}</i> {span.name} {span.status == "error" && <b>failed</b>}
            </span>
            <span>
              <span
                style={{
                  marginLeft: share(span.start - first),
                  width: share(span.ms),
                  background: COLORS[services.indexOf(span.service) % COLORS.length],
                }}
              />
            </span>
            <span>{formatNumber(span.ms)} ms</span>
          </li>
        ))}
      </ol>
      <ShownSql title="SQL of the trace" statements={[statement]} />
    </section>
  );
}
