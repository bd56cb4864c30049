// Sends the console's requests.
import { useEffect, useState } from "preact/hooks";
import {
  encodePassword,
  endRefusedLogin,
  forgetCredentials,
  keepKey,
  keepPassword,
  KEY_HEADER,
  readCredentials,
} from "./credentials.js";

const ROWS_MAX = 10_000;
const CHARS_MAX = 32_000_000;
const POLL_MS = 3000;
const POLL_TIMEOUT_MS = 20_000;
const LOGOUT_TIMEOUT_MS = 5000;
export const SYSTEM_SCHEMAS = ["sys", "information_schema", "pg_catalog"];
export const NOT_FROM_CONSOLE = "stmt NOT LIKE 'SELECT /* console */%' AND stmt NOT LIKE 'SHOW /* console */%'";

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

async function send(url, { headers, credentials = readCredentials(), ...options }) {
  const response = await fetch(url, {
    ...options,
    headers: { "X-Requested-With": "cratepy-console", ...credentials, ...headers },
  }).catch((error) => {
    throw error.name == "AbortError"
      ? error
      : new Error("This node does not answer. You can open the console on any other node.");
  });
  if (response.ok) return response;
  const text = await response.text();
  const given = text.startsWith("{") ? JSON.parse(text).error : text;
  const { message, code, position } = given?.message ? given : { message: given };
  const error = Object.assign(new Error(message), { status: response.status, code, position });
  // A missing privilege has the status 401 too, but comes with a code.
  if (error.status == 401 && !code) endRefusedLogin(credentials, error);
  throw error;
}

/** Exchanges a password for a login. Where the cluster cannot store one, each request sends the password instead. */
export async function logIn(user, password) {
  const credentials = encodePassword(user, password);
  try {
    const { key } = await (await send("_login", { method: "POST", credentials })).json();
    if (key) return keepKey(key);
  } catch (error) {
    // A load balancer may have chosen a node that is too old for this route.
    if (![404, 405].includes(error.status)) throw error;
  }
  keepPassword(credentials);
}

/** Revokes the login. If no node answers, forgetting the key still makes the cookie useless. */
export async function logOut() {
  const credentials = readCredentials();
  forgetCredentials();
  const signal = AbortSignal.timeout(LOGOUT_TIMEOUT_MS);
  if (credentials[KEY_HEADER]) await send("_login", { method: "DELETE", credentials, signal }).catch(() => null);
}

/** Returns the JSON reply of a route. The parameters that have a value are sent as a form, because they may be long. */
export async function askRoute(path, parameters, signal) {
  const body = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value != null));
  return (await send(path, { method: "POST", body, signal })).json();
}

const post = (url, type, body, signal) =>
  send(url, { method: "POST", headers: { "Content-Type": type }, body, signal });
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
