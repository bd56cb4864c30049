// Sums up a trace, and offers the places that most likely explain it.
import { useContext } from "preact/hooks";
import { formatNumber, plural } from "../format.js";
import { formatClock, formatDuration, Zone } from "../time.js";
import { findNext } from "./find.jsx";
import { showName } from "./service-name.jsx";

const NAME_CHARS_MAX = 60;
/** An operation with this many spans is pointed out if it has the most time. */
const REPEATS_MIN = 5;

const nameSpan = ({ service, name }) => showName(service ? `${service}: ${name}` : name, NAME_CHARS_MAX);

/** `busiest` is the operation with the most own time. Repeated clicks on a button go on from the `current` span. */
export function Summary({ trace, busiest, logCounts, current, onSpan, onOperations, onLogs }) {
  const { spans, range, services, slowest, failed, orphans } = trace;
  const zone = useContext(Zone);
  const worstLog = ["error", "warning"].find((grade) => logCounts.some((counts) => counts[grade]));
  return (
    <>
      <div class="bar summary">
        <b>{nameSpan(spans[0])}</b>
        <span class="quiet">
          {plural(spans.length, "span")} in {formatDuration(range.to - range.from)}, from{" "}
          {formatClock(range.from, zone)}, across {plural(services.length, "service")}
        </span>
      </div>
      <div class="bar findings">
        {failed.length > 0 && (
          <button
            class="RED"
            title="Go to the first failure that has none below it"
            onClick={() => onSpan(failed[0].key)}
          >
            <b>{formatNumber(failed.length)} failed</b> {nameSpan(failed[0])}
          </button>
        )}
        {failed.length > 1 && (
          <button class="RED" onClick={() => onSpan(findNext(failed, current).key)}>
            Next failure
          </button>
        )}
        {slowest && (
          <button
            class="YELLOW"
            title="Go to the span that spent the most time outside its children"
            onClick={() => onSpan(slowest.key)}
          >
            <b>Slowest</b> {nameSpan(slowest)}, {formatDuration(slowest.ownMs)}
          </button>
        )}
        {busiest.count >= REPEATS_MIN && (
          <button class="YELLOW" title="Show the time of each operation" onClick={onOperations}>
            <b>{formatNumber(busiest.count)} times</b> {nameSpan(busiest)}, {formatDuration(busiest.ownMs)} in all
          </button>
        )}
        {worstLog && (
          <button class={worstLog == "error" ? "RED" : "YELLOW"} title="Read the records of the trace" onClick={onLogs}>
            <b>Logged</b> {worstLog}s
          </button>
        )}
        {orphans.length > 0 && (
          <button
            class="GRAY"
            title="A parent may still be running, or may not have been sent. Go to the next such span."
            onClick={() => onSpan(findNext(orphans, current).key)}
          >
            <b>Incomplete</b> {plural(orphans.length, "span")} with a missing parent
          </button>
        )}
      </div>
    </>
  );
}
