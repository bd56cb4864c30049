// Lists the fields of a log. A field opens to its most frequent values, and can be shown as a column.
import { useMemo, useState } from "preact/hooks";
import { parseJson } from "../api.js";
import { ErrorMessage } from "../components.jsx";
import { formatNumber, plural } from "../format.js";
import { readPaths, toggle } from "./address.js";
import { describeValue, listFields, nameField } from "./fields.js";
import { keepNewest } from "./histogram.jsx";
import { JSON_SAMPLE_ROWS, quotePath, topValuesQuery } from "./queries.js";
import { useResult } from "./results.jsx";
import { showText } from "./text.js";

const VALUES_MAX = 10;
/** Values are counted in the newest bars of the histogram that have this many records. Sorting would cost more. */
const COUNTED_RECORDS = 250_000;
const OPEN_MAX = 8;
const LISTED_MAX = 200;
const SCANNED_RECORDS_MAX = 200;

function TopValues({ path, counts, keys, onFilter }) {
  const type = keys.get(quotePath(path))?.type;
  const isJson = path.length > 1 && (!type || /object/.test(type));
  const isCounted = !/array|geo|vector|json|timestamp/i.test(type);
  const source = isCounted && counts.result && keepNewest(counts, isJson ? JSON_SAMPLE_ROWS : COUNTED_RECORDS);
  const all = counts.result?.rows.reduce((sum, [, count]) => sum + count, 0);
  const statement = source && topValuesQuery(source, { path, isJson }, VALUES_MAX);
  const { result, error, details } = useResult(statement, counts.asked, { all });
  if (counts.error) return null;
  if (!isCounted) return <p class="quiet">The values of this type are not counted.</p>;
  if (!result) return error ? <ErrorMessage error={error} /> : <p class="quiet">Loading…</p>;
  const [, , total = 0, groups = 0] = result.rows[0] ?? [];
  const isPart = total < details.all;
  const name = nameField(path);
  return (
    <div class="values" role="group" aria-label={`Top values of ${name}`}>
      {result.rows.map(([given, count]) => {
        const value = isJson && given != null ? parseJson(given) : given;
        const described = describeValue({ path, value, type: isJson ? null : result.col_types[0] }, keys);
        const filter = value == null && isJson ? { ...described.filter, isJson } : described.filter;
        // A key without a type can hold both 1 and "1".
        const isQuoted = isJson && typeof value == "string" && /^(-?[\d.]+|true|false)$/.test(value);
        const text = value == null ? "(no value)" : showText(isQuoted ? given : described.text) || "''";
        return (
          <div style={{ "--share": `${(100 * count) / total}%` }}>
            <button
              class={value == null ? "plain quiet" : "plain"}
              title={text}
              aria-label={`Only ${name} = ${text}`}
              disabled={!filter}
              onClick={() => onFilter(filter)}
            >
              {text}
            </button>
            <span title={`${formatNumber((100 * count) / total)} %`}>{formatNumber(count)}</span>
            <button
              class="plain action"
              title="Exclude"
              aria-label={`Exclude ${name} = ${text}`}
              disabled={!filter}
              onClick={() => onFilter({ ...filter, isExcluded: true })}
            >
              −
            </button>
          </div>
        );
      })}
      <small>
        {groups > VALUES_MAX ? `The top ${VALUES_MAX} of ${formatNumber(groups)}` : "Counted"} in{" "}
        {isPart && (isJson ? "a sample of " : "the newest ")}
        {plural(Number(total), "record")}
      </small>
    </div>
  );
}

/** Returns the fields that the records have, and the table's other fields, each as {id, name, path} in order of name. */
function collectFields(records, source, keys) {
  const describe = (path) => [JSON.stringify(path), { id: JSON.stringify(path), name: nameField(path), path }];
  const found = records.slice(0, SCANNED_RECORDS_MAX).flatMap(listFields);
  const present = new Map(found.map(({ path }) => describe(path)));
  const declared = [...keys.values()].filter(({ path, type }) => type != "object" && source.columns.includes(path[0]));
  const all = new Map([...declared.map(({ path }) => describe(path)), ...present]);
  all.delete(JSON.stringify([source.time]));
  return [...all.values()]
    .map((field) => ({ ...field, isPresent: present.has(field.id) }))
    .sort((a, b) => a.name.localeCompare(b.name));
}

/** `paths` are the columns that are shown, and `onColumn` adds or removes one. `counts` are the histogram's. */
export function FieldList({ records, source, keys, paths, query, counts, change, onColumn, onFilter }) {
  const [word, setWord] = useState("");
  const fields = useMemo(() => collectFields(records, source, keys), [records, keys]);
  const [shown, open] = [paths, readPaths(query, "field").slice(-OPEN_MAX)].map((some) =>
    some.map((path) => JSON.stringify(path)),
  );
  const matching = fields.filter(({ name }) => name.toLowerCase().includes(word.toLowerCase()));
  const isFirst = ({ id, isPresent }) => word || isPresent || shown.includes(id) || open.includes(id);
  const others = matching.filter((field) => !isFirst(field));
  const list = (some) => (
    <>
      <ul>
        {some.slice(0, LISTED_MAX).map(({ id, name, path }) => (
          <li key={id}>
            <input
              type="checkbox"
              title="Show as a column"
              aria-label={`Show ${name} as a column`}
              checked={shown.includes(id)}
              onChange={() => onColumn(path)}
            />
            <button
              class="plain"
              aria-expanded={open.includes(id)}
              onClick={() => change({ field: toggle(open, id) }, { isDetail: true })}
            >
              {name}
            </button>
            {open.includes(id) && <TopValues {...{ path, counts, keys, onFilter }} />}
          </li>
        ))}
      </ul>
      {some.length > LISTED_MAX && (
        <small>Type a name to find the other {formatNumber(some.length - LISTED_MAX)}.</small>
      )}
    </>
  );
  return (
    <section class="side" aria-label="Fields">
      <input
        type="search"
        aria-label="Find a field"
        placeholder="Find a field"
        value={word}
        onInput={(event) => setWord(event.target.value)}
      />
      {list(matching.filter(isFirst))}
      {others.length > 0 && (
        <details>
          <summary>{plural(others.length, "other field")}</summary>
          {list(others)}
        </details>
      )}
    </section>
  );
}
