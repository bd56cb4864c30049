// Draws how many records a range has over time, and how many of them are errors and warnings.
import { useContext, useMemo } from "preact/hooks";
import { LineChart } from "../components.jsx";
import { plural } from "../format.js";
import { findOffset, Zone } from "../time.js";
import { chooseStep, countsQuery } from "./queries.js";
import { useResult } from "./results.jsx";
import { classify } from "./severity.js";

const BARS_MAX = 120;
export const LEVEL_COLORS = { error: "#e04b4b", warning: "#c98a00", other: "#2b7de9" };
const LEVELS = Object.keys(LEVEL_COLORS);
const UNITS = { d: 86_400_000, h: 3_600_000, min: 60_000, s: 1000 };

/** Counts the records of a source in bars, which begin at the round times of the chosen zone. */
export function useCounts(source, round) {
  const zone = useContext(Zone);
  const step = source && chooseStep(source.range, BARS_MAX);
  const origin = source && -findOffset(source.range.to, zone) % step;
  const statement = source && countsQuery({ ...source, step, origin });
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

/** Returns the counts as bars whose groups are the levels. A row is a bar's start, a count and a group's index. */
function groupByLevel(result, source) {
  const groups = LEVELS.map((text) => ({ text, color: LEVEL_COLORS[text], count: 0 }));
  const rows = result.rows.map(([start, count, ...levels]) => {
    const index = LEVELS.indexOf(classify(source.level, ...(source.level ? levels : [null, ...levels])));
    groups[index].count += count;
    return [start, count, index];
  });
  return { ...source, groups, rows };
}

/** Returns the starts of the bars, and from the top down the sums of each group and those below it. */
function stack({ range, step, origin, groups, rows }) {
  const first = Math.floor((range.from - origin) / step) * step + origin;
  const starts = Array.from({ length: Math.ceil((range.to - first) / step) }, (_, index) => first + index * step);
  const sums = groups.map(() => starts.map(() => 0));
  for (const [start, count, index] of rows) for (const sum of sums.slice(index)) sum[(start - first) / step] += count;
  return [starts, ...sums.reverse()];
}

/** Draws the counts as stacked bars, by level unless the bars of a `split` are given. */
export function Histogram({ result, details, split, noun, height = 120, onZoom }) {
  const levels = useMemo(() => groupByLevel(result, details), [result]);
  const bars = split ?? levels;
  const data = useMemo(() => stack(bars), [bars]);
  const total = levels.groups.reduce((sum, { count }) => sum + count, 0);
  const severe = levels.groups.filter(({ text, count }) => text != "other" && count > 0);
  const drawn = bars.groups.toReversed();
  return (
    <LineChart
      label={
        <>
          {plural(total, noun)}{" "}
          {severe.map(({ text, color, count }) => (
            <small>
              {!split && <i class="swatch" style={{ background: color }} />} {plural(count, text)}{" "}
            </small>
          ))}
          <small>Each bar is {formatStep(bars.step)}. Drag to zoom.</small>
        </>
      }
      names={drawn.map(({ text }) => text)}
      barColors={drawn.map(({ color }) => color)}
      data={data}
      xRange={[data[0][0], data[0].at(-1) + bars.step]}
      height={height}
      onZoom={onZoom}
    />
  );
}
