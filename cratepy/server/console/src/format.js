// Formats values for display and export, and splits scripts into statements.
import { ExactNumber } from "./api.js";

/** The names of the types, by the ids that /_sql reports. */
const TYPE_NAMES = {
  0: "undefined",
  2: "byte",
  3: "boolean",
  4: "text",
  5: "ip",
  6: "double precision",
  7: "real",
  8: "smallint",
  9: "integer",
  10: "bigint",
  11: "timestamptz",
  12: "object",
  13: "geo_point",
  14: "geo_shape",
  15: "timestamp",
  16: "object",
  17: "interval",
  18: "record",
  19: "regproc",
  20: "timetz",
  21: "oidvector",
  22: "numeric",
  23: "regclass",
  24: "date",
  25: "bit",
  26: "json",
  27: "character",
  28: "float_vector",
  29: "uuid",
  30: "regtype",
};

export const TIMESTAMPTZ = 11;

export const typeName = (type) => (Array.isArray(type) ? `${typeName(type[1])}[]` : (TYPE_NAMES[type] ?? ""));
export const isTime = (type) => [11, 15, 24].includes(type);
export const isNumber = (type) => [2, 6, 7, 8, 9, 10, 22].includes(type);
export const formatNumber = (number) => number?.toLocaleString("en", { maximumFractionDigits: 1 }) ?? "";
export const plural = (number, word) => `${formatNumber(number)} ${word}${number == 1 ? "" : "s"}`;
export const quoteName = (...names) => names.map((name) => `"${name.replaceAll('"', '""')}"`).join(".");

/** Quotes a name only if SQL could read it differently without quotes. */
export const quoteIfNeeded = (name, keywords) =>
  /^[a-z_][a-z\d_]*$/.test(name) && !keywords.has(name) ? name : quoteName(name);

/** Formats milliseconds since 1970 as a time in UTC, to the second. */
export const formatTime = (ms) => new Date(ms).toISOString().replace(/T(.*)\..*/, " $1 UTC");

export function formatBytes(size) {
  const power = Math.floor(Math.log2(size || 1) / 10);
  return size == null ? "" : `${formatNumber(size / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

/** Formats milliseconds since 1970 in ISO 8601. A fraction is read from its digits, because a Date would cut it off. */
function formatTimestamp(value) {
  const [whole, fraction = ""] = String(value).split(".");
  const micros = BigInt(whole + fraction.padEnd(3, "0").slice(0, 3));
  const rest = ((micros % 1000n) + 1000n) % 1000n;
  const text = new Date(Number((micros - rest) / 1000n)).toISOString();
  return rest ? text.replace("Z", `${String(rest).padStart(3, "0")}Z`) : text;
}

/** Replaces a time, or the times in an array, by text. Other values are returned unchanged. */
export function formatTimes(value, type) {
  if (Array.isArray(type) && Array.isArray(value)) return value.map((element) => formatTimes(element, type[1]));
  if (value == null || !isTime(type) || !(Math.abs(value) <= 8.64e15)) return value;
  return formatTimestamp(value).replace(type == 24 ? /T.*/ : "", "");
}

export function formatValue(given, type) {
  const value = formatTimes(given, type);
  return typeof value == "object" && !(value instanceof ExactNumber) ? JSON.stringify(value) : String(value);
}

/** Returns a result as CSV. A string that a spreadsheet would run as a formula is prefixed with an apostrophe. */
export function toCsv({ cols, col_types, rows }) {
  function cell(value, type) {
    // A key of an object has no type of its own.
    const isUntypedNumber = type == null && (typeof value == "number" || value instanceof ExactNumber);
    if (value == null || isNumber(type) || isUntypedNumber) return value;
    return `"${formatValue(value, type)
      .replace(/^(?=\s*[=+\-@]|[\t\r\n])/, "'")
      .replaceAll('"', '""')}"`;
  }
  const lines = [
    cols.map((name) => cell(name)),
    ...rows.map((row) => row.map((value, index) => cell(value, col_types[index]))),
  ];
  return "\ufeff" + lines.map((line) => line.join(",") + "\r\n").join("");
}

const TOKEN =
  /--.*|\/\*[^]*?\*\/|[eE]'(?:\\[^]|''|[^'])*'|'[^']*'|"[^"]*"|(\$(?:[a-zA-Z_]\w*)?\$)[^]*?\1|['"][^]*|[\w$]+|\S/g;

/** Splits a script into statements, and drops the comments before each. */
export function splitStatements(script) {
  const found = [];
  let start = null;
  for (const { 0: token, index } of script.matchAll(TOKEN)) {
    if (token == ";") {
      if (start != null) found.push(script.slice(start, index));
      start = null;
    } else if (!/^(--|\/\*)/.test(token)) start ??= index;
  }
  return start == null ? found : [...found, script.slice(start)];
}

/** Replaces the words of a statement that are keys of `words`, except inside quotes and comments. */
export const replaceWords = (text, words) =>
  text.replace(TOKEN, (token) => (Object.hasOwn(words, token) ? words[token] : token));
