// Collects the fields of a log: those of the listed records, the sub-columns, and the keys in a sample of the range.
import { useMemo } from "preact/hooks";
import { listFields, nameField } from "./fields.js";
import { keysQuery } from "./queries.js";
import { useResult, useSettled, useSteadyRange } from "./results.jsx";

const SCANNED_RECORDS_MAX = 200;
const SAMPLED_COLUMNS_MAX = 8;
const compareNames = new Intl.Collator().compare;

/** Returns the paths of the keys in a sample of the range. With a `word`, the sample is of objects that contain it. */
export function useSampledKeys(source, word) {
  const objects = source.table.columns.filter(({ type }) => type == "object").slice(0, SAMPLED_COLUMNS_MAX);
  const all = { ...source, search: "", range: useSteadyRange(source.range) };
  const statement = word !== "" && objects.map(({ name }) => `(${keysQuery(all, name, word)})`).join("\nUNION ALL\n");
  return useResult(useSettled(statement)).result?.rows;
}

/** Returns fields as {id, name, path, isPresent} in order of name, with those at further paths that are no objects. */
export function addFields(fields, paths = [], isPresent = false) {
  const all = new Map(fields.map((field) => [field.id, field]));
  const parents = new Set(fields.map(({ path }) => JSON.stringify(path.slice(0, 2))));
  for (const path of paths) {
    const id = JSON.stringify(path);
    if (!all.has(id) && !parents.has(id)) all.set(id, { id, name: nameField(path), path, isPresent });
  }
  return [...all.values()].sort((a, b) => compareNames(a.name, b.name));
}

/** Returns the known fields, apart from the time. A field `isPresent` if one of the records has it. */
export function useFields(records, source, keys) {
  const sampled = useSampledKeys(source);
  return useMemo(() => {
    const isListed = ({ path }) => path[0] != source.time && source.columns.includes(path[0]);
    const listPaths = (some) => some.filter(isListed).map(({ path }) => path);
    const present = addFields([], listPaths(records.slice(0, SCANNED_RECORDS_MAX).flatMap(listFields)), true);
    const declared = listPaths([...keys.values()].filter(({ type }) => type != "object"));
    return addFields(addFields(present, declared), sampled);
  }, [records, keys, sampled]);
}
