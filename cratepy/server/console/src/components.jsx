// Components that several views share.
import { useContext, useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { drawMarks, listMarkValues } from "./chart-marks.jsx";
import { formatNumber, formatValue, isNumber, typeName } from "./format.js";
import { formatClock, Zone } from "./time.js";

const PAGE_ROWS = 50;
const CELL_CHARS_MAX = 2000;
const DRAG_PIXELS_MIN = 4;
const POWERS_MAX = 6;
/** The event on which charts draw their axes again, because a canvas does not follow the style sheet. */
export const THEME_SWITCHED = "themeswitched";
export const COLORS = [
  "#2b7de9",
  "#c98a00",
  "#e04b4b",
  "#c94fc9",
  "#1a9e5c",
  "#8a8a2a",
  "#17a2b8",
  "#8c6be0",
  "#a9714b",
  "#808a96",
];

export const ErrorMessage = ({ error }) =>
  error && (
    <p role="alert" class="box RED">
      {error.message}
    </p>
  );

/** Saves a text as a file. */
export function download(name, text) {
  const href = URL.createObjectURL(new Blob([text]));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  URL.revokeObjectURL(href);
}

export const Warnings = ({ warnings = [] }) =>
  warnings.map((warning) => <p class="box YELLOW">{formatValue(warning)}</p>);

/** Marks a column's render function as numeric, which aligns the column to the right. */
export const numeric = (render) => Object.assign(render, { align: "number" });

export function Cell({ value, type }) {
  if (value == null) return <i class="quiet">NULL</i>;
  const text = formatValue(value, type);
  return text.length > CELL_CHARS_MAX ? text.slice(0, CELL_CHARS_MAX) + "…" : text;
}

/** Shows the rows of a reply, with the type of each column below its name. */
export function ResultTable({ name, result: { cols, col_types, rows } }) {
  const columns = cols.map((title, index) => {
    const type = col_types[index];
    const render = (row) => <Cell value={row[index]} type={type} />;
    return [
      <>
        {title} <small>{typeName(type)}</small>
      </>,
      isNumber(type) ? numeric(render) : render,
    ];
  });
  return <Table name={name} rows={rows} empty="No rows." columns={columns} />;
}

/**
 * Shows rows in pages, with a filter. `columns` maps each title to a function that renders a row's cell. It is an
 * object, or an array of pairs.
 */
export function Table({ name, rows, error, columns, empty = "None.", pageRows = PAGE_ROWS }) {
  const [requestedPage, setPage] = useState(0);
  const [word, setWord] = useState("");
  if (!rows?.length) return error ? <ErrorMessage error={error} /> : <p class="quiet">{rows ? empty : "Loading…"}</p>;
  const pairs = Array.isArray(columns) ? columns : Object.entries(columns);
  const found = word
    ? rows.filter((row) => JSON.stringify(Object.values(row)).toLowerCase().includes(word.toLowerCase()))
    : rows;
  const last = Math.max(0, Math.ceil(found.length / pageRows) - 1),
    page = Math.min(requestedPage, last);
  return (
    <>
      {(rows.length > pageRows || word) && (
        <div class="bar">
          <input
            type="search"
            aria-label={`Filter ${name}`}
            placeholder="Filter"
            value={word}
            onInput={(event) => setWord(event.target.value)}
          />
          <button disabled={page == 0} onClick={() => setPage(page - 1)}>
            Previous
          </button>
          <button disabled={page == last} onClick={() => setPage(page + 1)}>
            Next
          </button>
          <span>
            Page {page + 1} of {formatNumber(last + 1)}
          </span>
        </div>
      )}
      <div class="scroll" tabindex="0" role="group" aria-label={name}>
        <table>
          <thead>
            <tr>
              {pairs.map(([title, render]) => (
                <th scope="col" class={render.align}>
                  {title}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {found.slice(page * pageRows, (page + 1) * pageRows).map((row) => (
              <tr>
                {pairs.map(([, render]) => (
                  <td class={render.align}>
                    <div>{render(row)}</div>
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </>
  );
}

export const Section = (table) => (
  <>
    <h2>{table.name}</h2>
    <Table {...table} />
  </>
);

export const colorOf = (index) => COLORS[index % COLORS.length];

/**
 * Draws a line chart, or bars with `barColors`. `data` holds the ascending x values, followed by the y values for each
 * of `names`. A line is interrupted at null and continues across undefined. Times are in the view's zone. Dragging
 * calls `onZoom`, if that is given. With `onPoint` there is no legend, and it gets the indexes of the series and x value
 * at the pointer. `marks` are dots with links.
 */
export function LineChart(props) {
  const { label, names, data, x = "Time", isTime = true, height = 200, colors, barColors, onZoom, onPoint } = props;
  const { marks, isLogarithmic, formatY = formatTick } = props;
  const container = useRef(),
    plot = useRef(),
    latest = useRef();
  const zone = useContext(Zone);
  latest.current = props;
  useEffect(() => {
    const size = () => ({ width: container.current.clientWidth, height });
    const axis = { stroke: () => getComputedStyle(document.body).color, grid: { stroke: "#8883" } };
    const bars = { width: 0, paths: uPlot.paths.bars({ align: 1, size: [0.9, 60] }), points: { show: false } };
    const style = (index) =>
      barColors
        ? { ...bars, fill: barColors[index] }
        : {
            width: names.length > COLORS.length ? 1 : 2,
            stroke: colors?.[index] ?? colorOf(index),
            points: { filter: findLonePoints, ...(marks && { show: false }) },
          };
    const series = [{ label: x }, ...names.map((label, index) => ({ label, ...style(index) }))];
    const tzDate = (ms) => uPlot.tzDate(new Date(ms), zone == "UTC" ? "Etc/UTC" : zone);
    const range = (_, min, max) => latest.current.xRange ?? (isTime && min == max ? [min - 60_000, max] : [min, max]);
    function fitValues(_, min, max) {
      const values = [min, max, ...listMarkValues(latest.current.marks)];
      return isLogarithmic ? fitPowersOfTen(values) : [Math.min(0, ...values), Math.max(0, ...values) * 1.1 || 1];
    }
    const markLayer = document.createElement("div");
    const draw = (chart) => drawMarks(chart, markLayer, latest.current.marks);
    const scales = {
      x: { time: isTime, range },
      y: { range: fitValues, ...(isLogarithmic && { distr: 3 }) },
    };
    function zoom(chart) {
      const { left, width } = chart.select;
      chart.setSelect({ width: 0, height: 0 }, false);
      if (width > DRAG_PIXELS_MIN) latest.current.onZoom(...[left, left + width].map((at) => chart.posToVal(at, "x")));
    }
    let pointed = null;
    const point = (chart) => latest.current.onPoint(pointed, chart.cursor.idx);
    const focus = (chart, index) => ((pointed = index == null ? null : index - 1), point(chart));
    plot.current = new uPlot(
      {
        ...size(),
        ms: 1,
        tzDate,
        series,
        scales,
        axes: [
          { ...axis, space: 120, ...(onZoom && { size: 30, values: formatShortTimes(zone) }) },
          {
            ...axis,
            size: 70,
            values: (_, ticks) => ticks.map((tick) => (barColors && tick % 1 ? "" : formatY(tick))),
            ...(isLogarithmic && { splits: listPowersOfTen, filter: (_, ticks) => ticks }),
          },
        ],
        legend: { show: !barColors && !onPoint },
        cursor: {
          drag: { setScale: !onZoom },
          ...(barColors && { points: { show: false } }),
          ...(onPoint && { focus: { prox: 30 }, points: { one: true } }),
        },
        hooks: {
          draw: [draw],
          ...(onZoom && { setSelect: [zoom] }),
          ...(onPoint && { setSeries: [focus], setCursor: [point] }),
        },
      },
      data,
      container.current,
    );
    plot.current.over.appendChild(markLayer);
    const observer = new ResizeObserver(() => container.current && plot.current.setSize(size()));
    observer.observe(container.current);
    const mounted = new AbortController();
    addEventListener(THEME_SWITCHED, () => plot.current.redraw(false), { signal: mounted.signal });
    return () => {
      mounted.abort();
      observer.disconnect();
      plot.current.destroy();
    };
  }, [JSON.stringify([names, colors, barColors, zone])]);
  useEffect(() => plot.current.setData(data), [data, JSON.stringify(marks)]);
  return (
    <figure>
      <figcaption>{label}</figcaption>
      <div ref={container} />
    </figure>
  );
}

/** Returns the positions of a series' values that no line reaches, or null if all or none of its points are drawn. */
function findLonePoints(chart, series, areAllDrawn) {
  if (areAllDrawn) return null;
  const ys = chart.data[series];
  const given = [...ys.keys()].filter((position) => ys[position] !== undefined);
  const isValue = (index) => ys[given[index]] != null;
  const lone = given.filter((_, index) => isValue(index) && !isValue(index - 1) && !isValue(index + 1));
  return lone.length ? lone : null;
}

/** Returns the ends of a logarithmic axis. It has at least two powers of ten, and includes the positive values. */
function fitPowersOfTen(values) {
  const positive = values.filter((value) => value > 0 && isFinite(value));
  if (!positive.length) return [1, 10];
  const least = 10 ** Math.floor(Math.log10(Math.min(...positive)));
  return [least, 1.5 * Math.max(10 * least, ...positive)];
}

function listPowersOfTen(_chart, _axis, min, max) {
  const count = Math.floor(Math.log10(max / min)) + 1;
  const stride = Math.ceil(count / POWERS_MAX);
  return Array.from({ length: Math.ceil(count / stride) }, (_, index) => min * 10 ** (index * stride));
}

const formatTick = (value) =>
  value.toLocaleString("en", { maximumSignificantDigits: 4, notation: Math.abs(value) < 1e5 ? "standard" : "compact" });

/** Formats the times of an axis in one line, with as much as tells them apart. */
const formatShortTimes = (zone) => (_chart, ticks, _axis, _space, step) =>
  ticks.map((ms) =>
    formatClock(ms, zone).slice(
      ...(step >= 864e5 ? [0, 10] : step >= 36e5 ? [5, 16] : [11, step >= 6e4 ? 16 : step >= 1e3 ? 19 : 23]),
    ),
  );

export const Bar = ({ fraction }) => (
  <span class="meter">
    <span style={{ width: `${100 * (fraction || 0)}%` }} />
  </span>
);
