// Charts a query in SQL or PromQL over the chosen time range.
import { useMemo, useState } from "preact/hooks";
import { ErrorMessage, ResultTable, Warnings } from "../components.jsx";
import { isTime, plural, TIMESTAMPTZ } from "../format.js";
import { useExemplars } from "../traces/exemplars.js";
import { Trace } from "../traces/trace.jsx";
import { chooseAxes, Lines } from "../views/chart.jsx";
import { chartAlertQuery, promqlAlertQuery } from "./alert-queries.js";
import { findSpans } from "./catalog.js";
import { suggestExpression, useLabels } from "./completion.js";
import { EmptyRange } from "./empty-range.jsx";
import { NewAlert } from "./new-alert.jsx";
import { MetricList, PromqlEditor } from "./promql.jsx";
import { chooseStep, fillRange, promqlQuery, suggestQuery } from "./queries.js";
import { ShownSql, useResult } from "./results.jsx";
import { showControls } from "./text.js";

const POINTS_MAX = 300;
const APPROVED_MAX = 50;
const [TEXT, DOUBLE] = [4, 6];

/** The statements that the user has run in this page. Anyone can put SQL into a link, so no other runs by itself. */
const approved = new Set();

function approve(text) {
  if (approved.add(text).size > APPROVED_MAX) approved.delete(approved.values().next().value);
}

function nameSeries({ __name__: name = "", ...labels }) {
  const pairs = Object.entries(labels).map(([label, value]) => `${label}=${JSON.stringify(value)}`);
  return pairs.length || !name ? `${name}{${pairs.join(", ")}}` : name;
}

/** Returns the series of PromQL as rows of time, series and value. A NULL interrupts the line where a step is missing. */
function listPoints(result, step) {
  const rows = result.rows.flatMap(([labels, times, values]) => {
    const name = nameSeries(labels);
    return times.flatMap((time, index) => [
      [time, name, values[index]],
      ...(times[index + 1] > time + step ? [[time + step, name, null]] : []),
    ]);
  });
  return { ...result, cols: ["time", "series", "value"], col_types: [TIMESTAMPTZ, TEXT, DOUBLE], rows };
}

export function Answer({ result: given, details: { isPromql, range, step }, marks, onZoom }) {
  const result = useMemo(() => (isPromql ? listPoints(given, step) : given), [given]);
  const axes = useMemo(
    () => (isPromql ? { x: 0, labels: [1], values: [2] } : result.cols.length > 0 && chooseAxes(result)),
    [result],
  );
  // A warning may be the reason why there is no data.
  const warnings = <Warnings warnings={result.warnings ?? result.early_warnings} />;
  if (!result.rows.length || !axes)
    return (
      <>
        {warnings}
        <p class="quiet">No data in this range.</p>
      </>
    );
  return (
    <>
      {warnings}
      {result.isTruncated && (
        <p class="box YELLOW">Only the first {plural(given.rows.length, "row")} are drawn. Ask for fewer series.</p>
      )}
      {isTime(result.col_types[axes.x]) && axes.values.length > 0 ? (
        <Lines result={result} axes={axes} xRange={[range.from, range.to]} marks={marks} onZoom={onZoom} />
      ) : (
        <>
          <p class="quiet">A chart needs a column of times and a column of numbers.</p>
          <ResultTable name="Result" result={result} />
        </>
      )}
    </>
  );
}

export function SqlMetrics({ table, time, query, range, round, user, change, onZoom, onLoading }) {
  const [, setRuns] = useState(0);
  const suggested = table ? suggestQuery(table, time) : "";
  const text = query.get("sql") ?? suggested;
  const mayRun = text == suggested || approved.has(text);
  const step = chooseStep(range, POINTS_MAX);
  const statement = text.trim() && fillRange(text, range, step);
  const answer = useResult(mayRun && statement, round, { range, step });
  onLoading(answer.isLoading);
  const axes = useMemo(() => answer.result?.cols.length > 0 && chooseAxes(answer.result), [answer.result]);
  function submit(event) {
    event.preventDefault();
    const entered = event.target.text.value;
    approve(entered);
    setRuns((runs) => runs + 1);
    change({ sql: entered });
  }
  function onKeyDown(event) {
    if (event.key != "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    event.target.form.requestSubmit();
  }
  return (
    <>
      <form class="bar" onSubmit={submit}>
        <textarea
          key={text}
          name="text"
          class="wide"
          aria-label="SQL query"
          placeholder="A query with $from, $to and $step"
          rows={Math.min(20, Math.max(3, text.split("\n").length))}
          spellcheck={false}
          defaultValue={text}
          onKeyDown={onKeyDown}
        />
        <button class="primary">Draw</button>
      </form>
      {!mayRun && statement && (
        <>
          <p class="box YELLOW">
            This statement comes from a link, and would run with your privileges. Read it, then press Draw.
          </p>
          <pre class="box">{showControls(text)}</pre>
        </>
      )}
      <ErrorMessage error={answer.error} />
      {text == suggested && answer.result?.rows.length == 0 ? (
        <EmptyRange {...{ table, time, range, round, onZoom }}>No data in this range.</EmptyRange>
      ) : (
        answer.result && <Answer {...answer} onZoom={onZoom} />
      )}
      {mayRun && statement && axes.values?.length > 0 && (
        <NewAlert
          user={user}
          schema={table?.schema ?? "doc"}
          subject="a line's average"
          hasWindow
          writeQuery={(...condition) => chartAlertQuery(text, step, answer.result.cols, axes, ...condition)}
        />
      )}
      {mayRun && statement && <ShownSql statements={[statement]} />}
    </>
  );
}

export function Promql({ tables, query, range, round, user, change, linkTo, onZoom, onLoading }) {
  const text = query.get("promql") ?? "";
  const step = chooseStep(range, POINTS_MAX);
  const schemas = query.getAll("source");
  const statement = text.trim() && promqlQuery(text, range, step, schemas);
  const answer = useResult(statement, round, { isPromql: true, range, step });
  const spans = findSpans(tables, schemas[0]);
  const exemplars = useExemplars({ expression: spans && text.trim(), schemas, range, round, linkTo });
  onLoading(answer.isLoading || exemplars.isLoading);
  const listLabels = useLabels(range);
  const draw = (promql) => change({ promql });
  return (
    <>
      <PromqlEditor text={text} listLabels={listLabels} onDraw={draw} />
      <ErrorMessage error={answer.error} />
      <div class="beside">
        <MetricList listLabels={listLabels} onChoose={(name) => draw(suggestExpression(name, step))} />
        <div>
          {answer.result && <Answer {...answer} marks={exemplars.marks} onZoom={onZoom} />}
          {answer.result?.rows.length > 0 && exemplars.marks.length > 0 && (
            <p class="quiet">Each dot is an exemplar. Click it to open its trace.</p>
          )}
          {answer.result && exemplars.error && (
            <p class="quiet">The exemplars cannot be read: {exemplars.error.message}</p>
          )}
          {answer.result && (
            <NewAlert
              user={user}
              schema="prometheus"
              subject="a value"
              writeQuery={(test) => promqlAlertQuery(text, test)}
            />
          )}
          {statement ? (
            <ShownSql statements={[statement]} />
          ) : (
            <p class="quiet">Choose a metric, or type an expression. Ctrl+Space completes names and labels.</p>
          )}
        </div>
      </div>
      {query.get("trace") && spans && <Trace key={query.get("trace")} {...{ spans, tables, query, change }} />}
    </>
  );
}
