// Builds the SQL of a page of records. A page begins at a place in the order of the records rather than at an offset,
// so that records which arrive meanwhile do not move it. A place is a time and two keys that order equal times.
import { formatValue, quoteName } from "../format.js";
import { isSearched, quoteText, withRows } from "./queries.js";
import { LINE_CHARS_MAX } from "./text.js";

/** Returns the place of a record that `pageQuery` has found. */
export function readPlace({ columns, row, types }, time) {
  const index = columns.indexOf(time);
  return [formatValue(row[index], types[index]), ...row.slice(-2).map(String)];
}

const direct = (isAscending) =>
  isAscending ? { order: "ASC", beyond: ">", farthest: "max" } : { order: "DESC", beyond: "<", farthest: "min" };

const orderBy = (keys, order, limit) => `ORDER BY ${keys.map((key) => `${key} ${order}`).join(", ")} LIMIT ${limit}`;

/** Returns the conditions that keep the rows beyond a place. The first, on the time alone, lets blocks be skipped. */
const keepBeyond = (keys, beyond, place) =>
  place
    ? [
        `${keys[0]} ${beyond}= ${quoteText(place[0])}`,
        `(${keys.join(", ")}) ${beyond} (${place.map(quoteText).join(", ")})`,
      ]
    : [];

const hashValues = (source) =>
  `md5({${source.columns.map((name, index) => `c${index} = ${quoteName(name)}`).join(", ")}}::text)`;

/** A table's records with equal times are in the order of their arrival at a shard. */
function tablePageQuery(source, items, { order, beyond }, place, limit) {
  const keys = ["_seq_no", "_id"];
  return withRows(
    { ...source, conditions: keepBeyond([quoteName(source.time), ...keys], beyond, place) },
    `SELECT ${[...items, ...keys].join(", ")}`,
    // A name could also mean the column that highlight returns.
    orderBy([source.columns.indexOf(source.time) + 1, ...keys], order, limit),
  );
}

/**
 * A view's records have no ids, so their keys are a hash of their values and a number among equal records. Only the
 * records up to the page's last time are hashed.
 */
function viewPageQuery(source, items, { order, beyond, farthest }, place, limit) {
  const time = quoteName(source.time);
  const keep = (operator) => (place ? [`${time} ${operator} ${quoteText(place[0])}`] : []);
  const last = withRows(
    { ...source, conditions: keep(beyond) },
    `(SELECT ${place ? `coalesce(${farthest}(t), ${quoteText(place[0])})` : `${farthest}(t)`} FROM (SELECT ${time} AS t`,
    `${orderBy([1], order, limit)}) AS times)`,
  );
  const hash = hashValues(source);
  const keys = [`c${source.columns.indexOf(source.time)}`, "hash", "number"];
  const { stmt, args } = withRows(
    { ...source, conditions: [...keep(`${beyond}=`), `${last.stmt} ${beyond}= ${time}`] },
    `SELECT * FROM (SELECT *, row_number() OVER (PARTITION BY ${keys[0]}, hash) AS number\n` +
      `FROM (SELECT ${items.map((item, index) => `${item} AS c${index}`).join(", ")}, ${hash} AS hash`,
    `) AS hashed) AS numbered\n${place ? `WHERE ${keepBeyond(keys, beyond, place)[1]}\n` : ""}` +
      orderBy(keys, order, limit),
  );
  return { stmt, args: [...args, ...last.args] };
}

/** Returns the query of the records beyond a place, if one is given: their columns, marked message and two keys. */
export function pageQuery(source, isAscending, place, limit) {
  const marked =
    source.text && isSearched(source) ? `highlight(${quoteName(source.text)}, ${LINE_CHARS_MAX})` : "NULL::text";
  const items = [...source.columns.map((name) => quoteName(name)), marked];
  return (source.isStored ? tablePageQuery : viewPageQuery)(source, items, direct(isAscending), place, limit);
}

/**
 * Returns the query of whether a place among a view's records with one time is lost, because none has its hash any
 * more. That is so if the view has a column such as `now()`.
 */
export function lostPlaceQuery(source, [time, hash]) {
  return withRows(
    { ...source, conditions: [`${quoteName(source.time)} = ${quoteText(time)}`] },
    `SELECT bool_and(${hashValues(source)} <> ${quoteText(hash)})`,
    "",
  );
}

/** Returns the query of the first records in a source's order, with their columns only. */
export function exportQuery(source, limit) {
  const keys = [quoteName(source.time), ...(source.isStored ? ["_seq_no", "_id"] : [])];
  const items = source.columns.map((name) => quoteName(name));
  return withRows(source, `SELECT ${items.join(", ")}`, orderBy(keys, direct(source.isOldestFirst).order, limit));
}
