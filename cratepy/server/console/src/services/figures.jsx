// Lists services or operations with their rates, errors and durations. A click on a heading sorts by its column.
import { useState } from "preact/hooks";
import { numeric, Table } from "../components.jsx";
import { plural } from "../format.js";
import { formatMicros, readPoints } from "../traces/routes.js";
import { FAILED_COLOR } from "../traces/service-name.jsx";

const SPARK_WIDTH = 110;
const SPARK_HEIGHT = 22;
const RATE_UNITS = { s: 1000, min: 60_000, h: 3_600_000, d: 86_400_000 };
/** What each column is sorted by, the largest first. The names are sorted alphabetically. */
const MEASURES = {
  Rate: (row) => row.count,
  Errors: (row) => row.errors / row.count,
  Median: (row) => row.p50,
  p95: (row) => row.p95,
  p99: (row) => row.p99,
  "Total time": (row) => row.total,
};

const round = (number) => number.toLocaleString("en", { maximumSignificantDigits: 3 });
export const formatErrors = ({ errors, count }) => `${round((100 * errors) / count)}%`;

/** Returns a function that formats counts as rates. They have one unit, in which the largest is at least 1. */
export function makeRateFormat(rows, { from, to }) {
  const most = rows.reduce((largest, { count }) => Math.max(largest, count), 0);
  const unit = Object.keys(RATE_UNITS).find((name) => most * RATE_UNITS[name] >= to - from) ?? "d";
  return (count) => `${round((count * RATE_UNITS[unit]) / (to - from))}/${unit}`;
}

function Sparkline({ values, color }) {
  const peak = Math.max(...values) || 1;
  const width = SPARK_WIDTH / values.length;
  const bars = values.map((value, index) =>
    value ? `M${(index + 0.5) * width} ${SPARK_HEIGHT}v${-Math.max(1, (SPARK_HEIGHT * value) / peak)}` : "",
  );
  return (
    <svg class="sparkline" width={SPARK_WIDTH} height={SPARK_HEIGHT} aria-hidden="true">
      <path d={bars.join("")} stroke={color} stroke-width={width} />
    </svg>
  );
}

/** `noun` is "Service" or "Operation". `linkToTraces` gets a row and further parameters of the URL. */
export function Figures({ noun, rows, details, renderName, linkToTraces }) {
  const [order, setOrder] = useState("p95");
  const measure = MEASURES[order];
  const sorted = rows.toSorted((a, b) => (measure ? measure(b) - measure(a) : String(a.name).localeCompare(b.name)));
  const formatRate = makeRateFormat(rows, details.range);
  const spark = (row, name, color) => <Sparkline values={readPoints(row.points, details)[name]} color={color} />;
  const renderErrors = (row) =>
    row.errors ? (
      <a
        class="tag RED"
        title={`Show the traces of ${plural(row.errors, "error")}`}
        href={linkToTraces(row, { status: "error" })}
      >
        {formatErrors(row)}
      </a>
    ) : (
      <span class="quiet">0%</span>
    );
  const cells = {
    [noun]: renderName,
    Rate: numeric((row) => (
      <span title={plural(row.count, "span")}>
        {formatRate(row.count)} {spark(row, "rate", "#3d8bf2")}
      </span>
    )),
    Errors: numeric((row) => (
      <>
        {renderErrors(row)} {spark(row, "errorRate", FAILED_COLOR)}
      </>
    )),
    Median: numeric((row) => formatMicros(row.p50)),
    p95: numeric((row) => (
      <>
        <a title="Show the slowest traces" href={linkToTraces(row, { order: "slowest" })}>
          {formatMicros(row.p95)}
        </a>{" "}
        {spark(row, "p95", "#d99a1c")}
      </>
    )),
    p99: numeric((row) => formatMicros(row.p99)),
    "Total time": numeric((row) => formatMicros(row.total)),
  };
  const columns = Object.entries(cells).map(([title, render]) => [
    <button class="plain" title="Sort by this column" onClick={() => setOrder(title)}>
      {title}
      {title == order && " ↓"}
    </button>,
    render,
  ]);
  return <Table name={`${noun}s`} rows={sorted} columns={columns} pageRows={20} />;
}
