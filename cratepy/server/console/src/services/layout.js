// Places services in columns, so that calls run from left to right. A call that skips a column gets a free lane in it.

export const BOX_WIDTH = 196;
export const BOX_HEIGHT = 46;
const COLUMN_GAP = 72;
const ROW_GAP = 14;
const LANE_HEIGHT = 2;

/** Returns the column of each service. The calls that close a cycle are ignored, and so run from right to left. */
function assignColumns(calls) {
  const outgoing = Map.groupBy(calls, ({ parent }) => parent);
  const called = new Set(calls.map(({ child }) => child));
  const columns = new Map();
  const order = [];
  // The map's limit on calls bounds this recursion.
  function visit(name) {
    if (columns.has(name)) return;
    columns.set(name, 0);
    for (const { child } of outgoing.get(name) ?? []) visit(child);
    order.unshift(name);
  }
  [...outgoing.keys()].sort((a, b) => called.has(a) - called.has(b)).forEach(visit);
  for (const [position, name] of order.entries())
    for (const { child } of outgoing.get(name) ?? [])
      if (order.indexOf(child) > position) columns.set(child, Math.max(columns.get(child), columns.get(name) + 1));
  return columns;
}

/** Returns the places that a call passes from left to right: a box, the lanes, and a box. */
function route({ parent, child }, boxes) {
  const [left, right] = [boxes.get(parent), boxes.get(child)].sort((a, b) => a.column - b.column);
  const places = [left];
  for (let column = left.column + 1; column < right.column; column++)
    places.push({ column, height: LANE_HEIGHT, before: [places.at(-1)] });
  right.before.push(places.at(-1));
  return [...places, right];
}

function drawPath(places, shift) {
  const parts = places.slice(1).map((place, index) => {
    const from = places[index];
    const middle = place.x - COLUMN_GAP / 2;
    const curve = `C${middle} ${from.y + shift} ${middle} ${place.y + shift} ${place.x} ${place.y + shift}`;
    return `${index ? "L" : "M"}${from.x + BOX_WIDTH} ${from.y + shift}${curve}`;
  });
  return parts.join("");
}

/** Returns the size of the map, each service's box by the middle of its left side, and an SVG path for each call. */
export function layOut(given) {
  // The order of names keeps the map still when the counts change.
  const calls = given.toSorted((a, b) => `${a.parent} ${a.child}`.localeCompare(`${b.parent} ${b.child}`));
  const boxes = new Map();
  for (const [name, column] of assignColumns(calls)) boxes.set(name, { name, column, height: BOX_HEIGHT, before: [] });
  const routes = calls.map((call) => route(call, boxes));
  const columns = Object.values(Object.groupBy(new Set(routes.flat()), ({ column }) => column));
  const measure = (places) => places.reduce((sum, place) => sum + place.height + ROW_GAP, 0);
  const height = Math.max(...columns.map(measure));
  // Few lines cross if each place lies near those that lead to it.
  const findPull = ({ before }) => before.reduce((sum, { y }) => sum + y, 0) / (before.length || 1);
  for (const places of columns) {
    let top = (height - measure(places) + ROW_GAP) / 2;
    for (const place of places.sort((a, b) => findPull(a) - findPull(b))) {
      place.x = place.column * (BOX_WIDTH + COLUMN_GAP);
      place.y = top + place.height / 2;
      top += place.height + ROW_GAP;
    }
  }
  const arrows = calls.map((call, index) => {
    const isBackward = routes[index][0].name !== call.parent;
    return { call, isBackward, path: drawPath(routes[index], isBackward ? ROW_GAP - LANE_HEIGHT : 0) };
  });
  return { width: columns.length * (BOX_WIDTH + COLUMN_GAP) - COLUMN_GAP, height, boxes: [...boxes.values()], arrows };
}
