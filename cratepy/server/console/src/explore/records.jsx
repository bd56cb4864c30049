// Shows records, one on each line. A line opens to the record's fields.
import { useContext, useMemo, useState } from "preact/hooks";
import { formatValue, plural } from "../format.js";
import { formatClock, Zone } from "../time.js";
import { findIds } from "../traces/ids.js";
import { describeValue, listFields, nameField, readField } from "./fields.js";
import { compileTerms, findMatches } from "./matches.js";
import { quotePath } from "./queries.js";
import { classify, nameSeverity } from "./severity.js";
import { fitLine, showText, splitHighlight } from "./text.js";

const FIELD_CHARS_MAX = 20_000;
const FIELDS_MAX = 500;
const COLUMN_CHARS_MAX = 36;
const MEASURED_RECORDS_MAX = 200;

/** Returns the paths of the columns that follow the time, unless the user chooses others. */
export const listUsualColumns = ({ level, levelNumber, service, text }) =>
  [...new Set([level ?? levelNumber, service, text])].filter(Boolean).map((name) => [name]);

/** Lists fields with their values. With `onFilter`, a value can be made a filter. */
export function Fields({ fields, keys, onFilter }) {
  return (
    <dl class="fields">
      {fields.slice(0, FIELDS_MAX).map((field) => {
        const { text, filter } = describeValue(field, keys);
        const [name, shown] = [nameField(field.path), showText(text, FIELD_CHARS_MAX)];
        return (
          <div>
            <dt title={quotePath(field.path)}>{name}</dt>
            <dd>
              {filter && onFilter ? (
                <>
                  <button
                    class="plain"
                    title="Show only such records"
                    aria-label={`Only ${name} = ${shown}`}
                    onClick={() => onFilter(filter)}
                  >
                    {shown || "''"}
                  </button>
                  <button
                    class="plain action"
                    aria-label={`Exclude ${name} = ${shown}`}
                    onClick={() => onFilter({ ...filter, isExcluded: true })}
                  >
                    Exclude
                  </button>
                </>
              ) : (
                shown
              )}
            </dd>
          </div>
        );
      })}
      {fields.length > FIELDS_MAX && (
        <div>
          <dt>…</dt>
          <dd>{plural(fields.length - FIELDS_MAX, "more field")}</dd>
        </div>
      )}
    </dl>
  );
}

const readColumn = (record, name) => readField(record, [name]).value;

/** Returns what a record shows in a column. A severity without a name gets that of its number. */
function readCell(record, { path, isLevel }, source, keys) {
  const { text } = describeValue(readField(record, path), keys);
  const isNamed = isLevel && (!text || path[0] == source.levelNumber);
  return (isNamed && nameSeverity(readColumn(record, source.levelNumber))) || text;
}

/** Returns the split text of a record's message, or of its other values if it has none. */
function splitMessage(record, source, hasMessage) {
  if (hasMessage && record.marked) return splitHighlight(record.marked);
  const message = hasMessage && readColumn(record, source.text);
  if (message) return [message];
  const others = listFields(record).filter(
    ({ path }) => ![source.time, source.level, source.service].includes(path[0]),
  );
  return [others.map(({ path, value, type }) => `${path.at(-1)}=${formatValue(value, type)}`).join(" ")];
}

const mark = (parts) => parts.map((part, index) => (index % 2 ? <mark>{part}</mark> : part));

function Record({ record, source, layout, matches, isCurrent, keys, onFilter, onContext, onTrace }) {
  const [isOpen, setOpen] = useState(false);
  const zone = useContext(Zone);
  const [time, level, number] = [source.time, source.level, source.levelNumber].map((name) => readColumn(record, name));
  const fields = isOpen ? listFields(record) : [];
  const { trace, span } = findIds(fields.map(({ path, value }) => [path.join("."), value]));
  const clock = useMemo(() => formatClock(time, zone), [time, zone]);
  return (
    <details
      class={`record ${classify(source.level, level, number)}`}
      aria-current={isCurrent ? "true" : null}
      onToggle={(event) => setOpen(event.target.open)}
    >
      <summary>
        <time>{clock}</time>
        {layout.map((column) => {
          if (column.isWide) {
            const parts = fitLine(splitMessage(record, source, Boolean(column.path)));
            return <span>{mark(parts)}</span>;
          }
          const Cell = column.isLevel ? "b" : "i";
          return <Cell style={column.style}>{showText(readCell(record, column, source, keys))}</Cell>;
        })}
        {matches.map(({ path, parts }) => (
          <small title={`Found in ${nameField(path)}`}>
            {nameField(path.length > 1 ? path.slice(1) : path)}: {mark(parts)}
          </small>
        ))}
      </summary>
      {isOpen && (
        <>
          <div class="bar">
            {onContext && <button onClick={() => onContext(record)}>Show context</button>}
            {onTrace && trace && <button onClick={() => onTrace(trace, span)}>Show trace</button>}
          </div>
          <Fields fields={fields} keys={keys} onFilter={onFilter} />
        </>
      )}
    </details>
  );
}

/** Returns the columns with their widths. The message takes the remaining room, and a summary stands in for it. */
function layOut(records, source, paths, keys, hasHeadings) {
  const measured = records.slice(0, MEASURED_RECORDS_MAX);
  const layout = paths.map((path) => {
    const is = (name) => path.length == 1 && path[0] == name;
    const isLevel = is(source.level ?? source.levelNumber);
    if (is(source.text) && !isLevel && !is(source.service)) return { path, isWide: true };
    const lengths = measured.map((record) => showText(readCell(record, { path, isLevel }, source, keys)).length);
    const chars = Math.min(COLUMN_CHARS_MAX, Math.max(hasHeadings ? nameField(path).length + 2 : 0, ...lengths));
    return { path, isLevel, style: { flexBasis: `${chars + 0.5}ch` } };
  });
  const lacksMessage = [undefined, source.level, source.service].includes(source.text);
  return lacksMessage ? [...layout, { isWide: true }] : layout;
}

/**
 * `paths` are the columns after the time. With `onRemove` they get a heading. `current` is a record to mark.
 * With a `search`, a line also shows the fields in which it was found.
 */
export function Records({ records, source, paths = listUsualColumns(source), current, search, onRemove, ...shared }) {
  const matches = useMemo(() => {
    const terms = compileTerms(search);
    return records.map((record) => findMatches(record, terms, source, paths));
  }, [records, search, JSON.stringify(paths)]);
  const layout = layOut(records, source, paths, shared.keys, Boolean(onRemove));
  return (
    <div class="records">
      {onRemove && (
        <div class="headings">
          <div class="time">{nameField([source.time])}</div>
          {layout.map(({ path, isWide, style }) => (
            <div class={isWide ? "rest" : null} style={style}>
              {path && (
                <button
                  class="plain"
                  title="Remove this column"
                  aria-label={`Remove the column ${nameField(path)}`}
                  onClick={() => onRemove(path)}
                >
                  {nameField(path)} ×
                </button>
              )}
            </div>
          ))}
        </div>
      )}
      {records.map((record, index) => (
        <Record
          key={record.key}
          {...{ record, source, layout }}
          matches={matches[index]}
          isCurrent={record == current}
          {...shared}
        />
      ))}
    </div>
  );
}
