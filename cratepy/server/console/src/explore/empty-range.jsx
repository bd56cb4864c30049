// Says where a table's times lie when a range shows nothing, and offers to go there.
import { useContext } from "preact/hooks";
import { formatClock, Zone } from "../time.js";
import { timeBoundsQuery } from "./queries.js";
import { useResult } from "./results.jsx";

export function EmptyRange({ children, table, time, range, round, onZoom }) {
  const zone = useContext(Zone);
  const { result } = useResult(timeBoundsQuery(table, time), round);
  const [first, last] = result?.rows[0] ?? [];
  const [from, to] = [Math.floor(first / 1000) * 1000, Math.floor(last / 1000) * 1000 + 1000];
  const format = (ms) => formatClock(ms, zone).slice(0, -4);
  return (
    <div class="empty">
      <p>
        {children}{" "}
        {result &&
          (first == null
            ? "The table has no rows with a time."
            : `The table's times lie between ${format(first)} and ${format(last)}.`)}
      </p>
      {first != null && (from < range.from || to > range.to) && (
        <div class="bar">
          {(to <= range.from || to > range.to) && (
            <button onClick={() => onZoom(to - (range.to - range.from), to)}>Go to the newest rows</button>
          )}
          <button onClick={() => onZoom(from, to)}>Show all times</button>
        </div>
      )}
    </div>
  );
}
