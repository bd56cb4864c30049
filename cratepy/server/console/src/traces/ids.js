// Compares the ids of traces and spans. Programs print an id in either case, and a 64-bit one without leading zeros.

const TRACE_FIELD = /(^|\.)(otel|x-b3-)?trace[_.-]?id$/i;
const SPAN_FIELD = /(^|\.)(otel|x-b3-)?span[_.-]?id$/i;
const TRACEPARENT = /^[\da-f]{2}-([\da-f]{32})-([\da-f]{16})-[\da-f]{2}$/i;

const isHex = (id) => /^[\da-f]{1,32}$/i.test(id);

/** Returns the form in which all spellings of an id are equal. That is empty for no id, and for one of zeros. */
export const normalizeId = (id) => (isHex(id) ? String(id).toLowerCase().replace(/^0+/, "") : String(id ?? ""));

/** Returns the spellings that an id may have in a user's own table. */
export function listSpellings(id) {
  if (!isHex(id)) return [id];
  const padded = [32, 16, 1].map((digits) => normalizeId(id).padStart(digits, "0"));
  return [...new Set([id, ...padded, ...padded.map((one) => one.toUpperCase())])];
}

/** Returns the {trace, span} of a pasted text, which is an id or the value of a `traceparent` header. */
export function parseIds(text) {
  const [, trace = text.trim(), span] = text.trim().match(TRACEPARENT) ?? [];
  return { trace, span };
}

/** Returns the {trace, span} that pairs of a name and a value hold. The shortest suitable name counts. */
export function findIds(pairs) {
  const given = pairs.filter(([, value]) => normalizeId(value)).sort(([a], [b]) => a.length - b.length);
  const find = (pattern) => given.find(([name]) => pattern.test(name))?.[1].toString();
  return { trace: find(TRACE_FIELD), span: find(SPAN_FIELD) };
}
