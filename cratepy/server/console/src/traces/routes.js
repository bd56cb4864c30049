// Asks the routes under /_traces, whose queries Jaeger's API shares. Their times and durations are in microseconds.
import { askRoute } from "../api.js";
import { useAnswer } from "../explore/results.jsx";
import { formatDuration } from "../time.js";

export const formatMicros = (micros) => (micros == null ? "" : formatDuration(micros / 1000));

/** Returns the parameters of a range, and of a step in milliseconds if there is one. */
export const writePeriod = ({ from, to }, step) => ({
  start: Math.floor(from) * 1000,
  end: Math.ceil(to) * 1000,
  step: step && step * 1000,
});

/** Asks a route about a table of spans, in the way of `useResult`. It asks nothing without `parameters`. */
export function useRoute(route, table, parameters, round, details) {
  const all = { schema: table.schema, table: table.name, ...parameters };
  const ask = parameters && ((signal) => askRoute(`_traces/${route}`, all, signal));
  return useAnswer(ask, [route, all, round], details);
}

export const listStatements = (...answers) => answers.flatMap(({ result }) => result?.statements ?? []);
export const listWarnings = (...answers) => [...new Set(answers.flatMap(({ result }) => result?.warnings ?? []))];

/** Returns a reply's points as arrays with a value for every step: rates per second, and durations in milliseconds. */
export function readPoints(points, { range, step }) {
  const first = Math.floor(range.from / step) * step;
  const starts = Array.from({ length: Math.ceil((range.to - first) / step) }, (_, index) => first + index * step);
  const byStart = new Map(points.map((point) => [Math.round(point[0] / 1000), point]));
  // The range covers only a part of the first and of the last step.
  const steps = starts.map((start) => ({
    from: Math.max(start, range.from),
    to: Math.min(start + step, range.to),
    point: byStart.get(start) ?? [],
  }));
  const readRates = (column) => steps.map(({ from, to, point }) => (1000 * (point[column] ?? 0)) / (to - from));
  const readDurations = (column) => steps.map(({ point }) => (point[column] == null ? null : point[column] / 1000));
  return {
    times: steps.map(({ from, to }) => (from + to) / 2),
    rate: readRates(1),
    errorRate: readRates(2),
    p50: readDurations(3),
    p95: readDurations(4),
    p99: readDurations(5),
  };
}
