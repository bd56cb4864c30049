// Adds up the time of a trace by operation. That shows a cause which no single span does, such as a query in a loop.
import { Bar, numeric, Table } from "../components.jsx";
import { formatNumber } from "../format.js";
import { formatDuration } from "../time.js";
import { ServiceName, showName } from "./service-name.jsx";
import { findLargest } from "./tree.js";

/** Returns the operations of a trace, the one with the most own time first. */
export function listOperations({ spans }) {
  const groups = Map.groupBy(spans, ({ service, name }) => JSON.stringify([service, name]));
  const operations = [...groups.values()].map((group) => {
    const { service, name, key, ms } = findLargest(group, (span) => span.ms);
    const failures = group.filter((span) => span.hasFailed).length;
    const ownMs = group.reduce((sum, span) => sum + span.ownMs, 0);
    return { service, name, count: group.length, failures, ownMs, longestKey: key, longestMs: ms };
  });
  return operations.sort((a, b) => b.ownMs - a.ownMs);
}

export function Breakdown({ operations, onSpan }) {
  const columns = {
    Service: ({ service }) => <ServiceName name={service} />,
    Operation: ({ name, longestKey }) => (
      <button class="plain action" title="Show its longest span" onClick={() => onSpan(longestKey)}>
        {showName(name)}
      </button>
    ),
    Spans: numeric(({ count }) => formatNumber(count)),
    Failed: numeric(({ failures }) => (failures ? <b class="tag RED">{formatNumber(failures)}</b> : "0")),
    Longest: numeric(({ longestMs }) => formatDuration(longestMs)),
    "Time outside children": numeric(({ ownMs }) => (
      <>
        {formatDuration(ownMs)} <Bar fraction={ownMs / operations[0].ownMs} />
      </>
    )),
  };
  return <Table name="Operations of the trace" rows={operations} columns={columns} />;
}
