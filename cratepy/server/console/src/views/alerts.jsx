// The Alerts view: what fires, a chart of the chosen rule, all rules, and the latest changes of state.
import { useMemo } from "preact/hooks";
import { useRows } from "../api.js";
import { ErrorMessage, numeric, Section } from "../components.jsx";
import { Answer } from "../explore/metrics.jsx";
import { promqlQuery } from "../explore/queries.js";
import { useResult } from "../explore/results.jsx";
import { showControls, showText } from "../explore/text.js";
import { formatNumber, formatTime, TIMESTAMPTZ } from "../format.js";
import { Lines } from "./chart.jsx";

const ROWS_MAX = 5000;
const CHANGES_MAX = 200;
const CHART_MS = 3_600_000;
const STEP_MS = 15_000;
const SLOW_POLL_MS = 10_000;
const BIGINT = 10;
const STATE_COLORS = { firing: "RED", failing: "RED", pending: "YELLOW" };
const COUNT_AXES = { x: 0, labels: [], values: [1] };

const linkTo = ({ schema_name: schema, group_name: group, position }) =>
  `#alerts?${new URLSearchParams({ schema, group, position })}`;
const showName = (row) => <a href={linkTo(row)}>{showText(row.name)}</a>;
const showState = ({ state }) => <b class={STATE_COLORS[state] ?? "quiet"}>{state}</b>;
const showValue = numeric(({ value }) => value?.toLocaleString("en", { maximumSignificantDigits: 6 }));
const showLabels = ({ labels: { alertname: _, ...labels } }) => showPairs(labels);
const showPairs = (pairs) =>
  Object.entries(pairs ?? {}).map(([name, text]) => (
    <div>
      <span class="quiet">{showText(name)}:</span> {showText(String(text))}
    </div>
  ));

function PromqlChart({ rule, range }) {
  const details = { isPromql: true, range, step: STEP_MS };
  const answer = useResult(promqlQuery(rule.query, range, STEP_MS, rule.sources), 0, details);
  return answer.result ? <Answer {...answer} /> : <ErrorMessage error={answer.error} />;
}

/** Returns the number of firing alerts over time, as rows of time and count. `changes` has the newest first. */
function countFiring(changes, alerts, { from, to }) {
  const keyOf = ({ labels }) => JSON.stringify(Object.entries(labels).sort());
  const firing = alerts.filter(({ state }) => state == "firing");
  const periods = firing.map(({ fired_at }) => [fired_at, Infinity]);
  for (const ofAlert of Map.groupBy(changes, keyOf).values())
    for (const [index, { state, ts }] of ofAlert.entries()) {
      const before = ofAlert[index + 1];
      if (state == "resolved" && before?.state == "firing") periods.push([before.ts, ts]);
    }
  const rows = [];
  for (let time = from; time <= to; time += STEP_MS)
    rows.push([time, periods.filter(([start, end]) => start <= time && end > time - STEP_MS).length]);
  return rows;
}

/** Charts a rule in SQL from its history. Another user may have written its query, so that is never run from here. */
function HistoryChart({ rule, alerts, range }) {
  const { rows, error } = useRows(
    `SELECT ts, state, labels FROM sys.alert_history WHERE schema_name = ? AND group_name = ? AND name = ?
    ORDER BY ts DESC LIMIT ${ROWS_MAX}`,
    [rule.schema_name, rule.group_name, rule.name],
  );
  const result = useMemo(
    () =>
      rows && {
        cols: ["time", "Firing alerts"],
        col_types: [TIMESTAMPTZ, BIGINT],
        rows: countFiring(rows, alerts, range),
      },
    [rows],
  );
  return result ? <Lines result={result} axes={COUNT_AXES} /> : <ErrorMessage error={error} />;
}

function Rule({ rule, alerts }) {
  const to = Math.ceil(Date.now() / STEP_MS) * STEP_MS;
  const Chart = rule.language == "promql" ? PromqlChart : HistoryChart;
  return (
    <section aria-label="Chosen rule" class="rule">
      <h2>{showText(rule.name)}, in the last hour</h2>
      <pre class="box">{showControls(rule.query)}</pre>
      <Chart rule={rule} alerts={alerts} range={{ from: to - CHART_MS, to }} />
    </section>
  );
}

export function Alerts({ query }) {
  const alerts = useRows(`SELECT schema_name, group_name, position, name, state, labels, annotations, value, active_at,
    fired_at FROM sys.alerts ORDER BY state, active_at DESC, name, labels::text LIMIT ${ROWS_MAX}`);
  const rules = useRows(
    `SELECT schema_name, group_name, position, name, language, query, sources, last_error, warnings, last_evaluation,
    CASE WHEN NOT enabled THEN 'paused' WHEN health = 'err' THEN 'failing' WHEN kind = 'recording' THEN kind
    END AS state FROM sys.rules ORDER BY health != 'err', warnings = [], 1, 2, 3`,
    [],
    SLOW_POLL_MS,
  );
  const changes = useRows(
    `SELECT ts, name, state, labels, value FROM sys.alert_history ORDER BY ts DESC LIMIT ${CHANGES_MAX}`,
  );
  const receivers = useRows("SELECT schema_name, name, last_error FROM sys.receivers", [], SLOW_POLL_MS);
  const link = query.has("group") ? `#alerts?${query}` : alerts.rows?.[0] && linkTo(alerts.rows[0]);
  const byRule = Map.groupBy(alerts.rows ?? [], linkTo);
  const chosen = rules.rows?.find((rule) => linkTo(rule) == link);
  return (
    <>
      {receivers.rows
        ?.filter((row) => row.last_error)
        .map((row) => (
          <p class="box RED">{showText(`The receiver ${row.schema_name}.${row.name} fails: ${row.last_error}`)}</p>
        ))}
      {alerts.rows?.length == ROWS_MAX && (
        <p class="box YELLOW">Only the first {formatNumber(ROWS_MAX)} alerts are shown.</p>
      )}
      <Section
        name="Firing and pending"
        {...alerts}
        empty="No alert fires."
        pageRows={10}
        columns={{
          State: showState,
          Alert: showName,
          Labels: showLabels,
          Annotations: (row) => showPairs(row.annotations),
          Value: showValue,
          Since: (row) => formatTime(row.active_at),
        }}
      />
      {chosen && alerts.rows && <Rule key={link} rule={chosen} alerts={byRule.get(link) ?? []} />}
      <Section
        name="Rules"
        {...rules}
        empty="No rules yet. Explore makes one from a search or a query."
        pageRows={10}
        columns={{
          State: (row) =>
            showState({ state: row.state ?? byRule.get(linkTo(row))?.[0].state ?? (alerts.rows && "inactive") }),
          Rule: showName,
          Group: (row) => showText(`${row.schema_name}.${row.group_name}`),
          Evaluated: (row) => row.last_evaluation && formatTime(row.last_evaluation),
          Error: (row) => showText(row.last_error ?? ""),
          Warnings: (row) => row.warnings.map((text) => <div class="YELLOW">{showText(text)}</div>),
        }}
      />
      <Section
        name="Latest changes"
        {...changes}
        pageRows={10}
        columns={{
          Time: (row) => formatTime(row.ts),
          State: showState,
          Alert: (row) => showText(row.name),
          Labels: showLabels,
          Value: showValue,
        }}
      />
    </>
  );
}
