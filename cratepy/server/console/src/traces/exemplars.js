// Finds the exemplars of a PromQL expression that name a trace, for the dots of its chart.
import { useMemo } from "preact/hooks";
import { askRoute } from "../api.js";
import { chooseStep } from "../explore/queries.js";
import { useAnswer } from "../explore/results.jsx";
import { showText } from "../explore/text.js";
import { findIds } from "./ids.js";
import { findLargest } from "./tree.js";

/** The range is divided into at most this many steps, and each shows its largest exemplar. */
const DOTS_MAX = 120;

function readExemplars({ data }, step) {
  const exemplars = (data ?? [])
    .flatMap((series) => series.exemplars)
    .map(({ labels, value, timestamp }) => ({
      ...findIds(Object.entries(labels)),
      x: timestamp * 1000,
      y: Number(value),
    }))
    .filter(({ trace, y }) => trace && isFinite(y));
  const steps = Map.groupBy(exemplars, ({ x }) => Math.floor(x / step));
  return [...steps.values()].map((some) => findLargest(some, ({ y }) => y));
}

/** Returns the dots, and the state of their request. `schemas` are those that the expression reads, if it is given any. */
export function useExemplars({ expression, schemas, range, round, linkTo }) {
  const prefix = schemas.length ? `schemas/${schemas.map(encodeURIComponent).join(",")}/` : "";
  const parameters = { query: expression, start: range.from / 1000, end: range.to / 1000 };
  const ask = expression && ((signal) => askRoute(`${prefix}api/v1/query_exemplars`, parameters, signal));
  const { result, details, error, isLoading } = useAnswer(ask, [prefix, parameters, round], expression);
  const exemplars = useMemo(() => (result ? readExemplars(result, chooseStep(range, DOTS_MAX)) : []), [result]);
  // A duration has the unit of a quantile, but must not stretch the axis of a rate.
  const hasOtherUnit = !/\bhistogram_(quantile|avg)\b/.test(expression);
  const marks = (details == expression ? exemplars : []).map(({ trace, span, x, y }) => ({
    x,
    y,
    hasOtherUnit,
    title: `${y} in trace ${showText(trace)}`,
    href: linkTo({ trace, span }),
  }));
  return { marks, error, isLoading };
}
