// Shows the details of one span: its attributes, events, links and logs.
import { useMemo } from "preact/hooks";
import { ErrorMessage } from "../components.jsx";
import { describeLog } from "../explore/catalog.js";
import { flatten, isObject, listFields, readField, readRecords } from "../explore/fields.js";
import { Fields } from "../explore/records.jsx";
import { useResult } from "../explore/results.jsx";
import { showText } from "../explore/text.js";
import { formatDuration } from "../time.js";
import { spanRowQuery } from "./queries.js";
import { TraceRecords } from "./trace-logs.jsx";

const ITEMS_MAX = 128;
/** The columns that the waterfall or another part of the details shows. */
const SHOWN_ELSEWHERE = /^(attributes|events|links|trace_id|name|service|duration_ns|end_time)$/;

const listAttributes = (attributes) => (isObject(attributes) ? flatten([], attributes) : []);

const Part = ({ title, isEmpty, children }) => (
  <>
    <h3>
      {title} {isEmpty && <small>none</small>}
    </h3>
    {!isEmpty && children}
  </>
);

function SpanLogs({ span, trace, logs, round, onLogs }) {
  const source = logs.findSource(span);
  return (
    <div class="logs">
      <Part title="Logs" isEmpty={!logs.sources.length && !logs.isLoading && !logs.error}>
        {source ? <TraceRecords {...{ source, trace, span, round }} /> : <ErrorMessage error={logs.error} />}
        {!source && logs.sources.length > 0 && (
          <p>
            This span has none.{" "}
            <button class="plain action" onClick={onLogs}>
              Read those of the whole trace
            </button>
          </p>
        )}
      </Part>
    </div>
  );
}

/** `table` is that of the spans, and `logs` is the result of `useTraceLogs`. */
export function SpanDetails({ span, trace, table, logs, round, onTrace, onLogs }) {
  const { result, error } = useResult(spanRowQuery(describeLog(table, "time"), trace, span), round);
  const record = useMemo(() => result && readRecords(result, result.cols)[0], [result]);
  if (error) return <ErrorMessage error={error} />;
  if (!record) return <div class="span pending quiet">{result ? "The span's row was not found." : "Loading…"}</div>;
  const message = span.hasFailed && readField(record, ["status_message"]).value;
  const attributes = listAttributes(readField(record, ["attributes"]).value);
  const [events, links] = ["events", "links"].map((name) => [readField(record, [name]).value].flat().filter(isObject));
  const count = (items) => (items.length > ITEMS_MAX ? ` (the first ${ITEMS_MAX} of ${items.length})` : "");
  return (
    <div class="span" role="group" aria-label={`Details of ${showText(span.name)}`}>
      {message && <p class="box RED">{showText(String(message))}</p>}
      <SpanLogs {...{ span, trace, logs, round, onLogs }} />
      {events.length > 0 && (
        <div class="events">
          <Part title={`Events${count(events)}`}>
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
        </div>
      )}
      <div>
        <Part title="Attributes" isEmpty={!attributes.length}>
          <Fields fields={attributes} />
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
            It began after {formatDuration(span.start - trace.range.from)}, and spent {formatDuration(span.ownMs)}{" "}
            outside its children.
          </p>
          <Fields fields={listFields(record).filter(({ path }) => !SHOWN_ELSEWHERE.test(path[0]))} />
        </Part>
      </div>
    </div>
  );
}
