// Completes PromQL: the names of metrics and functions, and the names and values of labels.
import { useMemo } from "preact/hooks";
import { run } from "../api.js";
import { labelsQuery } from "./queries.js";

export const NAMES_MAX = 10_000;
const LISTS_MAX = 100;
const LIST_MS = 20_000;
const MINUTE_MS = 60_000;
const LOOKBACK_MS = 300_000;
const FUNCTIONS =
  `abs absent absent_over_time acos acosh asin asinh atan atanh avg avg_over_time bottomk ceil changes clamp
  clamp_max clamp_min cos cosh count count_over_time count_values day_of_month day_of_week day_of_year days_in_month deg
  delta deriv exp first_over_time floor group histogram_avg histogram_count histogram_fraction histogram_quantile
  histogram_stddev histogram_stdvar histogram_sum hour idelta increase irate label_join label_replace last_over_time ln
  log10 log2 max max_over_time min min_over_time minute month pi predict_linear present_over_time quantile
  quantile_over_time rad rate resets round scalar sgn sin sinh sort sort_desc sqrt stddev stddev_over_time stdvar
  stdvar_over_time sum sum_over_time tan tanh time timestamp topk vector year`.split(/\s+/);
const KEYWORDS = "and bool by group_left group_right ignoring offset on or unless without".split(" ");
const GROUPING = /^(by|without|on|ignoring|group_left|group_right)$/i;
/** A comment, a string that may lack its end, a name or number, an operator of a matcher, or another character. */
const TOKEN = /#.*|(["'])(?:\\[^]|(?!\1)[^\\\n])*(\1)?|`[^`]*(`)?|[\w:.]+|[=!]~|!=|\S/g;

const quoteLabel = (name) => (/^[a-zA-Z_]\w*$/.test(name) ? name : JSON.stringify(name));
const isPlainMetric = (name) => /^[a-zA-Z_:][\w:]*$/.test(name) && !KEYWORDS.includes(name);
const selectMetric = (name) => (isPlainMetric(name) ? name : `{${JSON.stringify(name)}}`);
const isString = (token) => /^["'`]/.test(token);
const readName = (token) => (isString(token) ? token.slice(1, -1).replace(/\\(["'\\])/g, "$1") : token);

/** Returns a first expression of a metric: the rate of a counter, a quantile of buckets, or else its values. */
export function suggestExpression(name, step) {
  const rate = `rate(${selectMetric(name)}[${Math.max(5, Math.ceil(step / MINUTE_MS))}m])`;
  if (name.endsWith("_bucket")) return `histogram_quantile(0.95, sum by (le) (${rate}))`;
  return /_(total|count|sum)$/.test(name) ? rate : selectMetric(name);
}

/**
 * Returns a function that lists the values of a label in the series of a selector, or the names of their labels without
 * one. Its answers are kept until the range has moved by a minute.
 */
export function useLabels(range) {
  const from = Math.floor(range.from / MINUTE_MS) * MINUTE_MS - LOOKBACK_MS;
  const to = Math.ceil(range.to / MINUTE_MS) * MINUTE_MS;
  return useMemo(() => {
    const lists = new Map();
    async function fetchList(statement, label) {
      const { rows } = await run(statement, [], AbortSignal.timeout(LIST_MS));
      return [...new Set(rows.flatMap(([labels]) => (label ? (labels[label] ?? []) : Object.keys(labels))))].sort();
    }
    return (selector, label) => {
      const statement = labelsQuery(selector, label, { from, to }, NAMES_MAX);
      if (lists.size > LISTS_MAX) lists.clear();
      if (!lists.has(statement)) {
        lists.set(statement, fetchList(statement, label));
        lists.get(statement).catch(() => lists.delete(statement));
      }
      return lists.get(statement);
    };
  }, [from, to]);
}

/** Returns the index of the innermost bracket that is open after these tokens, or -1. */
function findOpenBracket(tokens) {
  const open = [];
  for (const [index, token] of tokens.entries()) {
    if (/^[([{]$/.test(token)) open.push(index);
    else if (/^[)\]}]$/.test(token)) open.pop();
  }
  return open.at(-1) ?? -1;
}

/** Returns the selector whose brace is at an index, with the matchers that are complete before the last comma. */
function readSelector(tokens, brace) {
  const name = isPlainMetric(tokens[brace - 1] ?? "") ? tokens[brace - 1] : "";
  return `${name}{${tokens.slice(brace + 1, Math.max(brace + 1, tokens.lastIndexOf(","))).join("")}}`;
}

/**
 * Returns what can be inserted at a position of a text, as a result for CodeMirror, or null. Without `isExplicit`, names
 * of metrics and functions are offered only once the user has begun one.
 */
export async function complete(text, position, isExplicit, listLabels) {
  const matches = [...text.slice(0, position).matchAll(TOKEN)];
  const last = matches.at(-1);
  const isAtEnd = last && last.index + last[0].length == position;
  const isInString = isAtEnd && isString(last[0]) && !last[2] && !last[3];
  if (isAtEnd && (last[0].startsWith("#") || (isString(last[0]) && !isInString))) return null;
  const begun = isInString || (isAtEnd && /^[\w:.]/.test(last[0])) ? matches.pop()[0] : "";
  const tokens = matches.map(([token]) => token).filter((token) => !token.startsWith("#"));
  const [bracket, previous] = [findOpenBracket(tokens), tokens.at(-1)];
  const start = position - begun.length;
  const listNames = async (selector) => (await listLabels(selector)).filter((name) => name != "__name__");

  /** Offers names in place of what is begun, together with its quotes. */
  function offer(names, write, others = []) {
    const apply = (view, { label }, _, to) => {
      const insert = write(label);
      const end = isInString && view.state.sliceDoc(to, to + 1) == begun[0] ? to + 1 : to;
      view.dispatch({ changes: { from: start, to: end, insert }, selection: { anchor: start + insert.length } });
    };
    const options = [...names.map((label) => ({ label, apply, boost: 1 })), ...others];
    return { from: isInString ? start + 1 : start, options, validFor: /^[\w:.]+$/ };
  }

  if (tokens[bracket] == "{") {
    const selector = readSelector(tokens, bracket);
    if (/^(=|!=|=~|!~)$/.test(previous)) {
      const escape = (value) => (previous.endsWith("~") ? value.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&") : value);
      return offer(await listLabels(selector, readName(tokens.at(-2))), (value) => JSON.stringify(escape(value)));
    }
    if (previous != "{" && previous != ",") return null;
    if (selector == "{}" && isInString) return offer(await listLabels("{}", "__name__"), JSON.stringify);
    return offer(await listNames(selector), quoteLabel);
  }
  if (tokens[bracket] == "(" && GROUPING.test(tokens[bracket - 1])) {
    if (previous != "(" && previous != ",") return null;
    const words = new Set([...text.matchAll(TOKEN)].map(([token]) => readName(token)));
    const named = (await listLabels("{}", "__name__")).filter((name) => words.has(name));
    const lists = await Promise.all((named.length ? named.map(selectMetric) : ["{}"]).slice(0, 10).map(listNames));
    return offer([...new Set(lists.flat())], quoteLabel);
  }
  if (tokens[bracket] == "[" || isInString || /^[\d.]/.test(begun) || (!begun && !isExplicit)) return null;
  const words = (labels, detail) => labels.map((label) => ({ label, detail }));
  const metrics = await listLabels("{}", "__name__").catch(() => []);
  return offer(metrics, selectMetric, [...words(FUNCTIONS, "function"), ...words(KEYWORDS, "keyword")]);
}
