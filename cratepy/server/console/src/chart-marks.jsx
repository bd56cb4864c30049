// Lays dots over a chart that are links, such as to traces. A mark is {x, y, title, href, hasFailed, hasOtherUnit}.
import { render } from "preact";

/** Returns the values that the y axis has to include. Marks in another unit lie along the x axis instead. */
export const listMarkValues = (marks = []) => marks.filter((mark) => !mark.hasOtherUnit).map(({ y }) => y);

/** Draws the marks into `layer`, which covers the plot. One that lies outside the axes is drawn at their edge. */
export function drawMarks(chart, layer, marks = []) {
  function place(value, axis) {
    const { min, max } = chart.scales[axis];
    return `${chart.valToPos(Math.min(max, Math.max(min, value)), axis)}px`;
  }
  // Failures are drawn last, so that other dots do not cover them.
  const ordered = marks.toSorted((a, b) => Boolean(a.hasFailed) - Boolean(b.hasFailed));
  const dots = ordered.map(({ x, y, title, href, hasFailed, hasOtherUnit }) => (
    <a
      class={hasFailed ? "mark failed" : "mark"}
      style={{ left: place(x, "x"), top: place(hasOtherUnit ? -Infinity : y, "y") }}
      draggable={false}
      {...{ title, href }}
    />
  ));
  render(dots, layer);
}
