// Lists the fields of a log. A field opens to its most frequent values, and can be shown as a column.
import { useMemo, useState } from "preact/hooks";
import { ErrorMessage } from "../components.jsx";
import { formatNumber, plural } from "../format.js";
import { readPaths, toggle } from "./address.js";
import { describeField, nameField, readTopValues } from "./fields.js";
import { keepNewest } from "./histogram.jsx";
import { addFields, useSampledKeys } from "./known-fields.js";
import { JSON_SAMPLE_ROWS, topValuesQuery } from "./queries.js";
import { useResult } from "./results.jsx";

const VALUES_MAX = 10;
/** Values are counted in the newest bars of the histogram that have this many records. Sorting would cost more. */
const COUNTED_RECORDS = 250_000;
const OPEN_MAX = 8;
const LISTED_MAX = 200;

function TopValues({ path, counts, keys, onFilter, onSplit }) {
  const field = describeField(path, keys);
  const { isJson, isCounted } = field;
  const source = isCounted && counts.result && keepNewest(counts, isJson ? JSON_SAMPLE_ROWS : COUNTED_RECORDS);
  const all = counts.result?.rows.reduce((sum, [, count]) => sum + count, 0);
  const statement = source && topValuesQuery(source, field, VALUES_MAX);
  const { result, error, details } = useResult(statement, counts.asked, { all });
  if (counts.error) return null;
  if (!isCounted) return <p class="quiet">The values of this type are not counted.</p>;
  if (!result) return error ? <ErrorMessage error={error} /> : <p class="quiet">Loading…</p>;
  const [, , total = 0, groups = 0] = result.rows[0] ?? [];
  const isPart = total < details.all;
  const name = nameField(path);
  return (
    <div class="values" role="group" aria-label={`Top values of ${name}`}>
      {readTopValues(result, field, keys).map(({ text, count, isMissing, filter }) => (
        <div style={{ "--share": `${(100 * count) / total}%` }}>
          <button
            class={isMissing ? "plain quiet" : "plain"}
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
      ))}
      <small>
        {groups > VALUES_MAX ? `The top ${VALUES_MAX} of ${formatNumber(groups)}` : "Counted"} in{" "}
        {isPart && (isJson ? "a sample of " : "the newest ")}
        {plural(Number(total), "record")}
      </small>
      <button class="plain action" onClick={() => onSplit(JSON.stringify(path))}>
        Split the histogram
      </button>
    </div>
  );
}

/** `paths` are the columns that are shown, and `onColumn` adds or removes one. `counts` are the histogram's. */
export function FieldList({ fields: known, source, keys, paths, query, counts, change, onColumn, onFilter, onSplit }) {
  const [word, setWord] = useState("");
  const sampled = useSampledKeys(source, word);
  const opened = readPaths(query, "field").slice(-OPEN_MAX);
  const [shown, open] = [paths, opened].map((some) => some.map((path) => JSON.stringify(path)));
  // A rare key stays in the list while it is in use.
  const used = [...paths, ...opened].filter((path) => path.length > 1 && source.columns.includes(path[0]));
  const fields = useMemo(() => addFields(known, [...used, ...(sampled ?? [])]), [known, sampled, JSON.stringify(used)]);
  const matching = fields.filter(({ name }) => name.toLowerCase().includes(word.toLowerCase()));
  const isFirst = (field) => word || field.isPresent || isUsed(field);
  const isUsed = ({ id }) => shown.includes(id) || open.includes(id);
  const others = matching.filter((field) => !isFirst(field));
  const list = (some) => (
    <>
      <ul>
        {some
          .filter((field, index) => index < LISTED_MAX || field.path.length == 1 || isUsed(field))
          .map(({ id, name, path }) => (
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
              {open.includes(id) && <TopValues {...{ path, counts, keys, onFilter, onSplit }} />}
            </li>
          ))}
      </ul>
      {some.length > LISTED_MAX && <small>Type a name to find any of the {formatNumber(some.length)}.</small>}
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
