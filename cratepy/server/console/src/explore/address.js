// Reads the state of the Explore view from its URL. Anyone can write a URL, so what cannot be read is left out.

export const RANGES = {
  "5m": 300,
  "15m": 900,
  "1h": 3600,
  "6h": 21_600,
  "24h": 86_400,
  "7d": 604_800,
  "30d": 2_592_000,
};
export const TIME_MIN_MS = -62_135_596_800_000;
export const TIME_MAX_MS = 253_402_300_799_999;
/** The changes that close the dialogs. */
export const NO_TRACE = { trace: null, span: null };
export const NO_CONTEXT = { context: null, record: null, same: null, around: null };
/** The changes that remove the conditions on traces. */
export const NO_CRITERIA = Object.fromEntries(
  ["service", "operation", "status", "min", "max", "search", "order"].map((name) => [name, null]),
);
export const FIRST_PAGE = { after: null, before: null };
/** The changes that remove what belongs to one table. */
export const NO_TABLE = {
  ...NO_TRACE,
  ...NO_CONTEXT,
  ...Object.fromEntries(
    ["time", "text", "filter", "field", "column", "split", "limit", "sql"].map((name) => [name, null]),
  ),
};

/** Returns the view and the parameters in the fragment of a URL. Services is a mode of Explore with its own address. */
export function readAddress(hash) {
  const [, view, parameters] = hash.match(/^#?([^?]*)\??(.*)/s);
  const query = new URLSearchParams(parameters);
  if (view == "services") query.set("mode", "services");
  return { view, query };
}

/** Returns the fragment of a URL for the parameters of Explore. */
export function writeAddress(query) {
  if (query.get("mode") != "services") return `#explore?${query}`;
  return `#services?${new URLSearchParams([...query].filter(([name]) => name != "mode"))}`;
}

/** Reads a time in ISO 8601. One without an offset is in UTC, so that a link means the same everywhere. */
export const parseTime = (text) => Date.parse(text?.replace(/^([\d-]+)[T ]([\d:.]+)$/, "$1T$2Z"));

export const clampTime = (ms) => Math.min(TIME_MAX_MS, Math.max(TIME_MIN_MS, ms));

/** Returns the times that a URL asks for: fixed ones, or a range that ends now. */
export function readRange(query) {
  const [from, to] = ["from", "to"].map((name) => parseTime(query.get(name)));
  if (from >= TIME_MIN_MS && from < to && to <= TIME_MAX_MS) return { from, to };
  const name = Object.hasOwn(RANGES, query.get("range")) ? query.get("range") : "15m";
  const now = Math.ceil(Date.now() / 1000) * 1000;
  return { name, from: now - RANGES[name] * 1000, to: now };
}

/** Returns the changes that choose a fixed range. */
export function writeRange(from, to) {
  const [first, last] = [from, to].map((ms) => new Date(clampTime(ms)).toISOString());
  return { from: first, to: last, range: null, live: null };
}

/** Returns a parameter as a whole number within bounds. */
export const readCount = (query, name, least, most) =>
  Math.min(most, Math.max(least, Math.floor(query.get(name)) || 0));

const isPath = (path) => Array.isArray(path) && path.length > 0 && path.every((key) => typeof key == "string");

function readJson(query, name) {
  return [...new Set(query.getAll(name))].flatMap((text) => {
    try {
      return [{ text, parsed: JSON.parse(text) }];
    } catch {
      return [];
    }
  });
}

/** Returns the filters in a parameter, each as {path, value, isExcluded, isJson, isText, text}. Null is no value. */
export const readFilters = (query, name) =>
  readJson(query, name).flatMap(({ text, parsed }) => {
    const { path, value, isExcluded, isJson, isText } = parsed ?? {};
    const isValid = isPath(path) && (value === null || /string|number|boolean/.test(typeof value));
    return isValid ? [{ path, value, isExcluded: Boolean(isExcluded), isJson, isText, text }] : [];
  });

/** Returns the paths of fields in a parameter. A path is a column's name, followed by keys. */
export const readPaths = (query, name) =>
  readJson(query, name)
    .map(({ parsed }) => parsed)
    .filter(isPath);

/** Returns the place of a record in a parameter, which is its time and two keys, or undefined. */
export const readPlaceIn = (query, name) =>
  readPaths(query, name).find((texts) => texts.length == 3 && parseTime(texts[0]) >= TIME_MIN_MS);

/** Returns a list without an item if it has it, and else with it. */
export const toggle = (items, item) => (items.includes(item) ? items.filter((one) => one != item) : [...items, item]);
