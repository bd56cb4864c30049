// Converts between instants and the times on the clocks of a time zone.
import { createContext } from "preact";

const DAY_MS = 86_400_000;
const FORMATS_MAX = 50;
/** Each unit with its milliseconds, and the least duration for which it is used. */
const DURATION_UNITS = [
  ["h", 3_600_000, 7_200_000],
  ["min", 60_000, 120_000],
  ["s", 1000, 1000],
  ["ms", 1, 1],
  ["µs", 0.001, Number.MIN_VALUE],
];
const THREE_DIGITS = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const formats = new Map();

export const BROWSER_ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone ?? "UTC";

/** The name of the zone in which a view shows times. */
export const Zone = createContext("UTC");

function getFormat(timeZone) {
  if (formats.size > FORMATS_MAX) formats.clear();
  if (!formats.has(timeZone))
    formats.set(timeZone, new Intl.DateTimeFormat("en", { timeZone, timeZoneName: "longOffset" }));
  return formats.get(timeZone);
}

/** Returns the first of the names that is a time zone, or else UTC. */
export function chooseZone(...names) {
  for (const name of names.filter(Boolean)) {
    try {
      return getFormat(name).resolvedOptions().timeZone;
    } catch {
      continue;
    }
  }
  return "UTC";
}

/** Returns the milliseconds by which a zone's clocks are ahead of UTC at an instant. */
export function findOffset(ms, zone) {
  const text = getFormat(zone).format(ms);
  const [, sign, hours = 0, minutes = 0, seconds = 0] = text.match(/GMT([-+−])(\d+):(\d+)(?::(\d+))?/) ?? [];
  return (sign == "+" ? 1000 : -1000) * (3600 * hours + 60 * minutes + Number(seconds));
}

/** Formats an instant as a zone's clocks show it, such as `2026-01-01 13:00:00.000`. */
export function formatClock(instant, zone) {
  const ms = Math.floor(instant);
  if (!(Math.abs(ms) < 8.64e15 - DAY_MS)) return String(instant);
  return new Date(ms + findOffset(ms, zone)).toISOString().replace("T", " ").slice(0, -1);
}

/** Returns the instant at which a zone's clocks show a time, which is given as if it were in UTC. */
export const findInstant = (clockMs, zone) => clockMs - findOffset(clockMs - findOffset(clockMs, zone), zone);

/** Formats milliseconds in the unit that suits them. */
export function formatDuration(ms) {
  const size = Math.abs(ms);
  const [unit, factor] = DURATION_UNITS.find(([, , least]) => size >= least) ?? ["ms", 1];
  return `${THREE_DIGITS.format(ms / factor)} ${unit}`;
}
