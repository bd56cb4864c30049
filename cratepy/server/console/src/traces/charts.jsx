// Charts the number and the durations of spans over time. `details` has the range and the step of the points.
import { useMemo, useState } from "preact/hooks";
import { LineChart } from "../components.jsx";
import { Histogram } from "../explore/histogram.jsx";
import { formatDuration } from "../time.js";
import { readPoints } from "./routes.js";

export const STEPS_MAX = 60;
const HEIGHT = 170;
const PERCENTILES = { Median: "#19a99a", p95: "#d99a1c", p99: "#9a77ea" };

export function CountChart({ points, details, noun, onZoom }) {
  const result = useMemo(() => {
    const rows = points.flatMap(([micros, count, errors]) => [
      [micros / 1000, errors, "error"],
      [micros / 1000, count - errors, "ok"],
    ]);
    return { rows };
  }, [points]);
  return (
    <Histogram details={{ ...details, origin: 0, level: "status" }} height={HEIGHT} {...{ result, noun, onZoom }} />
  );
}

/** The scale is logarithmic, so that one job of hours does not flatten all requests. */
export function DurationChart({ points, details, marks, onZoom }) {
  const data = useMemo(() => {
    const { times, p50, p95, p99 } = readPoints(points, details);
    return [times, p50, p95, p99];
  }, [points]);
  const [pointed, setPointed] = useState(null);
  const label = (
    <>
      Duration{" "}
      {Object.entries(PERCENTILES).map(([name, color], index) => (
        <small>
          <i class="swatch" style={{ background: color }} /> {name}{" "}
          {data[index + 1][pointed] != null && formatDuration(data[index + 1][pointed])}{" "}
        </small>
      ))}
      {marks.length > 0 && pointed == null && <small>Click a dot to open its trace.</small>}
    </>
  );
  return (
    <LineChart
      {...{ label, data, marks, onZoom }}
      names={Object.keys(PERCENTILES)}
      colors={Object.values(PERCENTILES)}
      xRange={[details.range.from, details.range.to]}
      height={HEIGHT}
      formatY={formatDuration}
      onPoint={(_, position) => setPointed(position)}
      isLogarithmic
    />
  );
}
