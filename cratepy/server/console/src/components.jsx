// Components that several views share.
import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { formatNumber, formatValue, isNumber, typeName } from "./format.js";

const PAGE_ROWS = 50;
const CELL_CHARS_MAX = 2000;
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
export function Table({ name, rows, error, columns, empty = "None." }) {
  const [requestedPage, setPage] = useState(0);
  const [word, setWord] = useState("");
  if (!rows?.length) return error ? <ErrorMessage error={error} /> : <p class="quiet">{rows ? empty : "Loading…"}</p>;
  const pairs = Array.isArray(columns) ? columns : Object.entries(columns);
  const found = word
    ? rows.filter((row) => JSON.stringify(Object.values(row)).toLowerCase().includes(word.toLowerCase()))
    : rows;
  const last = Math.max(0, Math.ceil(found.length / PAGE_ROWS) - 1),
    page = Math.min(requestedPage, last);
  return (
    <>
      {(rows.length > PAGE_ROWS || word) && (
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
            {found.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS).map((row) => (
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

/**
 * Draws a line chart. `data` holds the ascending x values, followed by the y values for each of `names`. A line is
 * interrupted at null and continues across undefined. Times are in UTC.
 */
export function LineChart({ label, names, data, x = "Time", isTime = true, height = 200 }) {
  const container = useRef(),
    plot = useRef();
  useEffect(() => {
    const size = () => ({ width: container.current.clientWidth, height });
    const axis = { stroke: () => getComputedStyle(document.body).color, grid: { stroke: "#8883" } };
    const series = [
      { label: x },
      ...names.map((label, index) => ({ label, width: 2, stroke: COLORS[index % COLORS.length] })),
    ];
    const tzDate = (ms) => uPlot.tzDate(new Date(ms), "Etc/UTC");
    const range = (_, min, max) => (isTime && min == max ? [min - 60_000, max] : [min, max]);
    const scales = {
      x: { time: isTime, range },
      y: { range: (_, min, max) => [Math.min(0, min), Math.max(0, max) * 1.1 || 1] },
    };
    plot.current = new uPlot(
      {
        ...size(),
        ms: 1,
        tzDate,
        series,
        scales,
        axes: [
          { ...axis, space: 120 },
          { ...axis, size: 70 },
        ],
      },
      data,
      container.current,
    );
    const observer = new ResizeObserver(() => container.current && plot.current.setSize(size()));
    observer.observe(container.current);
    return () => {
      observer.disconnect();
      plot.current.destroy();
    };
  }, [names.join()]);
  useEffect(() => plot.current.setData(data), [data]);
  return (
    <figure>
      <figcaption>{label}</figcaption>
      <div ref={container} />
    </figure>
  );
}

export const Bar = ({ fraction }) => (
  <span class="meter">
    <span style={{ width: `${100 * (fraction || 0)}%` }} />
  </span>
);
