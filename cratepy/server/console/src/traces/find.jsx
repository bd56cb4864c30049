// Searches within a trace. The browser finds parts of names, and the server searches all fields of the spans.
import { useEffect, useMemo } from "preact/hooks";
import { useResult, useSettled } from "../explore/results.jsx";
import { formatNumber, plural } from "../format.js";
import { normalizeId } from "./ids.js";
import { matchingSpansQuery } from "./queries.js";

/** Returns the spans that match a text, as a set in the order of the waterfall, with the state of the search. */
export function useMatches(table, trace, text) {
  const search = useSettled(text.trim()) ?? "";
  const { result, error, isLoading } = useResult(search && matchingSpansQuery(table, trace, search));
  const matches = useMemo(() => {
    if (!search) return new Set();
    const found = Map.groupBy(isLoading ? [] : (result?.rows ?? []), ([id]) => String(id));
    const isFound = (span) =>
      found.get(span.id)?.some(([, kind, start]) => !span.sharesId || (kind == span.kind && start == span.startMicros));
    const isNamed = (span) => `${span.service} ${span.name}`.toLowerCase().includes(search.toLowerCase());
    const identified = trace.byKey.get(normalizeId(search));
    return new Set(trace.spans.filter((span) => isFound(span) || isNamed(span) || span == identified));
  }, [trace, search, result, isLoading]);
  // A part of a name, such as `count(`, need not be a valid search.
  return { matches, search, isLoading, error: matches.size ? null : error, warnings: result?.warnings };
}

/** Returns the span after `current` in a list, or with a `step` of -1 the one before it. The list wraps around. */
export function findNext(spans, current, step = 1) {
  const position = spans.indexOf(current);
  return spans.at(position < 0 ? Math.min(0, step) : (position + step) % spans.length);
}

/** The box goes to the first match while the user types, unless the `current` span is one. */
export function FindBox({ text, isTyped, found: { matches, search, isLoading }, current, onText, onGo }) {
  const spans = [...matches];
  const go = (step) => spans.length > 0 && onGo(findNext(spans, current, step));
  useEffect(() => void (!matches.has(current) && (isTyped || !current) && go(1)), [matches]);
  function onKeyDown(event) {
    if (event.key == "Enter") go(event.shiftKey ? -1 : 1);
    if (event.key == "Escape" && text) {
      event.preventDefault();
      event.stopPropagation();
      onText("");
    }
  }
  const position = matches.has(current) ? `${formatNumber(spans.indexOf(current) + 1)} of ` : "";
  return (
    <div class="find">
      <input
        type="search"
        aria-label="Find in the trace"
        placeholder="Find a name, a value or field:value"
        spellcheck={false}
        value={text}
        onInput={(event) => onText(event.target.value)}
        onKeyDown={onKeyDown}
      />
      <button aria-label="Previous match" disabled={!spans.length} onClick={() => go(-1)}>
        ↑
      </button>
      <button aria-label="Next match" disabled={!spans.length} onClick={() => go(1)}>
        ↓
      </button>
      <span role="status" class="quiet">
        {search && (isLoading ? "Searching…" : position + plural(spans.length, "span"))}
      </span>
    </div>
  );
}
