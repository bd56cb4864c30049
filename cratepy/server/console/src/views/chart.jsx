// Draws a query result as a line chart or a bar chart.
import { useContext, useMemo, useState } from "preact/hooks";
import { Bar, Cell, colorOf, COLORS, LineChart, Table } from "../components.jsx";
import { formatNumber, formatValue, isNumber, isTime } from "../format.js";
import { formatClock, Zone } from "../time.js";

/** The most series, and series times x values, that are drawn. Those with the largest values come first. */
const SERIES_MAX = 2000;
const POINTS_MAX = 3_000_000;
const compareLabels = new Intl.Collator("en", { numeric: true }).compare;

/**
 * Assigns the columns of a result, by index, to the x axis, the labels that tell the series apart, and the values.
 * The x axis is the first time column, or else the first column.
 */
export function chooseAxes({ col_types, rows }) {
  const x = Math.max(0, col_types.findIndex(isTime));
  const others = [...col_types.keys()].filter((index) => index != x);
  const values = others.filter((index) => isNumber(col_types[index]));
  const countDistinct = (indexes) =>
    new Set(rows.map((row) => JSON.stringify(indexes.map((index) => row[index])))).size;
  const labels = others.filter((index) => !isNumber(col_types[index]) && !isTime(col_types[index]));
  if (countDistinct([x]) == rows.length) {
    // Series need not share their x values, but labels that rarely repeat are not series.
    return { x, labels: countDistinct(labels) <= rows.length / 2 ? labels : [], values };
  }
  // In (time, station id, value), the series is identified by a number.
  if (!labels.length && values.length > 1 && isTime(col_types[x]) && rows.every((row) => !(row[values[0]] % 1)))
    labels.push(values.shift());
  return { x, labels, values };
}

/** Formats a label. An object of labels becomes `key=value` pairs. */
function formatLabel(value, type) {
  if (value?.constructor != Object) return formatValue(value ?? "NULL", type);
  return Object.entries(value)
    .map(([key, part]) => `${key}=${formatValue(part)}`)
    .join(" ");
}

/** Returns the x values of a result, and its series with their y values. */
function collectSeries({ cols, col_types, rows }, { x, labels, values }) {
  const points = rows.filter((row) => row[x] != null && isFinite(row[x]));
  const xs = [...new Set(points.map((row) => Number(row[x])))].sort((a, b) => a - b);
  const positions = new Map(xs.map((value, position) => [value, position]));
  const groups = Map.groupBy(points, (row) =>
    labels.map((index) => formatLabel(row[index], col_types[index])).join(", "),
  );
  const toNumber = (value) => (value != null && isFinite(value) ? Number(value) : null);
  const all = [...groups].flatMap(([label, group]) =>
    values.map((index) => ({
      name: !labels.length ? cols[index] : values.length > 1 ? `${label}: ${cols[index]}` : label,
      label,
      group,
      index,
      peak: group.reduce(
        (peak, row) => (Math.abs(toNumber(row[index])) > Math.abs(peak) ? toNumber(row[index]) : peak),
        0,
      ),
    })),
  );
  const ranked = all
    .toSorted((a, b) => Math.abs(b.peak) - Math.abs(a.peak))
    .slice(0, Math.min(SERIES_MAX, Math.ceil(POINTS_MAX / xs.length)));
  // The order of labels keeps the colors of the series when their values change.
  const kept = new Set(ranked);
  const series = all.filter((one) => kept.has(one)).sort((a, b) => compareLabels(a.label, b.label));
  let hasDuplicates = false;
  for (const [number, one] of series.entries()) {
    one.color = colorOf(number);
    one.ys = xs.map(() => undefined);
    for (const row of one.group) {
      const position = positions.get(Number(row[x]));
      hasDuplicates ||= one.ys[position] !== undefined;
      one.ys[position] = toNumber(row[one.index]);
    }
  }
  return { xs, series, ranked, count: all.length, hasDuplicates };
}

const Swatch = ({ color }) => <i class="swatch" style={{ background: color }} />;
const formatY = (value) => value.toLocaleString("en", { maximumSignificantDigits: 6 });

/** Lists the series, the largest first. A click draws one alone, and a second click draws all again. */
const SeriesList = ({ ranked, chosen, onChoose }) => (
  <div class="series" role="group" aria-label="Series">
    {ranked.map(({ name, color, peak }) => (
      <button aria-pressed={name === chosen} onClick={() => onChoose(name === chosen ? null : name)}>
        <Swatch color={color} /> <span>{name}</span> peak {formatY(peak)}
      </button>
    ))}
  </div>
);

export function Lines({ result, axes, xRange, marks, onZoom }) {
  const { cols, col_types } = result,
    { x, values } = axes;
  const zone = useContext(Zone);
  const formatX = (value) =>
    zone != "UTC" && isTime(col_types[x]) ? formatClock(value, zone) : formatValue(value, col_types[x]);
  const [chosen, setChosen] = useState(null);
  const [[pointed, position], setPointed] = useState([]);
  const { xs, series, ranked, count, hasDuplicates } = useMemo(() => collectSeries(result, axes), [result, axes]);
  const [drawn, data] = useMemo(() => {
    const some = series.some(({ name }) => name === chosen) ? series.filter(({ name }) => name === chosen) : series;
    return [some, [xs, ...some.map(({ ys }) => ys)]];
  }, [series, chosen]);
  const list = useMemo(() => <SeriesList ranked={ranked} chosen={chosen} onChoose={setChosen} />, [ranked, chosen]);
  const isMany = series.length > COLORS.length;
  const y = drawn[pointed]?.ys[position];
  return (
    <>
      {count > series.length && (
        <p class="box YELLOW">
          Of {formatNumber(count)} series, the {formatNumber(series.length)} with the largest values are drawn.
        </p>
      )}
      {hasDuplicates && (
        <p class="box YELLOW">
          A series has several rows for the same {cols[x]}, and only the last is drawn. Use GROUP BY to combine them.
        </p>
      )}
      <LineChart
        key={isMany}
        label={`${values.map((index) => cols[index]).join(", ")} by ${cols[x]}${isMany ? `, ${formatNumber(count)} series` : ""}`}
        x={cols[x]}
        isTime={isTime(col_types[x])}
        names={drawn.map(({ name }) => name)}
        colors={drawn.map(({ color }) => color)}
        data={data}
        height={260}
        xRange={xRange}
        marks={marks}
        onZoom={onZoom}
        onPoint={isMany && ((...place) => setPointed(place))}
      />
      {isMany && (
        <>
          <p class="pointed">
            {y != null && (
              <>
                <Swatch color={drawn[pointed].color} /> <b>{formatY(y)}</b> at {formatX(xs[position])}:{" "}
                {drawn[pointed].name}
              </>
            )}
          </p>
          {list}
        </>
      )}
    </>
  );
}

function Bars({ result: { cols, col_types, rows }, axes: { values } }) {
  const columns = cols.map((name, index) => {
    const largest = values.includes(index) && Math.max(...rows.map((row) => Math.abs(row[index]) || 0));
    return [
      name,
      (row) => (
        <>
          {largest > 0 && <Bar fraction={Math.abs(row[index]) / largest} />}{" "}
          <Cell value={row[index]} type={col_types[index]} />
        </>
      ),
    ];
  });
  return <Table name="Chart" rows={rows} columns={columns} />;
}

/** Draws lines if the x axis holds times or numbers, and bars otherwise. */
export function Chart(props) {
  const type = props.result.col_types[props.axes.x];
  return isTime(type) || isNumber(type) ? <Lines {...props} /> : <Bars {...props} />;
}
