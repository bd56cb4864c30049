// Draws a whole trace in a strip. Dragging across it chooses the period that the waterfall shows.
import { useEffect, useRef, useState } from "preact/hooks";
import { colorService, FAILED_COLOR } from "./service-name.jsx";

const WIDTH = 2400;
const HEIGHT = 96;
const BAR_PIXELS_MIN = 3;
const BAR_PIXELS_MAX = 12;
const FAILURE_PIXELS_MIN = 10;
const DRAG_SHARE_MIN = 0.003;

function draw(canvas, { spans, failed, range }) {
  const context = canvas.getContext("2d");
  const scale = WIDTH / (range.to - range.from || 1);
  const thickness = Math.min(BAR_PIXELS_MAX, Math.max(BAR_PIXELS_MIN, HEIGHT / spans.length - 2));
  context.clearRect(0, 0, WIDTH, HEIGHT);
  // Failures are drawn again at the end, so that nothing covers them.
  for (const span of spans.concat(failed)) {
    const least = span.hasFailed ? FAILURE_PIXELS_MIN : BAR_PIXELS_MIN;
    const height = Math.max(least, thickness);
    const left = Math.min(WIDTH - least, (span.start - range.from) * scale);
    const top = ((span.index + 0.5) / spans.length) * (HEIGHT - height);
    context.fillStyle = span.hasFailed ? FAILED_COLOR : colorService(span.service);
    context.fillRect(left, top, Math.max(least, span.ms * scale), height);
  }
}

/** `zoom` is the chosen period, or null for the whole trace. */
export function Minimap({ trace, zoom, onZoom }) {
  const canvas = useRef();
  const anchor = useRef(null);
  const [dragged, setDragged] = useState(null);
  useEffect(() => draw(canvas.current, trace), [trace]);
  const total = trace.range.to - trace.range.from || 1;
  function readTime({ clientX }) {
    const { left, width } = canvas.current.getBoundingClientRect();
    return trace.range.from + total * Math.min(1, Math.max(0, (clientX - left) / width));
  }
  function readPeriod(event) {
    const time = readTime(event);
    return { from: Math.min(anchor.current, time), to: Math.max(anchor.current, time) };
  }
  function onPointerDown(event) {
    event.currentTarget.setPointerCapture(event.pointerId);
    anchor.current = readTime(event);
  }
  const onPointerMove = (event) => anchor.current != null && setDragged(readPeriod(event));
  function onPointerUp(event) {
    if (anchor.current == null) return;
    const period = readPeriod(event);
    anchor.current = null;
    setDragged(null);
    onZoom(period.to - period.from > total * DRAG_SHARE_MIN ? period : null);
  }
  const shown = dragged ?? zoom;
  const share = (ms) => `${(100 * ms) / total}%`;
  return (
    <div class="minimap" title="Drag to zoom" {...{ onPointerDown, onPointerMove, onPointerUp }}>
      <canvas ref={canvas} width={WIDTH} height={HEIGHT} />
      {shown && <div style={{ left: share(shown.from - trace.range.from), width: share(shown.to - shown.from) }} />}
    </div>
  );
}
