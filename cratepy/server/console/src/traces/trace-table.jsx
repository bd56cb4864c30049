// Lists the traces that a search has found. Each line sums up a whole trace, whatever the range.
import { useContext } from "preact/hooks";
import { Bar, numeric, Table } from "../components.jsx";
import { showText } from "../explore/text.js";
import { formatNumber, plural } from "../format.js";
import { formatClock, Zone } from "../time.js";
import { formatMicros } from "./routes.js";
import { ServiceName } from "./service-name.jsx";

const SERVICES_MAX = 5;

const nameTrace = ({ id, service, name }) => showText(`${service ? `${service}: ` : ""}${name || id}`);

/** Opens a trace at the span that has met the conditions, unless that is the first, whose details would hide the rest. */
function writeTrace({ id, start, match }, isFiltered) {
  return { trace: id, span: isFiltered && match.start > start ? match.span : null };
}

/** Returns a chart's dots for traces. After a search with conditions, a dot stands for the matching span. */
export function markTraces(traces, isFiltered, linkTo) {
  const distinct = new Map(traces.map((trace) => [trace.id, trace]));
  return [...distinct.values()].map((trace) => {
    const { start, duration } = isFiltered ? trace.match : trace;
    return {
      x: start / 1000,
      y: duration / 1000,
      title: `${formatMicros(duration)} in ${nameTrace(trace)}`,
      href: linkTo(writeTrace(trace, isFiltered)),
      hasFailed: trace.errors > 0,
    };
  });
}

const Services = ({ services }) => (
  <span class="chips">
    {services.slice(0, SERVICES_MAX).map(({ name, spans, errors }) => (
      <span class={errors ? "tag RED" : "tag GRAY"} title={`${plural(spans, "span")}, ${plural(errors, "error")}`}>
        <ServiceName name={name} />
      </span>
    ))}
    {services.length > SERVICES_MAX && `+${services.length - SERVICES_MAX}`}
  </span>
);

export function TraceTable({ traces, isFiltered, linkTo }) {
  const zone = useContext(Zone);
  const longest = Math.max(...traces.map(({ duration }) => duration));
  const columns = {
    Start: ({ start }) => formatClock(start / 1000, zone),
    Trace: (trace) => (
      <>
        <a href={linkTo(writeTrace(trace, isFiltered))}>{nameTrace(trace)}</a>{" "}
        {!trace.has_root && (
          <b class="tag GRAY" title="The root span may still be running, or may not have been sent.">
            missing root
          </b>
        )}
      </>
    ),
    Duration: numeric(({ duration }) => (
      <>
        {formatMicros(duration)} <Bar fraction={duration / longest} />
      </>
    )),
    ...(isFiltered && { Match: numeric(({ match }) => formatMicros(match.duration)) }),
    Spans: numeric(({ spans }) => formatNumber(spans)),
    Status: ({ errors }) => (errors ? <b class="tag RED">{formatNumber(errors)} failed</b> : "ok"),
    Services: ({ services }) => (
      <Services services={services.filter(({ name }) => name).sort((a, b) => b.errors - a.errors)} />
    ),
  };
  return <Table name="Traces" rows={traces} columns={columns} pageRows={traces.length} />;
}
