// Builds the queries of alerts from those of the Explore view. A comparison is a text such as "> 5".
import { quoteName, replaceWords, splitStatements } from "../format.js";
import { fieldValue, fillArguments, quoteText, withRows } from "./queries.js";

const minutesAgo = (minutes) => `now() - '${minutes} minutes'::interval`;

/** Returns a name that Alertmanager accepts for a label, and that is not the column of the value. */
const nameLabel = (name) => quoteName(name.replace(/\W/g, "_").replace(/^(?=\d|value$)/, "_"));

/** Returns the query that counts the latest records of a source, for each value of a field if there is one. */
export function countAlertQuery(source, path, comparison, minutes) {
  const label = path ? `${fieldValue({ path, isText: true }, source)} AS ${nameLabel(path.at(-1))}, ` : "";
  const hasNoZone = source.table.columns.some(({ name, type }) => name == source.time && type.includes("without"));
  const bounds = [minutesAgo(minutes), "now()"].map((time) => (hasNoZone ? `(${time}) AT TIME ZONE 'UTC'` : time));
  const having = `${path ? "GROUP BY 1 " : ""}HAVING count(*) ${comparison}`;
  return fillArguments(withRows({ ...source, bounds }, `SELECT ${label}count(*) AS value`, having));
}

/** Returns the query of the average of each line of a chart. `axes` says which of the columns `cols` make a line. */
export function chartAlertQuery(text, step, cols, axes, comparison, minutes) {
  const words = { $from: `(${minutesAgo(minutes)})`, $to: "now()", $step: `'${step / 1000} seconds'::interval` };
  // Each key of an object that is called labels becomes a label of the alert.
  const names = cols.includes("labels") ? cols : cols.map((name) => (name == "tags" ? "labels" : name));
  const labels = axes.labels.map((index) => `${quoteName(cols[index])} AS ${nameLabel(names[index])}, `);
  const grouping = labels.length ? `GROUP BY ${labels.map((_, index) => index + 1).join(", ")} ` : "";
  const value = `avg(points.${quoteName(cols[axes.values[0]])})`;
  const points = replaceWords(splitStatements(text)[0], words);
  return `SELECT ${labels.join("")}${value} AS value FROM (\n${points}\n) AS points ${grouping}HAVING ${value} ${comparison}`;
}

export function promqlAlertQuery(text, comparison) {
  const closing = text.includes("#") ? "\n)" : ")"; // A comment reaches to the end of its line.
  return `PROMQL ${quoteText(comparison ? `(${text}${closing} ${comparison.replace("=", "==")}` : text)}`;
}
