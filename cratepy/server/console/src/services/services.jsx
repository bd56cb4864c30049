// The Services page: the rate, errors and durations of all services or of one's operations, and who calls whom.
import { ErrorMessage, Warnings } from "../components.jsx";
import { NO_CRITERIA, NO_TABLE } from "../explore/address.js";
import { hasColumns, listTraceLogs } from "../explore/catalog.js";
import { EmptyRange } from "../explore/empty-range.jsx";
import { chooseStep } from "../explore/queries.js";
import { ShownSql } from "../explore/results.jsx";
import { CountChart, DurationChart, STEPS_MAX } from "../traces/charts.jsx";
import { listStatements, listWarnings, useRoute, writePeriod } from "../traces/routes.js";
import { ServiceName, showName } from "../traces/service-name.jsx";
import { markTraces, TraceTable } from "../traces/trace-table.jsx";
import { Trace } from "../traces/trace.jsx";
import { Calls } from "./calls.jsx";
import { Figures } from "./figures.jsx";

const PLOTTED_TRACES = 30;
const LISTED_TRACES = 5;

const Pending = ({ error }) => (error ? <ErrorMessage error={error} /> : <p class="quiet">Loading…</p>);

export function Services({ table, tables, query, range, round, change, linkTo, onZoom, onLoading }) {
  const service = query.get("service");
  const step = chooseStep(range, STEPS_MAX);
  const period = writePeriod(range);
  const stepped = writePeriod(range, step);
  const details = { range, step, service };
  const services = useRoute("services", table, stepped, round, details);
  const operations = useRoute("services", table, service && { ...stepped, service }, round, details);
  const slowest = useRoute(
    "search",
    table,
    service && { ...period, service, order: "slowest", limit: PLOTTED_TRACES },
    round,
    details,
  );
  // The calls need a join, which waits so that it does not delay the figures.
  const calls = useRoute("dependencies", table, services.result && writePeriod(services.details.range), services.asked);
  const answers = [services, operations, slowest, calls];
  onLoading(answers.some(({ isLoading }) => isLoading));
  if (!services.result) return <Pending {...services} />;

  const { rows } = services.result;
  const row = rows.find(({ name }) => name == service);
  const linkToTraces = (criteria) =>
    linkTo({ ...NO_CRITERIA, mode: "traces", schema: table.schema, table: table.name, ...criteria });
  // Among very many services, a quiet one has no row, but still has its operations and traces.
  const isEmpty = service ? !row && operations.result?.rows.length == 0 : !rows.length;
  return (
    <div class="traces services" aria-busy={services.isLoading}>
      {service && <Heading {...{ service, table, tables, linkTo, linkToTraces }} />}
      <Warnings warnings={listWarnings(...answers)} />
      {isEmpty ? (
        <EmptyRange time="time" {...{ table, range, round, onZoom }}>
          No spans {service && "of this service "}in this range.
        </EmptyRange>
      ) : service ? (
        <Service details={services.details} {...{ service, row, operations, slowest, linkTo, linkToTraces, onZoom }} />
      ) : (
        <>
          <h2>
            Requests by service <small>Choose a service to see its operations and its slowest traces.</small>
          </h2>
          <Figures
            noun="Service"
            rows={rows}
            details={services.details}
            renderName={({ name }) => (
              <a href={name ? linkTo({ service: name }) : linkToTraces({})}>
                <ServiceName name={name} />
              </a>
            )}
            linkToTraces={({ name }, more) => linkToTraces({ service: name, ...more })}
          />
        </>
      )}
      {!isEmpty && (
        <>
          <h2>Who calls whom</h2>
          {calls.result ? (
            <Calls calls={calls.result.calls} services={rows} chosen={service} linkTo={linkTo} />
          ) : (
            <Pending {...calls} />
          )}
        </>
      )}
      <ShownSql statements={listStatements(...answers)} />
      {query.get("trace") && <Trace key={query.get("trace")} spans={table} {...{ tables, query, change }} />}
    </div>
  );
}

function Heading({ service, table, tables, linkTo, linkToTraces }) {
  const logs = listTraceLogs(tables, table.schema).find((one) => hasColumns(one, "service"));
  const filter = JSON.stringify({ path: ["service"], value: service });
  return (
    <div class="bar heading">
      <a href={linkTo({ service: null })}>All services</a> ›
      <h2>
        <ServiceName name={service} />
      </h2>
      <a href={linkToTraces({ service, order: "slowest" })}>Slowest traces</a>
      <a href={linkToTraces({ service, status: "error" })}>Failed traces</a>
      {logs && (
        <a href={linkTo({ ...NO_TABLE, ...NO_CRITERIA, mode: "logs", schema: logs.schema, table: logs.name, filter })}>
          Logs
        </a>
      )}
    </div>
  );
}

function Service({ service, row, details, operations, slowest, linkTo, linkToTraces, onZoom }) {
  // The answers about the service before stay until the new ones arrive.
  const readCurrent = (answer) => (answer.details?.service == service ? answer.result : undefined);
  const traces = readCurrent(slowest)?.traces;
  const chart = { points: row?.points, details, onZoom };
  const linkToOperation = ({ name }, more) => linkToTraces({ service, operation: name, ...more });
  const renderName = (operation) => (
    <>
      <a href={linkToOperation(operation, { order: "slowest" })}>{showName(operation.name)}</a>{" "}
      {operation.kind && operation.kind != "unspecified" && <small>{showName(operation.kind)}</small>}
    </>
  );
  return (
    <>
      {row && (
        <div class="charts cards">
          <CountChart {...chart} noun="request" />
          <DurationChart {...chart} marks={markTraces(traces ?? [], true, linkTo)} />
        </div>
      )}
      <h2>Operations</h2>
      {readCurrent(operations) ? (
        <Figures
          noun="Operation"
          rows={operations.result.rows}
          details={operations.details}
          renderName={renderName}
          linkToTraces={linkToOperation}
        />
      ) : (
        <Pending {...operations} />
      )}
      <h2>Slowest traces</h2>
      {traces ? (
        <TraceTable traces={traces.slice(0, LISTED_TRACES)} isFiltered linkTo={linkTo} />
      ) : (
        <Pending {...slowest} />
      )}
    </>
  );
}
