// Suggests the fields and values that complete the term at the cursor of a search. A suggestion is
// {label, detail, head, tail}, where `head` and `tail` are the new text before and after the cursor.
import { formatNumber } from "../format.js";
import { describeField, VALUE_SEPARATOR } from "./fields.js";
import { completionQuery } from "./queries.js";
import { useResult, useSettled, useSteadyRange } from "./results.jsx";
import { findNamed, readTerms, writeName, writeValue } from "./search-terms.js";
import { LINE_CHARS_MAX } from "./text.js";

const SUGGESTIONS_MAX = 12;

/** Returns the term at the cursor, which may be empty, with the part of its value that is `typed` before the cursor. */
function findTerm(text, cursor) {
  // A character that stands in for the next one makes a term of nothing.
  const begun = readTerms(text.slice(0, cursor) + "\0").at(-1);
  const whole = readTerms(text).find(({ start }) => start == begun.start);
  const isInName = whole?.operator && !begun.operator;
  const end = isInName ? whole.valueStart : whole?.valueStart < cursor ? whole.end : cursor;
  return {
    ...begun,
    typed: begun.value.slice(0, -1),
    end: Math.max(cursor, end),
    keptOperator: isInName && whole.operator,
  };
}

function suggestFields(text, { typed, start, end, keptOperator }, fields, source) {
  const word = typed.toLowerCase();
  const named = fields.map(({ path, isPresent }) => ({ name: path.join("."), isPresent }));
  if (source.isUpgraded && source.level == "severity_text" && source.text == "body")
    named.unshift({ name: "level", isPresent: true });
  const rank = ({ name, isPresent }) => 2 * `.${name.toLowerCase()}`.includes(`.${word}`) + isPresent;
  const matching = named.filter(({ name }) => name.toLowerCase().includes(word)).sort((a, b) => rank(b) - rank(a));
  return [...new Set(matching.map(({ name }) => name))].map((name) => ({
    label: name,
    detail: "field",
    head: text.slice(0, start) + writeName(name) + (keptOperator || ":"),
    tail: text.slice(end),
    isUnfinished: true,
  }));
}

function suggestValues(text, { typed, operator, valueStart, end }, rows, source) {
  const counts = new Map();
  for (const [values, count] of rows)
    for (const value of new Set(values.split(VALUE_SEPARATOR))) counts.set(value, (counts.get(value) ?? 0) + count);
  const lead = text.slice(0, valueStart);
  // A plain colon would also find the longer values that have the same words.
  const test = operator == ":" && source.isUpgraded ? `${lead.trimEnd()}=` : lead;
  return [...counts]
    .filter(([value]) => value.length <= LINE_CHARS_MAX && value.toLowerCase().includes(typed.toLowerCase()))
    .map(([value, count]) => ({
      label: value || "''",
      detail: formatNumber(count),
      // The box holds one line, so a value of several is searched for as a phrase.
      head:
        (/[\r\n]/.test(value) ? lead + writeValue(value.replace(/\s+/g, " ")) : test + writeValue(value)) +
        (end < text.length ? "" : " "),
      tail: text.slice(end),
    }));
}

/** Returns the suggestions at a cursor, or none without one. Before a term is begun, fields come only if `isAsked`. */
export function useSuggestions(text, cursor, isAsked, { source, fields, keys }) {
  const term = cursor != null && findTerm(text, cursor);
  const [named] = term.name && !term.operator?.includes("~") ? findNamed(fields, term.name, source) : [];
  const field = named && describeField(named.path, keys);
  // The search that is being replaced must not narrow the values.
  const all = { ...source, search: "", range: useSteadyRange(source.range) };
  const wanted = field?.isCounted && completionQuery(all, field, term.typed, SUGGESTIONS_MAX);
  const { result, details } = useResult(useSettled(wanted), 0, named?.id);
  if (!term || !(term.name || term.typed || isAsked)) return [];
  const rows = wanted && result && details == named.id ? result.rows : [];
  const found = term.name ? suggestValues(text, term, rows, source) : suggestFields(text, term, fields, source);
  return found.slice(0, SUGGESTIONS_MAX);
}
