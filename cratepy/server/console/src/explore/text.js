// Prepares users' text for the screen: it removes a terminal's escape sequences, and makes control characters visible.

export const LINE_CHARS_MAX = 400;
const LEAD_CHARS_MAX = 80;
const ENTITIES = { "&amp;": "&", "&lt;": "<", "&gt;": ">", "&quot;": '"', "&#39;": "'" };
/** ECMA-48's control sequences, such as colors; its commands, such as links; and the choice of a character set. */
const ESCAPES = /(?:\x1b\[|\x9b)[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)|\x1b[()][\dA-Z]/g;
const CONTROLS = /[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\p{Bidi_Control}]/gu;

export const showControls = (text) =>
  text.replace(CONTROLS, (char) => `‹U+${char.charCodeAt(0).toString(16).toUpperCase().padStart(4, "0")}›`);

/** Returns a text as it is shown, with at most `most` of its characters. */
export function showText(text, most = LINE_CHARS_MAX) {
  const plain = text.replace(ESCAPES, "");
  return showControls(plain.slice(0, most)) + (plain.length > most ? "…" : "");
}

/** Splits the HTML of highlight() into texts, of which every second one is a match. It is never parsed as HTML. */
export const splitHighlight = (html) =>
  html.split(/<\/?mark>/).map((part) => part.replace(/&(amp|lt|gt|quot|#39);/g, (entity) => ENTITIES[entity]));

/** Removes the escape sequences from split text. A match can begin or end inside one. */
function removeEscapes(parts) {
  const blanked = parts.join("").replace(ESCAPES, (sequence) => "\x1b".repeat(sequence.length));
  let end = 0;
  return parts.map((part) => blanked.slice(end, (end += part.length)).replaceAll("\x1b", ""));
}

/** Cuts split text down to one line that shows its first match. */
export function fitLine(given) {
  if (given.length == 1) return [showText(given[0])];
  const [lead, ...others] = removeEscapes(given);
  const parts = [];
  let room = LINE_CHARS_MAX;
  for (const part of [lead.length > LEAD_CHARS_MAX ? "…" + lead.slice(-LEAD_CHARS_MAX / 2) : lead, ...others]) {
    if (room <= 0) break;
    parts.push(showControls(part.slice(0, room)));
    room -= part.length;
  }
  return parts;
}
