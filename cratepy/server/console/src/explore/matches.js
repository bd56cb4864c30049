// Finds the fields in which a record has the terms of a search, so that its line can say why it was found.
import { formatValue } from "../format.js";
import { listFields } from "./fields.js";
import { findNamed, readTerms } from "./search-terms.js";
import { showText } from "./text.js";

const TERMS_MAX = 16;
const MATCHES_MAX = 3;
const SEARCHED_CHARS_MAX = 100_000;
const [LEAD_CHARS, MATCH_CHARS, TAIL_CHARS] = [14, 60, 40];
/** A character of a script that puts spaces between words. */
const LETTER = String.raw`[\p{sc=Latin}\p{sc=Greek}\p{sc=Cyrillic}\p{N}]`;
const WORD_EDGE = `(?:(?<!${LETTER})|(?!${LETTER}))`;

/** Returns a pattern for each piece between a term's wildcards. One pattern for all of them could backtrack. */
function compile(text, isQuoted) {
  const pieces = isQuoted ? [text.trim()] : text.split("*");
  return pieces.flatMap((piece, index) => {
    const literal = piece.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&").replace(/\s+/g, "\\s+");
    const [before, after] = [0, pieces.length - 1].map((end) => (index == end ? WORD_EDGE : ""));
    return piece ? [new RegExp(before + literal + after, "giu")] : [];
  });
}

/** Returns the text before a match, the match and the text after it, or null. No patterns match the whole text. */
function splitAtMatch(text, patterns) {
  let start, end;
  for (const pattern of patterns) {
    pattern.lastIndex = end ?? 0;
    const found = pattern.exec(text);
    if (!found) return null;
    [start, end] = [start ?? found.index, pattern.lastIndex];
  }
  const lead = text.slice(0, start ?? 0);
  return [
    lead.length > LEAD_CHARS ? "…" + lead.slice(-LEAD_CHARS) : lead,
    showText(text.slice(start, end), MATCH_CHARS),
    showText(text.slice(end ?? text.length), TAIL_CHARS),
  ];
}

/** Returns the terms that a found record may have. A comparison has no patterns, so it shows its field's value. */
export const compileTerms = (search = "") =>
  readTerms(search)
    .filter(({ isNegated, value }) => !isNegated && value)
    .slice(0, TERMS_MAX)
    .map(({ name, operator = "", value, isQuoted, start, end }) => ({
      name,
      patterns:
        name && (/[<>~]/.test(operator) || (!isQuoted && /^[<>[{]/.test(value))) ? [] : compile(value, isQuoted),
      // What looks like a test of a field can be a piece of a text, such as a URL.
      asText: operator && compile(search.slice(start, end), false),
    }));

/** Returns a field for each term that the message lacks, as {path, parts}. Tests of `shown` columns are left out. */
export function findMatches(record, terms, source, shown) {
  if (!terms.length) return [];
  const fields = listFields(record);
  const isMessage = ({ path }) => path[0] == source.text;
  const isShown = ({ path }) => shown.some((one) => JSON.stringify(one) == JSON.stringify(path));
  const hasWords = ({ path, value }) => path.length > 1 || typeof value == "string" || Array.isArray(value);
  const searched = [...fields.filter(isMessage), ...(source.isWhole ? fields.filter(hasWords) : [])];
  function find(among, patterns) {
    for (const field of among) {
      field.text ??= showText(formatValue(field.value, field.type), SEARCHED_CHARS_MAX);
      const parts = splitAtMatch(field.text, patterns);
      if (parts) return { path: field.path, parts };
    }
  }
  const matches = new Map();
  for (const { name, patterns, asText } of terms) {
    const match =
      find(name ? findNamed(fields, name, source) : searched, patterns) ?? (asText && find(searched, asText));
    if (match && !matches.has(match.path) && !((name || isMessage(match)) && isShown(match)))
      matches.set(match.path, match);
  }
  return [...matches.values()].slice(0, MATCHES_MAX);
}
