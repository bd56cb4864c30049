// Draws how many records a range has over time, and how many of them are errors and warnings.
import { useContext, useMemo } from "preact/hooks";
import { LineChart } from "../components.jsx";
import { plural } from "../format.js";
import { findOffset, Zone } from "../time.js";
import { chooseStep, countsQuery } from "./queries.js";
import { useResult } from "./results.jsx";
import { classify } from "./severity.js";

const BARS_MAX = 120;
const COLORS = { error: "#e04b4b", warning: "#c98a00", other: "#2b7de9" };
const UNITS = { d: 86_400_000, h: 3_600_000, min: 60_000, s: 1000 };

/** Counts the records of a source in bars, which begin at the round times of the chosen zone. */
export function useCounts(source, round) {
  const zone = useContext(Zone);
  const step = source && chooseStep(source.range, BARS_MAX);
  const origin = source && -findOffset(source.range.to, zone) % step;
  const statement = source && countsQuery(source, step, origin);
  return { statement, ...useResult(statement, round, { ...source, step, origin }) };
}

/** Returns the source of these counts, cut down to the newest bars that have at least `rows` records. */
export function keepNewest({ result, details: source }, rows) {
  let sum = 0;
  for (const [start, count] of result.rows.toSorted(([a], [b]) => b - a)) {
    if ((sum += count) >= rows)
      return { ...source, range: { ...source.range, from: Math.max(start, source.range.from) } };
  }
  return source;
}

function formatStep(step) {
  const [unit, ms] = Object.entries(UNITS).find(([, ms]) => step % ms == 0);
  return `${step / ms} ${unit}`;
}

/** Draws the counts as stacked bars: each series is the sum of its level and those below it. */
export function Histogram({ result, details: { range, step, origin, level: column }, noun, onZoom }) {
  const first = Math.floor((range.from - origin) / step) * step + origin;
  const data = useMemo(() => {
    const starts = Array.from({ length: Math.ceil((range.to - first) / step) }, (_, index) => first + index * step);
    const [all, warnings, errors] = [0, 1, 2].map(() => starts.map(() => 0));
    const stacks = { error: [all, warnings, errors], warning: [all, warnings], other: [all] };
    for (const [start, count, ...levels] of result.rows) {
      const [level, number] = column ? levels : [null, ...levels];
      for (const stack of stacks[classify(column, level, number)]) stack[(start - first) / step] += count;
    }
    return [starts, all, warnings, errors];
  }, [result]);
  const [all, severe, errors] = data.slice(1).map((counts) => counts.reduce((sum, count) => sum + count, 0));
  const Key = ({ level, count }) =>
    count > 0 && (
      <small>
        <i class="swatch" style={{ background: COLORS[level] }} /> {plural(count, level)}{" "}
      </small>
    );
  return (
    <LineChart
      label={
        <>
          {plural(all, noun)} <Key level="error" count={errors} />
          <Key level="warning" count={severe - errors} />
          <small>Each bar is {formatStep(step)}. Drag to zoom.</small>
        </>
      }
      names={["All", "Warnings and errors", "Errors"]}
      barColors={[COLORS.other, COLORS.warning, COLORS.error]}
      data={data}
      xRange={[first, data[0].at(-1) + step]}
      height={120}
      onZoom={onZoom}
    />
  );
}
