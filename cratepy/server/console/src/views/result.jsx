// Shows the result of one statement: its rows, a chart of them, or a query plan.
import { useMemo, useState } from "preact/hooks";
import { Bar, download, ErrorMessage, ResultTable, Warnings } from "../components.jsx";
import { formatNumber, plural, toCsv } from "../format.js";
import { Chart, chooseAxes } from "./chart.jsx";

/** Shows the indented lines of EXPLAIN as a tree. */
function Plan({ text }) {
  const path = [{ depth: -1, children: [] }];
  let longest = 0;
  for (const line of text.split("\n")) {
    const [, indent, name] = line.match(/^([ │├└]*)(.*)/);
    const step = { depth: indent.length, name, ms: name.match(/(?:time|total)=([\d.]+) ms/)?.[1], children: [] };
    longest = Math.max(longest, step.ms ?? 0);
    while (path.at(-1).depth >= step.depth) path.pop();
    path.at(-1).children.push(step);
    path.push(step);
  }
  const renderSteps = (steps) =>
    steps.length > 0 && (
      <ul>
        {steps.map(({ name, ms, children }) => {
          const [, title, rest] = name.match(/^([^[:]*)(.*)/);
          return (
            <li>
              <div>
                {ms && <Bar fraction={ms / longest} />} <b>{title}</b>
                {rest}
              </div>
              {renderSteps(children)}
            </li>
          );
        })}
      </ul>
    );
  return <div class="plan">{renderSteps(path[0].children)}</div>;
}

function Rows({ result }) {
  const { cols, rows } = result;
  const [isChart, setChart] = useState(false);
  const axes = useMemo(() => chooseAxes(result), [result]);
  return (
    <>
      <div class="bar">
        {axes.values.length > 0 && (
          <button aria-pressed={isChart} onClick={() => setChart(!isChart)}>
            Chart
          </button>
        )}
        <button onClick={() => download("result.csv", toCsv(result))}>Export CSV</button>
        <button onClick={() => download("result.json", JSON.stringify({ cols, rows }))}>Export JSON</button>
      </div>
      {isChart ? <Chart result={result} axes={axes} /> : <ResultTable name="Result" result={result} />}
    </>
  );
}

export function Result({ result }) {
  const { text, error, cols = [], rows, rowcount, duration, isTruncated } = result;
  // A truncated result lacks the complete list of warnings, which follows the rows.
  const warnings = result.warnings ?? result.early_warnings ?? [];
  const isPlan = /^explain/i.test(text) && cols.length == 1;
  return (
    <section class="result">
      <h2>
        <code>{text.slice(0, 200)}</code>
      </h2>
      <ErrorMessage error={error} />
      {isTruncated && (
        <p class="box YELLOW">
          Only the first {plural(rows.length, "row")} are shown and exported. Use COPY TO to export all rows.
        </p>
      )}
      {/^(set(?!\s+global)|begin|declare|prepare|create\s+temp)/i.test(text) && (
        <p class="box YELLOW">
          A browser uses several sessions, so this may have no effect on later statements. Use cratepy shell or psql.
        </p>
      )}
      <Warnings warnings={warnings} />
      {!error && !isTruncated && !isPlan && (
        <p class="quiet">
          {rowcount < 0 || /^(create|alter|drop|set|refresh)/i.test(text) ? "Done" : plural(rowcount, "row")} in{" "}
          {formatNumber(Number(duration))} ms
        </p>
      )}
      {isPlan ? rows.toReversed().map(([plan]) => <Plan text={plan} />) : cols.length > 0 && <Rows result={result} />}
    </section>
  );
}
