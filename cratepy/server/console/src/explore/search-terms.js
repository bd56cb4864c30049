// Divides a search into its terms, for completion and for showing matches. It accepts unfinished text, and decides
// nothing about which records are found, which the server does.

const QUOTED = String.raw`"(?:[^"\\]|\\.)*`;
const NAME = String.raw`[\p{L}_@][\p{L}\p{N}_.@/-]*`;
const TOKEN = new RegExp(
  String.raw`\)|(?=\S)(?<minus>-(?![\s)>-]))?` +
    String.raw`(?:(?<name>${QUOTED}"|${NAME})\s*(?<operator>:?[<>]=?|:[=~]?|[!=][=~]|=)\s*)?` +
    String.raw`(?<value>\(|[\[{]\S{1,40} TO [^\s)]*|${QUOTED}"?|[^\s)]*)`,
  "gsu",
);
const PLAIN_NAME = new RegExp(`^${NAME}$`, "u");
const KEYWORD = /^(and|or|not)$/i;
/** The names under which shippers send the level and the message. */
const ALIASES = { level: "level", "log.level": "level", severity: "level", message: "text", msg: "text" };

const unquote = (text) => (text[0] == '"' ? text.slice(1).replace(/\\(["\\])|"$/g, "$1") : text);
const quote = (text) => `"${text.replace(/["\\]/g, "\\$&")}"`;
export const writeName = (name) => (PLAIN_NAME.test(name) && !KEYWORD.test(name) ? name : quote(name));
export const writeValue = (text) =>
  /^[\p{L}\p{N}][\p{L}\p{N}_./-]*$/u.test(text) && !KEYWORD.test(text) ? text : quote(text);

/**
 * Returns the terms of a search as {name, operator, value, isQuoted, isNegated, start, valueStart, end}. A term within
 * `name:(…)` has that name and no operator.
 */
export function readTerms(search) {
  const [terms, groups] = [[], [{ isNegated: false }]];
  let followsNot = false;
  for (const { 0: text, index, groups: parts } of search.matchAll(TOKEN)) {
    if (text == ")") groups.length = Math.max(1, groups.length - 1);
    else if (KEYWORD.test(text) && index + text.length < search.length) followsNot = /not/i.test(text) && !followsNot;
    else {
      const { minus, operator, value } = parts;
      const negations = [groups.at(-1).isNegated, followsNot, minus, operator?.[0] == "!"].filter(Boolean);
      const end = index + text.length;
      (value == "(" ? groups : terms).push({
        name: parts.name ? unquote(parts.name) : groups.at(-1).name,
        operator,
        value: unquote(value),
        isQuoted: value[0] == '"',
        isNegated: negations.length % 2 == 1,
        start: index + (minus ? 1 : 0),
        valueStart: end - value.length,
        end,
      });
      followsNot = false;
    }
  }
  return terms;
}

/** Returns the fields that a name in a search may mean: by their whole path, an alias, or their keys alone. */
export const findNamed = (fields, name, source) => [
  ...fields.filter(({ path }) => path.join(".") == name),
  ...fields.filter(({ path }) => Object.hasOwn(ALIASES, name) && path.join(".") == source[ALIASES[name]]),
  ...fields.filter(({ path }) => path.length > 1 && path.slice(1).join(".") == name),
];
