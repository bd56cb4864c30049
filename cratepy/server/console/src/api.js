// Everything the page knows comes from /_sql. The password is kept in memory only, and there is no cookie for another site to use.
import { useEffect, useState } from "preact/hooks";

const ROWS_MAX = 10_000;
const CHARS_MAX = 32_000_000;
const POLL_MS = 3000;
const POLL_TIMEOUT_MS = 20_000;
export const USERS_SCHEMAS = "table_schema NOT IN ('sys', 'information_schema', 'pg_catalog')";
export const NOT_OURS = "stmt NOT LIKE 'SELECT /* console */%'";

const headers = { "Content-Type": "application/json", "X-Requested-With": "cratepy-console" };

export function setCredentials(user, password) {
  headers.Authorization = "Basic " + btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)));
}

/** A number that JavaScript would round. */
export class Exact {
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

const exactly = (_, value, context) =>
  typeof value == "number" && context?.source.length > 15 && String(value) != context.source
    ? new Exact(context.source)
    : value;

/** Reads no more of a result than the page can hold. To hang up ends the statement. */
async function bounded(response) {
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
      else if (char == "[" && depth == 2 && inRows && (++rows > ROWS_MAX || end > CHARS_MAX)) {
        reader.cancel();
        return (text + chunk.value).slice(0, end) + '],"isCut":true}';
      }
    }
  }
  return text;
}

async function post(stmt, args, signal, flags) {
  const response = await fetch(`_sql?${flags}`, {
    method: "POST",
    headers,
    signal,
    body: JSON.stringify({ stmt, args }),
  }).catch((error) => {
    throw error.name == "AbortError"
      ? error
      : new Error("This node does not answer. Every other node has the same console.");
  });
  if (response.ok) return response;
  const text = await response.text();
  const error = text.startsWith("{") ? JSON.parse(text).error : { message: text };
  throw Object.assign(new Error(error.message), { status: response.status, code: error.code });
}

/** A statement of the user. */
export const run = async (stmt, args, signal) =>
  JSON.parse(await bounded(await post(stmt, args, signal, "types&refresh&early_warnings")), exactly);

/** A query of the page: rows as objects. */
export async function select(stmt, args) {
  const response = await post(
    stmt.replace("SELECT", "SELECT /* console */"),
    args,
    AbortSignal.timeout(POLL_TIMEOUT_MS),
    "",
  );
  const { cols, rows } = await response.json();
  return rows.map((row) => Object.fromEntries(cols.map((name, place) => [name, row[place]])));
}

/** Asks again and again while the page is looked at. After an error there are no rows: old ones would look like the truth. */
export function useRows(stmt, args = []) {
  const [state, setState] = useState({});
  useEffect(() => {
    let timer, isOver;
    async function poll() {
      if (!document.hidden) {
        const next = await select(stmt, args).then(
          (rows) => ({ rows }),
          (error) => ({ error }),
        );
        if (isOver) return;
        setState(next);
      }
      timer = setTimeout(poll, POLL_MS);
    }
    setState({});
    if (stmt) poll();
    return () => {
      isOver = true;
      clearTimeout(timer);
    };
  }, [stmt, ...args]);
  return state;
}
