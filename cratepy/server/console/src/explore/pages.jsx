// Reads one page of a log's records, and shows the buttons that lead to the other pages.
import { useMemo } from "preact/hooks";
import { Warnings } from "../components.jsx";
import { formatNumber } from "../format.js";
import { FIRST_PAGE, readCount, readPlaceIn } from "./address.js";
import { readRecords } from "./fields.js";
import { lostPlaceQuery, pageQuery, readPlace } from "./page-queries.js";
import { useResult } from "./results.jsx";

const PAGE_SIZES = [100, 200, 500, 1000];
/** With a higher limit, the server would no longer try the newest partitions first. */
const ROWS_MAX = 1000;
const LOST_PLACE =
  "The values of this view have changed, so records at the edge of this page may be skipped or repeated.";

/** Returns the page that the URL names: the first, or the records that are listed `after` or `before` a place. */
export function usePage(source, query, round) {
  const size = readCount(query, "limit", PAGE_SIZES[0], PAGE_SIZES.at(-1));
  const before = readPlaceIn(query, "before");
  const [place, isBackward] = [before ?? readPlaceIn(query, "after"), Boolean(before)];
  const statement = pageQuery(source, source.isOldestFirst != isBackward, place, Math.min(size + 1, ROWS_MAX));
  const found = useResult(statement, round, { ...source, size, place, isBackward });
  const lost = useResult(place && !source.isStored ? lostPlaceQuery(source, place) : undefined, round);
  const page = useMemo(() => {
    if (!found.result) return { records: [] };
    const { rows, isTruncated } = found.result;
    const { columns, size, place, isBackward } = found.details;
    const records = readRecords({ ...found.result, rows: rows.slice(0, size) }, columns);
    const [hasMore, hasPassed] = [
      rows.length > size || rows.length == ROWS_MAX || Boolean(isTruncated),
      Boolean(place && rows.length),
    ];
    return isBackward
      ? { records: records.reverse(), hasPrevious: hasMore, hasNext: hasPassed }
      : { records, hasPrevious: hasPassed, hasNext: hasMore };
  }, [found.result]);
  return { ...found, ...page, statement, size, isFirst: !place, isPlaceLost: lost.result?.rows[0][0] };
}

/** Shows the buttons above a page's records, which lead back, and those below, which lead on. */
export function Pages({ page, source, isLive, change, children }) {
  const [first, previous, next] = source.isOldestFirst ? ["oldest", "older", "newer"] : ["newest", "newer", "older"];
  function turn(side, record) {
    change({ ...FIRST_PAGE, [side]: JSON.stringify(readPlace(record, source.time)) });
    scrollTo(0, 0);
  }
  // A live page is loading much of the time, but its records stay those of the same search.
  const isStale = page.isLoading && !(isLive && page.isFirst);
  return (
    <>
      {!page.isFirst && (
        <div class="bar tools">
          {page.hasPrevious && (
            <button disabled={isStale} onClick={() => turn("before", page.records[0])}>
              Show {previous} records
            </button>
          )}
          <button onClick={() => change(FIRST_PAGE)}>Back to the {first}</button>
          {isLive && <span class="quiet">Live is paused on this page.</span>}
        </div>
      )}
      {page.isPlaceLost && <Warnings warnings={[LOST_PLACE]} />}
      {children}
      {(page.hasNext || page.hasPrevious || page.records.length > PAGE_SIZES[0]) && (
        <div class="bar">
          {page.hasNext ? (
            <button disabled={isStale} onClick={() => turn("after", page.records.at(-1))}>
              Show {next} records
            </button>
          ) : (
            <span class="quiet">No {next} records in this range.</span>
          )}
          <select aria-label="Page size" value={page.size} onChange={({ target }) => change({ limit: target.value })}>
            {[...new Set([...PAGE_SIZES, page.size])].map((size) => (
              <option value={size}>{formatNumber(size)} on a page</option>
            ))}
          </select>
        </div>
      )}
    </>
  );
}
