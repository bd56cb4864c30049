// Reads the fields of records, and turns their values into filters. A field is a column or a key of an object.
import { ExactNumber } from "../api.js";
import { formatValue, isTime, TIMESTAMPTZ, typeName } from "../format.js";
import { quotePath } from "./queries.js";
import { LINE_CHARS_MAX, showText } from "./text.js";

export const isObject = (value) =>
  value != null && typeof value == "object" && !Array.isArray(value) && !(value instanceof ExactNumber);
export const nameField = (path) => showText(path.join("."));

/** Returns each value below a path that is not NULL or an object, as {path, value, type}. */
export function flatten(path, value, type) {
  if (value == null) return [];
  if (typeName(type) == "geo_shape" || !isObject(value)) return [{ path, value, type }];
  return Object.entries(value).flatMap(([key, part]) => flatten([...path, key], part));
}

export const listFields = ({ columns, row, types }) =>
  columns.flatMap((name, index) => flatten([name], row[index], types[index]));

/** Returns a record's field, whose value is null if the record lacks it. */
export function readField({ columns, row, types }, path) {
  const index = columns.indexOf(path[0]);
  const step = (value, key) => (isObject(value) && Object.hasOwn(value, key) ? value[key] : null);
  return { path, value: path.slice(1).reduce(step, row[index]) ?? null, type: path.length > 1 ? null : types[index] };
}

/** Returns the 32-bit FNV-1a hash of a text's UTF-16 units. */
function hash(text) {
  let sum = 0x811c9dc5;
  for (let at = 0; at < text.length; at++) sum = Math.imul(sum ^ text.charCodeAt(at), 0x01000193);
  return (sum >>> 0).toString(36);
}

/**
 * Returns the rows of a result as records. `id` is a hash of the values, by which a link finds a record of any table or
 * view again. `key` also tells equal records apart, so that a record stays open when newer ones arrive.
 */
export function readRecords({ rows, col_types: types }, columns) {
  const repeats = new Map();
  // Columns and keys that are added later are NULL in this record, and must not change its id.
  const sortKeys = (_, value) =>
    value?.constructor == Object
      ? Object.entries(value)
          .filter(([, part]) => part != null)
          .sort(([a], [b]) => (a < b ? -1 : 1))
      : value;
  return rows.map((row) => {
    const values = row.slice(0, columns.length).filter((value) => value != null);
    const id = hash(JSON.stringify(values, sortKeys));
    const key = `${id} ${repeats.set(id, (repeats.get(id) ?? 0) + 1).get(id)}`;
    return { id, key, columns, row, types, marked: row[columns.length] };
  });
}

/** Returns true if a sub-column of this type holds the value. An object can also keep values of other types. */
function fitsKey(value, type) {
  if (!type || /object|array|json|geo/i.test(type)) return false;
  const isNumeric = /^(byte|smallint|integer|bigint|real|double|numeric|timestamp|date)/.test(type);
  const kind = value instanceof ExactNumber ? "number" : typeof value;
  return kind == (isNumeric ? "number" : type == "boolean" ? type : "string");
}

/** Returns a field's text, and the filter that finds its value if there is one. `keys` are the table's sub-columns. */
export function describeValue({ path, value, type: columnType }, keys) {
  if (value == null) return { text: "", filter: { path, value: null } };
  const keyType = keys?.get(quotePath(path))?.type;
  const isJson = path.length > 1 && !fitsKey(value, keyType);
  const type = columnType ?? (!isJson && /^(timestamp|date)/.test(keyType) ? TIMESTAMPTZ : null);
  const text = formatValue(value, type);
  // A quoted number gets the type of its column, whereas 0.1 is a double that no real equals.
  const isQuoted = value instanceof ExactNumber || typeName(type) == "real" || keyType == "real";
  const canFilter = (isQuoted || typeof value != "object") && !isTime(type) && text.length <= LINE_CHARS_MAX;
  const filter = isJson ? { path, value: JSON.stringify(value), isJson } : { path, value: isQuoted ? text : value };
  return { text, filter: canFilter ? filter : null };
}

export function nameFilter({ path, value, isExcluded }) {
  if (value === null) return `${nameField(path)} ${isExcluded ? "exists" : "is missing"}`;
  return `${nameField(path)} ${isExcluded ? "≠" : "="} ${showText(String(value))}`;
}
