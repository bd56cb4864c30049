// Shows the records before and after one record, whatever the search and the filters are.
import { useContext, useEffect, useMemo, useRef } from "preact/hooks";
import { ErrorMessage } from "../components.jsx";
import { formatValue } from "../format.js";
import { formatClock, Zone } from "../time.js";
import { NO_CONTEXT, parseTime, readCount, readFilters, toggle } from "./address.js";
import { Dialog } from "./dialog.jsx";
import { describeValue, listFields, nameFilter, readField, readRecords } from "./fields.js";
import { contextQueries } from "./queries.js";
import { Records } from "./records.jsx";
import { ShownSql, useResult } from "./results.jsx";

const PAGE_RECORDS = 50;
const AROUND_MAX = 500;
/** The most records with the very same time among which the record is looked for. */
const TIES_MAX = 5000;
/** The fields that say which program or file has written a record. */
const ORIGIN = new RegExp(
  "^(service|((resource|labels|tags)\\.)?(host(\\.?name)?|app|appname|program|job|instance|service\\.instance\\.id" +
    "|((k8s|kubernetes)\\.)?(pod|container)([._]name)?|file(name)?)|attributes\\.(log\\.file\\.(name|path)|file(name)?))$",
);

const listFilters = (record, keys, names) =>
  listFields(record)
    .filter(({ path }) => names.test(path.join(".")))
    .flatMap((field) => describeValue(field, keys).filter ?? [])
    .map((filter) => JSON.stringify(filter));

/** Returns the changes of the URL that show a record among the others of its origin. */
export function writeContext(record, source, keys) {
  const { value, type } = readField(record, [source.time]);
  return { context: formatValue(value, type), record: record.id, same: listFilters(record, keys, ORIGIN) };
}

export function Context({ source, definition, paths, query, change, ...actions }) {
  const zone = useContext(Zone);
  const list = useRef();
  const time = query.get("context");
  const filters = readFilters(query, "same");
  const around = readCount(query, "around", PAGE_RECORDS, AROUND_MAX);
  const statements = contextQueries({ ...source, filters }, time, around, TIES_MAX);
  const answers = statements.map((statement) => useResult(statement));
  const isReady = answers.every(({ result, isLoading }) => result && !isLoading);
  const shown = useRef({ records: [] });
  shown.current = useMemo(() => {
    if (!isReady) return shown.current;
    const [before, ties, after] = answers.map(({ result }) => result.rows);
    const all = readRecords(
      { ...answers[0].result, rows: [...before.toReversed(), ...ties, ...after] },
      source.columns,
    );
    const found = all.findIndex(({ id }, index) => index >= before.length && id == query.get("record"));
    const middle = found < 0 ? before.length : found;
    return {
      records: all.slice(Math.max(0, middle - around), middle + around + 1),
      current: all[found],
      hasEarlier: middle >= around,
      hasLater: all.length > middle + around,
    };
  }, [isReady, query.get("record"), ...answers.map(({ result }) => result)]);
  const { records, current, hasEarlier, hasLater } = shown.current;
  const kept = filters.map(({ text }) => text);
  // More records leave the reader's place as it is, whereas other filters or another record begin in the middle.
  const placed = useRef();
  useEffect(() => {
    const place = JSON.stringify([current?.id, kept]);
    if (placed.current != place) list.current.querySelector("[aria-current]")?.scrollIntoView({ block: "center" });
    placed.current = place;
  }, [records]);
  const offered = current
    ? [ORIGIN, /^trace_id$/].flatMap((names) => listFilters(current, definition.keys, names))
    : [];
  // A link may spell a condition differently from the one that is offered.
  const conditions = new Map([...offered, ...kept].map((text) => [nameFilter(JSON.parse(text)), text]));
  const more = (hasMore, side) =>
    records.length > 0 && (
      <div class="bar quiet">
        {!hasMore ? (
          `No ${side} records within a day.`
        ) : around < AROUND_MAX ? (
          <button onClick={() => change({ around: around + PAGE_RECORDS }, { isDetail: true })}>
            Show {side} records
          </button>
        ) : (
          `Show the context of one of these records to see ${side} ones.`
        )}
      </div>
    );
  return (
    <Dialog
      name="context"
      title={`Context of the record at ${formatClock(parseTime(time), zone)}`}
      onClose={() => change(NO_CONTEXT)}
    >
      <div class="bar">
        <span class="quiet">The oldest comes first. {offered.length + kept.length > 0 && "Only records with"}</span>
        {[...conditions].map(([name, text]) => (
          <button
            class="chip"
            aria-pressed={kept.includes(text)}
            onClick={() => change({ same: toggle(kept, text) }, { isDetail: true })}
          >
            {name}
          </button>
        ))}
      </div>
      <ErrorMessage error={answers.find(({ error }) => error)?.error} />
      {isReady && !current && (
        <p class="box YELLOW">The record was not found. These are the records around its time.</p>
      )}
      <div class="body" ref={list}>
        {more(hasEarlier, "earlier")}
        <Records {...{ records, source, paths, current }} keys={definition.keys} {...actions} />
        {more(hasLater, "later")}
        <ShownSql title="SQL of the context" statements={statements} />
      </div>
    </Dialog>
  );
}
