// Makes an alert from the current search or query. The user sees the statement before it runs.
import { useState } from "preact/hooks";
import { run, useRows } from "../api.js";
import { ErrorMessage, Warnings } from "../components.jsx";
import { quoteName } from "../format.js";
import { Dialog } from "./dialog.jsx";
import { quoteText } from "./queries.js";
import { showControls } from "./text.js";

const OPERATORS = { ">": "is above", "<": "is below", "=": "equals", "": "exists" };
const DEFAULTS = { name: "", operator: ">", threshold: "0", minutes: "5", interval: "1m", hold: "0s", summary: "" };

function writeStatement({ schema, name, operator, threshold, minutes, interval, hold, summary }, writeQuery) {
  const options = [`interval = ${quoteText(interval)}`, `"for" = ${quoteText(hold)}`];
  if (summary) options.push(`annotations = {summary = ${quoteText(summary)}}`);
  const query = writeQuery(operator && `${operator} ${Number(threshold)}`, Number(minutes));
  return `CREATE ALERT ${quoteName(schema, name)}\nWITH (${options.join(", ")}) AS\n${query}`;
}

function AlertForm({ schema, subject, hasWindow, writeQuery, user }) {
  const [form, setForm] = useState({ ...DEFAULTS, schema });
  const [{ error, isRunning, isCreated, warnings }, setState] = useState({});
  const receivers = useRows(user.reads.receivers && "SELECT name FROM sys.receivers WHERE schema_name = ?", [
    form.schema,
  ]);
  const bind = (name) => ({
    value: form[name],
    onInput: ({ target }) => setForm((last) => ({ ...last, [name]: target.value })),
  });
  const field = (title, name, more) => (
    <label>
      {title} <input required {...bind(name)} {...more} />
    </label>
  );
  const statement = writeStatement(form, writeQuery);
  function submit(event) {
    event.preventDefault();
    setState({ isRunning: true });
    run(statement).then(
      ({ warnings }) => setState({ isCreated: true, warnings }),
      (error) => setState({ error }),
    );
  }
  const link = `#alerts?${new URLSearchParams({ schema: form.schema, group: form.name, position: 1 })}`;
  if (isCreated) {
    return (
      <>
        <p role="status">The alert was created. {user.reads.alerts && <a href={link}>Show it</a>}</p>
        <Warnings warnings={warnings} />
      </>
    );
  }
  return (
    <form class="body" onSubmit={submit}>
      <div class="inputs">
        {field("Name", "name")}
        {field("Schema", "schema")}
        {field("Summary", "summary", { required: false, placeholder: "The value is {{ $value }}" })}
        <label>
          Fire if {subject}
          <select {...bind("operator")}>
            {Object.entries(OPERATORS).map(
              ([sign, title]) => (sign || !hasWindow) && <option value={sign}>{title}</option>,
            )}
          </select>
        </label>
        {form.operator && field("Threshold", "threshold", { type: "number", step: "any" })}
        {hasWindow && field("Over the last minutes", "minutes", { type: "number", min: 1 })}
        {field("Evaluate every", "interval")}
        {field("Must hold for", "hold")}
      </div>
      <pre class="box">{showControls(statement)}</pre>
      {receivers.rows?.length == 0 && (
        <p class="box YELLOW">This schema has no receiver, so the alert is not sent until you run CREATE RECEIVER.</p>
      )}
      {!hasWindow && !["doc", "prometheus"].includes(form.schema) && (
        <p class="box YELLOW">In this schema, the alert reads only that schema's metrics.</p>
      )}
      <ErrorMessage error={error} />
      <button class="primary" disabled={isRunning}>
        Create alert
      </button>
    </form>
  );
}

/** `writeQuery` takes a comparison such as "> 5" and a number of minutes, and returns the query of the alert. */
export function NewAlert(props) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <button onClick={() => setOpen(true)}>New alert</button>
      {isOpen && (
        <Dialog name="alert" title="New alert" onClose={() => setOpen(false)}>
          <AlertForm {...props} />
        </Dialog>
      )}
    </>
  );
}
