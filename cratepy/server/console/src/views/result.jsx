// One answer in the editor: rows, a chart of them, or a plan.
import { useState } from "preact/hooks";
import { Bar, Lines, Problem, Table } from "../parts.jsx";
import { count, csv, isNumber, isTime, plural, shown } from "../text.js";

const CELL_CHARS_MAX = 2000;

function download(name, text) {
  const href = URL.createObjectURL(new Blob([text]));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  URL.revokeObjectURL(href);
}

function cell(value, type) {
  if (value == null) return <i class="quiet">NULL</i>;
  const text = shown(value, type);
  return text.length > CELL_CHARS_MAX ? text.slice(0, CELL_CHARS_MAX) + "…" : text;
}

/** Lines over a first column of times or numbers, else bars. */
function Chart({
  result: {
    cols,
    col_types: [type],
    rows,
  },
  places,
}) {
  if (isTime(type) || isNumber(type)) {
    const sorted = rows.filter((row) => row[0] != null).sort((one, other) => one[0] - other[0]);
    const data = [0, ...places].map((place) =>
      sorted.map((row) => (row[place] != null && isFinite(row[place]) ? Number(row[place]) : null)),
    );
    return (
      <Lines
        label={`By ${cols[0]}`}
        x={cols[0]}
        isTime={isTime(type)}
        names={places.map((place) => cols[place])}
        data={data}
      />
    );
  }
  function bars(place) {
    const most = Math.max(...rows.map((row) => Math.abs(row[place]) || 0));
    return [
      cols[place],
      (row) => (
        <>
          <Bar share={Math.abs(row[place]) / most} /> {cell(row[place])}
        </>
      ),
    ];
  }
  return <Table name="Chart" rows={rows} columns={[[cols[0], (row) => cell(row[0], type)], ...places.map(bars)]} />;
}

/** The indented lines of EXPLAIN as a tree. */
function Plan({ text }) {
  const path = [{ depth: -1, below: [] }];
  let longest = 0;
  for (const line of text.split("\n")) {
    const [, indent, name] = line.match(/^([ │├└]*)(.*)/);
    const step = { depth: indent.length, name, ms: name.match(/(?:time|total)=([\d.]+) ms/)?.[1], below: [] };
    longest = Math.max(longest, step.ms ?? 0);
    while (path.at(-1).depth >= step.depth) path.pop();
    path.at(-1).below.push(step);
    path.push(step);
  }
  const drawn = (steps) =>
    steps.length > 0 && (
      <ul>
        {steps.map(({ name, ms, below }) => {
          const [, title, rest] = name.match(/^([^[:]*)(.*)/);
          return (
            <li>
              <div>
                {ms && <Bar share={ms / longest} />} <b>{title}</b>
                {rest}
              </div>
              {drawn(below)}
            </li>
          );
        })}
      </ul>
    );
  return <div class="plan">{drawn(path[0].below)}</div>;
}

function Rows({ result }) {
  const { cols, col_types, rows } = result;
  const [isChart, setChart] = useState(false);
  const places = [...cols.keys()].filter((place) => place > 0 && isNumber(col_types[place]));
  return (
    <>
      <div class="bar">
        {places.length > 0 && (
          <button aria-pressed={isChart} onClick={() => setChart(!isChart)}>
            Chart
          </button>
        )}
        <button onClick={() => download("result.csv", csv(result))}>Export CSV</button>
        <button onClick={() => download("result.json", JSON.stringify({ cols, rows }))}>Export JSON</button>
      </div>
      {isChart ? (
        <Chart result={result} places={places} />
      ) : (
        <Table
          name="Result"
          rows={rows}
          empty="No rows."
          columns={cols.map((name, place) => [name, (row) => cell(row[place], col_types[place])])}
        />
      )}
    </>
  );
}

export function Result({ result }) {
  const { text, error, cols = [], rows, rowcount, duration, isCut } = result;
  // A result that was cut off lacks the complete list of warnings, which follows the rows.
  const warnings = result.warnings ?? result.early_warnings ?? [];
  const isPlan = /^explain/i.test(text) && cols.length == 1;
  return (
    <section class="result">
      <h2>
        <code>{text.slice(0, 200)}</code>
      </h2>
      <Problem error={error} />
      {isCut && (
        <p class="box YELLOW">
          Only the first {plural(rows.length, "row")} are shown and exported. COPY TO writes all.
        </p>
      )}
      {/^(set(?!\s+global)|begin|declare|prepare|create\s+temp)/i.test(text) && (
        <p class="box YELLOW">
          A browser has several sessions, so later statements may not see this. Use cratepy shell or psql.
        </p>
      )}
      {warnings.map((warning) => (
        <p class="box YELLOW">{shown(warning)}</p>
      ))}
      {!error && !isCut && !isPlan && (
        <p class="quiet">
          {rowcount < 0 || /^(create|alter|drop|set|refresh)/i.test(text) ? "Done" : plural(rowcount, "row")} in{" "}
          {count(Number(duration))} ms
        </p>
      )}
      {isPlan ? rows.toReversed().map(([plan]) => <Plan text={plan} />) : cols.length > 0 && <Rows result={result} />}
    </section>
  );
}
