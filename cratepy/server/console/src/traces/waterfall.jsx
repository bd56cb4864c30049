// Shows spans as bars over a time axis. Only the rows near the screen exist, and margins take the place of the others.
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { showText } from "../explore/text.js";
import { formatNumber, plural } from "../format.js";
import { formatDuration } from "../time.js";
import { colorService, FAILED_COLOR } from "./service-name.jsx";
import { listVisible } from "./tree.js";

const INDENT_MAX = 16;
const TICKS_MAX = 7;
const TICK_UNITS_MS = [3_600_000, 60_000];
/** The rows that exist from the top of the screen on, and those above it. They change in steps of the latter. */
const ROWS_BELOW = 160;
const ROWS_ABOVE = 20;

/** Returns a round number of milliseconds that divides a duration into a few parts. */
function chooseTick(total) {
  const unit = TICK_UNITS_MS.find((ms) => total >= 2 * ms) ?? 1;
  const least = total / unit / TICKS_MAX;
  const power = 10 ** Math.floor(Math.log10(least));
  return [1, 2, 5, 10].find((factor) => factor * power >= least) * power * unit;
}

/** Returns the number of the row at the top of the screen. All rows have one height, apart from the open ones. */
function findTopRow(scroller) {
  const top = scroller.getBoundingClientRect().top;
  const items = [...scroller.querySelectorAll("li[aria-posinset]")];
  const above = items.findLast((item) => item.getBoundingClientRect().top <= top);
  const rowPixels = items[0].firstChild.offsetHeight || 1;
  if (!above) return scroller.scrollTop / rowPixels;
  return Number(above.ariaPosInSet) + Math.max(0, top - above.getBoundingClientRect().bottom) / rowPixels;
}

const Tag = ({ color, title, children }) => (
  <>
    <b class={`tag ${color}`} title={title}>
      {children}
    </b>{" "}
  </>
);

function LogCount({ all, error, warning }) {
  if (!error && !warning) return <small>{plural(all, "log")}</small>;
  return (
    <b class={error ? "tag RED" : "tag YELLOW"} title={`${plural(error, "error")}, ${plural(warning, "warning")}`}>
      {plural(all, "log")}
    </b>
  );
}

const Label = ({ span, isSlowest, isFolded, logCounts }) => (
  <span class="label">
    <span title={`${showText(span.service)} ${showText(span.name)}`}>
      <i>{showText(span.service)}</i> {showText(span.name)}
    </span>{" "}
    {span.hasFailed && <Tag color="RED">failed</Tag>}
    {isFolded && span.hasFailedBelow && !span.hasFailed && <Tag color="RED">failure inside</Tag>}
    {isSlowest && (
      <Tag color="YELLOW" title="This span spent the most time outside its children.">
        slowest
      </Tag>
    )}
    {span.lacksParent && (
      <Tag color="GRAY" title={`The trace has no span ${showText(String(span.parentId))}.`}>
        missing parent
      </Tag>
    )}
    {span.isInCycle && (
      <Tag color="GRAY" title="This span is its own ancestor.">
        cycle
      </Tag>
    )}
    {isFolded && <Tag color="GRAY">+{formatNumber(span.descendants)}</Tag>}
    {logCounts.all > 0 && <LogCount {...logCounts} />}
  </span>
);

function Track({ span, period }) {
  const share = (ms) => `${(100 * ms) / (period.to - period.from || 1)}%`;
  const from = Math.max(span.start, period.from);
  const to = Math.min(span.end, period.to);
  const style = {
    marginLeft: `min(${share(from - period.from)}, 100% - 2px)`,
    width: share(to - from),
    background: span.hasFailed ? FAILED_COLOR : "var(--service)",
  };
  return <span class="track">{from <= to && <span style={style} />}</span>;
}

/**
 * `period` is the time that the axis shows. `open` and `matches` are sets of spans, and `folded` is a set of keys. The
 * list scrolls to `target.span` whenever `target` is a new object.
 */
export function Waterfall({
  trace,
  period,
  open,
  folded,
  matches,
  target,
  countLogs,
  onToggle,
  onFold,
  renderDetails,
}) {
  const scroller = useRef();
  const [topRow, setTopRow] = useState(0);
  const rows = useMemo(() => listVisible(trace.spans, folded), [trace, folded]);
  const followScroll = () => setTopRow(Math.floor(findTopRow(scroller.current) / ROWS_ABOVE) * ROWS_ABOVE);
  useLayoutEffect(() => void scroller.current.querySelector(".target")?.scrollIntoView({ block: "start" }), [target]);
  useLayoutEffect(followScroll, [rows, target]);

  // An open row has to stay, because no margin could know its height.
  const kept = [...open, target.span, trace.slowest, rows[0]].map((span) => rows.indexOf(span));
  const near = Array.from({ length: ROWS_ABOVE + ROWS_BELOW }, (_, offset) => topRow - ROWS_ABOVE + offset);
  const numbers = [...new Set([...kept, ...near])].filter((number) => rows[number]).sort((a, b) => a - b);
  const total = period.to - period.from || 1;
  const tick = chooseTick(total);
  const offset = period.from - trace.range.from;

  function renderRow(number, index) {
    const span = rows[number];
    const isFolded = folded.has(span.key);
    const style = {
      "--skipped": (numbers[index + 1] ?? rows.length) - number - 1,
      "--depth": Math.min(span.depth, INDENT_MAX),
      "--service": colorService(span.service),
    };
    const classes = [matches.has(span) && "match", span == target.span && "target"].filter(Boolean).join(" ");
    return (
      <li key={span.key} class={classes} style={style} aria-posinset={number + 1} aria-setsize={rows.length}>
        <button class="plain" aria-expanded={open.has(span)} onClick={() => onToggle(span)}>
          <Label span={span} isSlowest={span == trace.slowest} isFolded={isFolded} logCounts={countLogs(span)} />
          <Track span={span} period={period} />
          <span>{formatDuration(span.ms)}</span>
        </button>
        {span.descendants > 0 && (
          <span class={isFolded ? "fold folded" : "fold"}>
            <button
              class="plain"
              aria-label={`${isFolded ? "Unfold" : "Fold"} ${showText(span.name)}`}
              onClick={() => onFold(span)}
            />
          </span>
        )}
        {open.has(span) && renderDetails(span)}
      </li>
    );
  }
  return (
    <div class="body waterfall" style={{ "--tick": `${(100 * tick) / total}%` }} ref={scroller} onScroll={followScroll}>
      <div class="axis">
        <span>Service and operation</span>
        <span>
          {Array.from({ length: Math.ceil((0.93 * total) / tick) }, (_, index) => (
            <span>
              {index > 0 && offset > 0 && "+"}
              {formatDuration(index * tick || offset)}
            </span>
          ))}
        </span>
        <span>Duration</span>
      </div>
      <ol>{numbers.map(renderRow)}</ol>
    </div>
  );
}
