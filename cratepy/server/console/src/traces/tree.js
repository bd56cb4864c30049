// Arranges the spans of a trace as a tree. Nothing here recurses, because a trace may be as deep as it has spans.
// Times and durations are in milliseconds.
import { normalizeId } from "./ids.js";

/**
 * A span tells its parent the periods in which its descendants run before or after it. In a long chain that work is
 * quadratic, so after this many periods in a trace, the gaps between them are ignored.
 */
const OUTSIDE_PERIODS_MAX = 2_000_000;

export const findLargest = (items, measure) =>
  items.reduce((best, item) => (measure(item) > measure(best) ? item : best), items[0]);

/**
 * Returns the trace in a reply of /_traces/trace, or null if it has no spans. Each span is followed by its descendants.
 * `failed` begins with the failures that have none below them, because the others usually just pass those on.
 */
export function buildTrace({ id, spans: rows }) {
  if (!rows.length) return null;
  const byStart = rows.map(readSpan);
  linkParents(byStart);
  breakCycles(byStart);
  const spans = orderSpans(byStart);
  measureSubtrees(spans);
  return {
    id,
    spans,
    byKey: new Map(spans.map((span) => [normalizeId(span.key), span])),
    range: { from: findLargest(spans, ({ start }) => -start).start, to: findLargest(spans, ({ end }) => end).end },
    slowest: spans.length > 1 ? findLargest(spans, ({ ownMs }) => ownMs) : null,
    failed: spans.filter((span) => span.hasFailed).sort((a, b) => a.hasFailedBelow - b.hasFailedBelow),
    orphans: spans.filter((span) => span.lacksParent),
    services: [...new Set(spans.map((span) => span.service))],
  };
}

function readSpan([id, parentId, service, name, startMicros, micros, status, kind]) {
  const start = startMicros / 1000;
  const ms = Math.max(0, micros / 1000);
  return {
    id: String(id ?? ""),
    parentId,
    service: String(service ?? ""),
    name: String(name ?? ""),
    kind,
    startMicros,
    start,
    ms,
    end: start + ms,
    hasFailed: status == "error",
    children: [],
  };
}

/** Gives each span its `parent`, and a unique `key` for URLs. In Zipkin, both halves of a call have the same id. */
function linkParents(spans) {
  const byId = Map.groupBy(spans, (span) => normalizeId(span.id));
  // The children and the logs of a shared id belong to the server's half.
  for (const group of byId.values()) group.sort((a, b) => (b.kind == "server") - (a.kind == "server"));
  for (const group of byId.values()) {
    const client = group.find((span) => span.kind == "client");
    for (const [index, span] of group.entries()) {
      const parentId = normalizeId(span.parentId);
      span.key = index || !span.id ? `${span.id}~${index}` : span.id;
      span.sharesId = group.length > 1;
      if (client && span.kind == "server") span.parent = client;
      else if (parentId) span.parent = byId.get(parentId)?.[0];
      span.lacksParent = Boolean(parentId) && !span.parent;
    }
  }
}

/** Detaches one span of each ring of spans that are their own ancestors. */
function breakCycles(spans) {
  const reachedFrom = new Map();
  for (const first of spans) {
    let span = first;
    for (; span && !reachedFrom.has(span); span = span.parent) reachedFrom.set(span, first);
    if (span && reachedFrom.get(span) == first) Object.assign(span, { parent: undefined, isInCycle: true });
  }
}

function orderSpans(spans) {
  for (const span of spans) span.parent?.children.push(span);
  const tops = spans.filter((span) => !span.parent).sort((a, b) => isRoot(b) - isRoot(a));
  const waiting = tops.reverse();
  const ordered = [];
  while (waiting.length) {
    const span = waiting.pop();
    span.depth = span.parent ? span.parent.depth + 1 : 0;
    span.index = ordered.push(span) - 1;
    for (const child of span.children.toReversed()) waiting.push(child);
  }
  return ordered;
}

const isRoot = (span) => !span.parent && !span.lacksParent && !span.isInCycle;

/** Counts each span's descendants, and finds its own time, during which none of them runs. */
function measureSubtrees(spans) {
  const orphans = spans.filter((span) => span.lacksParent);
  let periodsLeft = OUTSIDE_PERIODS_MAX;
  for (const span of spans.toReversed()) {
    // Whichever spans are missing, the orphans descend from the root.
    const below = span.index == 0 && isRoot(span) ? span.children.concat(orphans) : span.children;
    const busy = mergePeriods(below.flatMap((child) => [child, ...child.outside]));
    const overlap = ({ start, end }) => Math.max(0, Math.min(end, span.end) - Math.max(start, span.start));
    span.ownMs = Math.max(0, span.ms - busy.reduce((sum, period) => sum + overlap(period), 0));
    span.outside = busy.filter(({ start, end }) => start < span.start || end > span.end);
    periodsLeft -= span.outside.length;
    if (periodsLeft < 0 && span.outside.length)
      span.outside = [{ start: span.outside[0].start, end: span.outside.at(-1).end }];
    span.descendants = span.children.reduce((sum, child) => sum + 1 + child.descendants, 0);
    span.hasFailedBelow = span.children.some((child) => child.hasFailed || child.hasFailedBelow);
  }
}

function mergePeriods(periods) {
  const merged = [];
  for (const { start, end } of periods.sort((a, b) => a.start - b.start)) {
    const last = merged.at(-1);
    if (last && start <= last.end) last.end = Math.max(last.end, end);
    else merged.push({ start, end });
  }
  return merged;
}

/** Returns the spans that have no ancestor among the `folded` keys. */
export function listVisible(spans, folded) {
  const visible = [];
  for (let index = 0; index < spans.length; index++) {
    visible.push(spans[index]);
    if (folded.has(spans[index].key)) index += spans[index].descendants;
  }
  return visible;
}

/** Returns the folded keys without those that hide a span. */
export function unfoldAbove(span, folded) {
  const kept = new Set(folded);
  for (let above = span.parent; above; above = above.parent) kept.delete(above.key);
  return kept;
}
