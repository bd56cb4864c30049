// What several views are made of.
import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";
import { count } from "./text.js";

const PAGE_ROWS = 50;
const COLOURS = ["#2b7de9", "#d9730d", "#1a9e5c", "#c94fc9", "#e04b4b", "#8a8a2a"];

export const Problem = ({ error }) =>
  error && (
    <p role="alert" class="box RED">
      {error.message}
    </p>
  );

/** `columns` are pairs of a title and a function from a row to its cell, or an object of such. */
export function Table({ name, rows, error, columns, empty = "None." }) {
  const [wanted, setPage] = useState(0);
  const [word, setWord] = useState("");
  if (!rows?.length) return error ? <Problem error={error} /> : <p class="quiet">{rows ? empty : "Loading…"}</p>;
  const pairs = Array.isArray(columns) ? columns : Object.entries(columns);
  const found = word
    ? rows.filter((row) => JSON.stringify(Object.values(row)).toLowerCase().includes(word.toLowerCase()))
    : rows;
  const last = Math.max(0, Math.ceil(found.length / PAGE_ROWS) - 1),
    page = Math.min(wanted, last);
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
            Page {page + 1} of {count(last + 1)}
          </span>
        </div>
      )}
      <div class="scroll" tabindex="0" role="group" aria-label={name}>
        <table>
          <thead>
            <tr>
              {pairs.map(([title]) => (
                <th scope="col">{title}</th>
              ))}
            </tr>
          </thead>
          <tbody>
            {found.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS).map((row) => (
              <tr>
                {pairs.map(([, cell]) => (
                  <td>
                    <div>{cell(row)}</div>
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

/** `data` is the ascending x values, then those of each of the `names`. Times are in UTC. */
export function Lines({ label, names, data, x = "Time", isTime = true }) {
  const place = useRef(),
    plot = useRef();
  useEffect(() => {
    const size = () => ({ width: place.current.clientWidth, height: 200 });
    const axis = { stroke: () => getComputedStyle(document.body).color, grid: { stroke: "#8883" } };
    const series = [
      { label: x },
      ...names.map((label, number) => ({ label, width: 2, stroke: COLOURS[number % COLOURS.length] })),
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
      place.current,
    );
    const observer = new ResizeObserver(() => place.current && plot.current.setSize(size()));
    observer.observe(place.current);
    return () => {
      observer.disconnect();
      plot.current.destroy();
    };
  }, [names.join()]);
  useEffect(() => plot.current.setData(data), [data]);
  return (
    <figure>
      <figcaption>{label}</figcaption>
      <div ref={place} />
    </figure>
  );
}

export const Bar = ({ share }) => (
  <span class="share">
    <span style={{ width: `${100 * (share || 0)}%` }} />
  </span>
);
