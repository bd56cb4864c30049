// Shows the conditions that a span of a listed trace has to meet, and reads them from the URL.
import { hasColumns } from "../explore/catalog.js";
import { topValuesQuery } from "../explore/queries.js";
import { useResult, useSteadyRange } from "../explore/results.jsx";
import { showText } from "../explore/text.js";
import { parseIds } from "./ids.js";
import { useRoute, writePeriod } from "./routes.js";

const DURATION_MS_MAX = 1e12;
const OPERATIONS_MAX = 500;
const STATUSES = ["error", "ok", "unset"];

/** Returns a parameter that is given in milliseconds as microseconds, or null. */
function readDuration(query, name) {
  const ms = parseFloat(query.get(name));
  return ms >= 0 ? Math.round(1000 * Math.min(ms, DURATION_MS_MAX)) : null;
}

/** Returns the conditions as parameters of /_traces/search. One that is not set is null. */
export const readCriteria = (query, table) => ({
  service: (hasColumns(table, "service") && query.get("service")) || null,
  operation: query.get("operation") || null,
  status: (hasColumns(table, "status") && query.get("status")) || null,
  min_duration: readDuration(query, "min"),
  max_duration: readDuration(query, "max"),
  q: query.get("search")?.trimEnd() || null,
});

const Choice = ({ label, value, choices = [], onChange }) => (
  <label>
    {label}{" "}
    <select value={value ?? ""} onChange={(event) => onChange(event.target.value)}>
      <option value="">Any</option>
      {[...new Set([...choices, value])].filter(Boolean).map((choice) => (
        <option value={choice}>{showText(String(choice))}</option>
      ))}
    </select>
  </label>
);

export function Criteria({ criteria, table, range, change }) {
  const { service, operation, status } = criteria;
  const steady = useSteadyRange(range);
  const services = useRoute("names", table, hasColumns(table, "service") && writePeriod(steady));
  const operations = useOperations(table, service, steady);
  const renderDuration = (name, label, micros) => (
    <input
      key={micros}
      type="number"
      min="0"
      step="any"
      aria-label={`${label} duration in ms`}
      placeholder={name}
      defaultValue={micros == null ? "" : micros / 1000}
      onChange={(event) => change({ [name]: event.target.value })}
    />
  );
  function openTrace(event) {
    event.preventDefault();
    change(parseIds(event.target.trace.value));
  }
  return (
    <div class="bar criteria">
      {hasColumns(table, "service") && (
        <Choice
          label="Service"
          value={service}
          choices={services.result?.names}
          onChange={(service) => change({ service, operation: null })}
        />
      )}
      <Choice
        label="Operation"
        value={operation}
        choices={operations}
        onChange={(operation) => change({ operation })}
      />
      {hasColumns(table, "status") && (
        <Choice label="Status" value={status} choices={STATUSES} onChange={(status) => change({ status })} />
      )}
      <span>
        Duration {renderDuration("min", "Least", criteria.min_duration)} to{" "}
        {renderDuration("max", "Greatest", criteria.max_duration)} ms
      </span>
      <form onSubmit={openTrace}>
        <input name="trace" aria-label="Trace id" placeholder="Trace id" spellcheck={false} required />{" "}
        <button>Open</button>
      </form>
    </div>
  );
}

/** Returns the most frequent operations of a service, or of all without one, in order of name. */
function useOperations(table, service, range) {
  const filters = service ? [{ path: ["service"], value: service }] : [];
  const { result } = useResult(
    topValuesQuery({ table, time: "time", range, filters }, { path: ["name"] }, OPERATIONS_MAX),
  );
  return result?.rows.map(([name]) => name).sort();
}
