// Shows the details of one span: its attributes, events, links and logs.
import { useMemo } from "preact/hooks";
import { ErrorMessage } from "../components.jsx";
import { formatDuration } from "../time.js";
import { describeLog } from "./catalog.js";
import { flatten, isObject, listFields, readField, readRecords } from "./fields.js";
import { Fields, Records } from "./records.jsx";
import { useResult } from "./results.jsx";
import { showText } from "./text.js";
import { spanRowsQuery } from "./trace-queries.js";

const LOGS_MAX = 200;
const ITEMS_MAX = 128;
/** The columns that the waterfall or another part of the details shows. */
const SHOWN_ELSEWHERE = /^(attributes|events|links|trace_id|name|service|duration_ns|end_time)$/;

const listAttributes = (attributes) => (isObject(attributes) ? flatten([], attributes) : []);

function useRecords(log, trace, span, range, limit, round) {
  const { result, error } = useResult(log && spanRowsQuery(log, trace, span.id, range, limit), round, log);
  return { error, records: useMemo(() => result && readRecords(result, result.cols), [result]) };
}

const Part = ({ title, isEmpty, children }) => (
  <>
    <h3>
      {title} {isEmpty && <small>none</small>}
    </h3>
    {!isEmpty && children}
  </>
);

/** `range` is the time of the trace, and `log` describes the table of its logs, if there is one. */
export function SpanDetails({ span, trace, spans, log, range, round, onTrace }) {
  const own = useRecords(describeLog(spans, "time"), trace, span, range, 1, round);
  const logs = useRecords(log, trace, span, range, LOGS_MAX, round);
  const record = own.records?.[0];
  if (!record) return own.error ? <ErrorMessage error={own.error} /> : <p class="quiet">Loading…</p>;
  const attributes = listAttributes(readField(record, ["attributes"]).value);
  const [events, links] = ["events", "links"].map((name) => [readField(record, [name]).value].flat().filter(isObject));
  const count = (items) => (items.length > ITEMS_MAX ? ` (the first ${ITEMS_MAX} of ${items.length})` : "");
  return (
    <div class="span" role="group" aria-label={`Details of ${showText(span.name)}`}>
      <div>
        <Part title="Attributes" isEmpty={!attributes.length}>
          <Fields fields={attributes} />
        </Part>
        <Part title={`Events${count(events)}`} isEmpty={!events.length}>
          {events.slice(0, ITEMS_MAX).map((event) => (
            <>
              <p>
                <b>{showText(String(event.name ?? ""))}</b>{" "}
                {event.time != null && `after ${formatDuration(event.time - span.start)}`}
              </p>
              <Fields fields={listAttributes(event.attributes)} />
            </>
          ))}
        </Part>
        {links.length > 0 && (
          <Part title={`Links${count(links)}`}>
            {links.slice(0, ITEMS_MAX).map((link) => (
              <>
                <button class="plain action" onClick={() => onTrace(link.trace_id, link.span_id)}>
                  Trace {showText(String(link.trace_id))}
                </button>
                <Fields fields={listAttributes(link.attributes)} />
              </>
            ))}
          </Part>
        )}
      </div>
      <div>
        <Part title="Span">
          <p>
            It began after {formatDuration(span.start - range.from)}, and spent {formatDuration(span.ownMs)} outside its
            children.
          </p>
          <Fields fields={listFields(record).filter(({ path }) => !SHOWN_ELSEWHERE.test(path[0]))} />
        </Part>
      </div>
      {log && (
        <div class="logs">
          <Part
            title={logs.records?.length == LOGS_MAX ? `Logs (the first ${LOGS_MAX})` : "Logs"}
            isEmpty={logs.records?.length == 0}
          >
            <ErrorMessage error={logs.error} />
            <Records records={logs.records ?? []} source={log} />
          </Part>
        </div>
      )}
    </div>
  );
}
