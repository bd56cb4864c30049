// Gives each service a color, which it keeps on all pages until they are reloaded.
import { showText } from "../explore/text.js";

export const FAILED_COLOR = "#e04b4b";
/** None of these is red, which means a failure. */
const COLORS = [
  "#3d8bf2",
  "#19a99a",
  "#d99a1c",
  "#9a77ea",
  "#5aab46",
  "#d470c4",
  "#a9794f",
  "#3fb6dc",
  "#98a02c",
  "#7c8aa5",
];
const SERVICES_MAX = 10_000;
const colors = new Map();

export function colorService(name) {
  if (colors.size > SERVICES_MAX) colors.clear();
  if (!colors.has(name)) colors.set(name, COLORS[colors.size % COLORS.length]);
  return colors.get(name);
}

export const showName = (name, most) => showText(String(name || "(no name)"), most);

export const ServiceName = ({ name }) => (
  <>
    <i class="swatch" style={{ background: colorService(name) }} /> <bdi>{showName(name)}</bdi>
  </>
);
