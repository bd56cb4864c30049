// Splits the histogram by the most frequent values of a field, and shows the legend, whose entries make filters.
import { useMemo } from "preact/hooks";
import { formatNumber } from "../format.js";
import { describeField, nameField, readTopValues } from "./fields.js";
import { LEVEL_COLORS } from "./histogram.jsx";
import { splitCountsQuery, topValuesQuery } from "./queries.js";
import { useResult } from "./results.jsx";
import { classify } from "./severity.js";

const VALUES_MAX = 7;
const CHOICES_MAX = 200;
const VALUE_COLORS = ["#2b7de9", "#f2994a", "#1a9e7c", "#8c6be0", "#6cc9e6", "#e884bd", "#9bb83a"];
const [OTHER_COLOR, MISSING_COLOR] = ["#808a96", "#b9c0c9"];

/** Gives each value a color. They go by name, so that they stay when counts change. Only errors are red. */
function addColors(values, path, source) {
  const free = [...VALUE_COLORS];
  const reserved = { error: [LEVEL_COLORS.error], warning: [LEVEL_COLORS.warning] };
  const column = /status(_?code)?$/i.test(path.at(-1)) ? "status" : path[0] == source.level && source.level;
  for (const one of values.toSorted((a, b) => a.text.localeCompare(b.text)))
    one.color = one.isMissing ? MISSING_COLOR : (column && reserved[classify(column, one.text)]?.pop()) || free.shift();
  return values;
}

/** Finds a field's top values in the records of `counts`, and then counts each in the same bars. */
export function useSplit(counts, path, keys) {
  const field = path && counts.result && describeField(path, keys);
  const ranking = field?.isCounted && topValuesQuery(counts.details, field, VALUES_MAX);
  const top = useResult(ranking, counts.asked, { ...counts.details, field });
  const values = useMemo(() => {
    const source = top.details;
    const found = top.result ? readTopValues(top.result, source.field, keys).filter(({ test }) => test) : [];
    return found.length > 0 && addColors(found, source.field.path, source);
  }, [top.result]);
  const counting =
    ranking &&
    values &&
    splitCountsQuery(
      top.details,
      values.map(({ test }) => test),
    );
  const { result, details, error, isLoading } = useResult(counting, top.asked, { ...top.details, values });
  const bars = useMemo(() => {
    if (!result) return null;
    const groups = [...details.values, { text: "(other)", color: OTHER_COLOR }].map((one) => ({ ...one, count: 0 }));
    for (const [, count, index] of result.rows) groups[index].count += count;
    return { ...details, groups, rows: result.rows };
  }, [result]);
  return {
    bars: counting ? bars : null,
    statements: [ranking, counting],
    error: top.error ?? error,
    isLoading: top.isLoading || isLoading,
  };
}

export function Legend({ field, groups, onFilter }) {
  const name = nameField(field.path);
  const [values, other] = [groups.slice(0, -1), groups.at(-1)];
  const exclude = ({ filter }) => ({ ...filter, isExcluded: true });
  const describe = ({ color, text, count }) => (
    <>
      <i class="swatch" style={{ background: color }} /> <span>{text}</span> <small>({formatNumber(count)})</small>
    </>
  );
  return (
    <div class="legend" role="group" aria-label={`Records by ${name}`}>
      {values.map((one) => (
        <div>
          <button
            class="plain"
            title={`Only ${name} = ${one.text}`}
            disabled={!one.filter}
            onClick={() => onFilter(one.filter)}
          >
            {describe(one)}
          </button>
          <button
            class="plain action"
            title="Exclude"
            aria-label={`Exclude ${one.text}`}
            disabled={!one.filter}
            onClick={() => onFilter(exclude(one))}
          >
            −
          </button>
        </div>
      ))}
      {other.count > 0 && (
        <div>
          <button
            class="plain"
            title="Only the other values"
            disabled={!values.every(({ filter }) => filter)}
            onClick={() => onFilter(...values.map(exclude))}
          >
            {describe(other)}
          </button>
        </div>
      )}
    </div>
  );
}

/** Offers the fields, first those that the listed records have. Any other can be chosen in the list of fields. */
export function SplitChoice({ path, fields, keys, source, onSplit }) {
  const offered = fields
    .toSorted((a, b) => b.isPresent - a.isPresent || a.path.length - b.path.length)
    .slice(0, CHOICES_MAX)
    .map((field) => field.path)
    .filter((one) => describeField(one, keys).isCounted);
  const choices = new Map([...offered, ...(path ? [path] : [])].map((one) => [JSON.stringify(one), nameField(one)]));
  return (
    <label>
      Split by{" "}
      <select value={path ? JSON.stringify(path) : ""} onChange={({ target }) => onSplit(target.value)}>
        <option value="">{source.level || source.levelNumber ? "severity" : "nothing"}</option>
        {[...choices].map(([id, name]) => (
          <option value={id}>{name}</option>
        ))}
      </select>
    </label>
  );
}
