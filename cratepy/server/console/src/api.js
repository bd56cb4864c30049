// Sends the console's requests to /_sql and /_upload. The password is kept in memory only, and no cookie is set, so
// another site cannot act as the user.
import { useEffect, useState } from "preact/hooks";

const ROWS_MAX = 10_000;
const CHARS_MAX = 32_000_000;
const POLL_MS = 3000;
const POLL_TIMEOUT_MS = 20_000;
export const SYSTEM_SCHEMAS = ["sys", "information_schema", "pg_catalog"];
export const NOT_FROM_CONSOLE = "stmt NOT LIKE 'SELECT /* console */%' AND stmt NOT LIKE 'SHOW /* console */%'";

const headers = { "X-Requested-With": "cratepy-console" };

export function setCredentials(user, password) {
  headers.Authorization = "Basic " + btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)));
}

/** Holds the digits of a number that JavaScript would round. */
export class ExactNumber {
  constructor(text) {
    this.text = text;
  }
  toString() {
    return this.text;
  }
  toJSON() {
    return JSON.rawJSON(this.text);
  }
}

const keepDigits = (_, value, context) =>
  typeof value == "number" && context?.source.length > 15 && String(value) != context.source
    ? new ExactNumber(context.source)
    : value;

export const parseJson = (text) => JSON.parse(text, keepDigits);

/** Reads a reply up to the row and size limits. Closing the connection there cancels the statement. */
async function readBounded(response, rowsMax) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "",
    depth = 0,
    inRows = false,
    rows = 0,
    end = 0,
    inString = false,
    escaped = false;
  for (let chunk; !(chunk = await reader.read()).done; text += chunk.value) {
    for (let at = 0; at < chunk.value.length; at++) {
      const char = chunk.value[at];
      if (escaped) escaped = false;
      else if (char == '"') inString = !inString;
      else if (inString) escaped = char == "\\";
      else if (char == "]" && --depth == 1) end = text.length + at + 1;
      else if (char == "[" && ++depth == 1) inRows = (text + chunk.value.slice(0, at)).endsWith('"rows":');
      else if (char == "[" && depth == 2 && inRows && (++rows > rowsMax || end > CHARS_MAX)) {
        reader.cancel();
        return (text + chunk.value).slice(0, end) + '],"isTruncated":true}';
      }
    }
  }
  return text;
}

async function post(url, type, body, signal) {
  const response = await fetch(url, {
    method: "POST",
    headers: { ...headers, "Content-Type": type },
    signal,
    body,
  }).catch((error) => {
    throw error.name == "AbortError"
      ? error
      : new Error("This node does not answer. You can open the console on any other node.");
  });
  if (response.ok) return response;
  const text = await response.text();
  const error = text.startsWith("{") ? JSON.parse(text).error : { message: text };
  throw Object.assign(new Error(error.message), {
    status: response.status,
    code: error.code,
    position: error.position,
  });
}

const postStatement = (stmt, args, signal, flags) =>
  post(`_sql?${flags}`, "application/json", JSON.stringify({ stmt, args }), signal);
const readResult = async (response, rowsMax = ROWS_MAX) => parseJson(await readBounded(response, rowsMax));

/** Runs a statement that the user has entered. */
export const run = (stmt, args, signal, rowsMax) =>
  postStatement(stmt, args, signal, "types&refresh&early_warnings").then((response) => readResult(response, rowsMax));

/** Sends a file to a table. `options` are those of /_upload. */
export const upload = (table, file, options, signal) =>
  post(
    `_upload/${encodeURIComponent(table)}?${new URLSearchParams(options)}`,
    "application/octet-stream",
    file,
    signal,
  ).then(readResult);

/** Runs one of the console's own queries, and returns its rows as objects. */
export async function select(stmt, args) {
  const response = await postStatement(
    stmt.replace(" ", " /* console */ "),
    args,
    AbortSignal.timeout(POLL_TIMEOUT_MS),
    "",
  );
  const { cols, rows } = await response.json();
  return rows.map((row) => Object.fromEntries(cols.map((name, index) => [name, row[index]])));
}

/** Repeats a query while the page is visible. An error discards the rows, because they would look current. */
export function useRows(stmt, args = [], intervalMs = POLL_MS) {
  const [state, setState] = useState({});
  useEffect(() => {
    let timer, isStopped;
    async function poll() {
      if (!document.hidden) {
        const next = await select(stmt, args).then(
          (rows) => ({ rows }),
          (error) => ({ error }),
        );
        if (isStopped) return;
        setState(next);
      }
      timer = setTimeout(poll, intervalMs);
    }
    setState({});
    if (stmt) poll();
    return () => {
      isStopped = true;
      clearTimeout(timer);
    };
  }, [stmt, ...args]);
  return state;
}
