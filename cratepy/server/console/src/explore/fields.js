// Reads the fields of records, and turns their values into filters. A field is a column or a key of an object.
import { ExactNumber, parseJson } from "../api.js";
import { formatValue, isTime, TIMESTAMPTZ, typeName } from "../format.js";
import { quotePath } from "./queries.js";
import { LINE_CHARS_MAX, showText } from "./text.js";

/** What `field_text` puts between the values of an array. */
export const VALUE_SEPARATOR = "\f";
const showValues = (text) => showText(text.replaceAll(VALUE_SEPARATOR, ", "));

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

/**
 * Returns how a field is read in all records. A key is read as text, so that values of any type count, unless it was
 * declared with a type that has several spellings of a value. `keys` are the table's columns and sub-columns.
 */
export function describeField(path, keys) {
  const type = keys?.get(quotePath(path))?.type;
  const hasTexts = path.length > 1 && keys?.get(quotePath([path[0]]))?.hasTexts;
  if (hasTexts && !/^(timestamp|date|real|numeric|geo|float_vector)/.test(type))
    return { path, isText: true, isCounted: true };
  const isJson = path.length > 1 && (!type || /object/.test(type));
  return { path, ...(isJson && { isJson }), isCounted: !/array|geo|vector|json|timestamp/i.test(type) };
}

/** Returns a field's text, and the `test` that finds its value if there is one. That is a `filter` if it fits a URL. */
export function describeValue(field, keys) {
  const { path, value } = field;
  const { isText, isJson } = describeField(path, keys);
  const { text, test } =
    value == null
      ? { text: "", test: { path, value: null, isText, isJson } }
      : isText
        ? describeAsText(field)
        : describeByType(field, keys);
  return { text, test, filter: text.length <= LINE_CHARS_MAX ? test : null };
}

function describeAsText({ path, value }) {
  const parts = [value].flat();
  const isJoined = parts.every((one) => typeof one == "string");
  // Within a string, `field_text` replaces its separator.
  const scalar = isJoined
    ? parts.map((one) => one.replaceAll(VALUE_SEPARATOR, "\v")).join(VALUE_SEPARATOR)
    : value instanceof ExactNumber
      ? value.text
      : value;
  return { text: formatValue(value), test: typeof scalar == "object" ? null : { path, value: scalar, isText: true } };
}

function describeByType({ path, value, type: columnType }, keys) {
  const keyType = keys?.get(quotePath(path))?.type;
  const isJson = path.length > 1 && !fitsKey(value, keyType);
  const type = columnType ?? (!isJson && /^(timestamp|date)/.test(keyType) ? TIMESTAMPTZ : null);
  const text = formatValue(value, type);
  // A quoted number gets the type of its column, whereas 0.1 is a double that no real equals.
  const isQuoted = value instanceof ExactNumber || typeName(type) == "real" || keyType == "real";
  const canFilter = (isQuoted || typeof value != "object") && !isTime(type);
  const filter = isJson ? { path, value: JSON.stringify(value), isJson } : { path, value: isQuoted ? text : value };
  return { text, test: canFilter ? filter : null };
}

/** Returns the rows of `topValuesQuery` as {text, count, isMissing, test, filter}. */
export const readTopValues = ({ rows, col_types: types }, { path, isJson, isText }, keys) =>
  rows.map(([given, count]) => {
    const value = isJson && given != null ? parseJson(given) : given;
    // The result of `field_text` is joined already, unlike the value in a record.
    const described =
      isText && value != null
        ? { ...describeValue({ path, value: value.split(VALUE_SEPARATOR) }, keys), text: value }
        : describeValue({ path, value, type: isJson ? null : types[0] }, keys);
    // JSON tells 1 from "1".
    const isQuoted = isJson && typeof value == "string" && /^(-?[\d.]+|true|false)$/.test(value);
    const text = value == null ? "(no value)" : showValues(isQuoted ? given : described.text) || "''";
    return { ...described, text, count, isMissing: value == null };
  });

export function nameFilter({ path, value, isExcluded }) {
  if (value === null) return `${nameField(path)} ${isExcluded ? "exists" : "is missing"}`;
  return `${nameField(path)} ${isExcluded ? "≠" : "="} ${showValues(String(value))}`;
}
