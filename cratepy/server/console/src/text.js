// Values as text, for the page and for exports.
import { Exact } from "./api.js";

export const isTime = (type) => [11, 15, 24].includes(type);
export const isNumber = (type) => [2, 6, 7, 8, 9, 10, 22].includes(type);
export const count = (number) => number?.toLocaleString("en", { maximumFractionDigits: 1 }) ?? "";
export const plural = (number, word) => `${count(number)} ${word}${number == 1 ? "" : "s"}`;
export const quoted = (...names) => names.map((name) => `"${name.replaceAll('"', '""')}"`).join(".");

export function bytes(size) {
  const power = Math.floor(Math.log2(size || 1) / 10);
  return size == null ? "" : `${count(size / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

export function shown(value, type) {
  if (isTime(type) && Math.abs(value) <= 8.64e15)
    return new Date(+value).toISOString().replace(type == 24 ? /T.*/ : "", "");
  return typeof value == "object" && !(value instanceof Exact) ? JSON.stringify(value) : String(value);
}

/** A text that a spreadsheet would compute gets an apostrophe. */
export function csv({ cols, col_types, rows }) {
  function cell(value, type) {
    if (value == null || isNumber(type)) return value;
    return `"${shown(value, type)
      .replace(/^(?=\s*[=+\-@]|[\t\r\n])/, "'")
      .replaceAll('"', '""')}"`;
  }
  const lines = [
    cols.map((name) => cell(name)),
    ...rows.map((row) => row.map((value, place) => cell(value, col_types[place]))),
  ];
  return "\ufeff" + lines.map((line) => line.join(",") + "\r\n").join("");
}

const TOKEN =
  /--.*|\/\*[^]*?\*\/|[eE]'(?:\\[^]|''|[^'])*'|'[^']*'|"[^"]*"|(\$(?:[a-zA-Z_]\w*)?\$)[^]*?\1|['"][^]*|[\w$]+|\S/g;

/** The statements of a script, without the comments before them. */
export function statements(script) {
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
