// Draws a query result as a line chart or a bar chart.
import { Bar, Cell, COLORS, LineChart, Table } from "../components.jsx";
import { formatNumber, formatValue, isNumber, isTime } from "../format.js";

/**
 * Assigns the columns of a result, by index, to the x axis, the labels that tell the series apart, and the values.
 * The x axis is the first time column, or else the first column.
 */
export function chooseAxes({ col_types, rows }) {
  const x = Math.max(0, col_types.findIndex(isTime));
  const others = [...col_types.keys()].filter((index) => index != x);
  const values = others.filter((index) => isNumber(col_types[index]));
  const countDistinct = (indexes) =>
    new Set(rows.map((row) => JSON.stringify(indexes.map((index) => row[index])))).size;
  const labels = others.filter((index) => !isNumber(col_types[index]) && !isTime(col_types[index]));
  if (countDistinct([x]) == rows.length) {
    // Series need not share their x values, but labels that rarely repeat are not series.
    return { x, labels: countDistinct(labels) <= rows.length / 2 ? labels : [], values };
  }
  // In (time, station id, value), the series is identified by a number.
  if (!labels.length && values.length > 1 && isTime(col_types[x]) && rows.every((row) => !(row[values[0]] % 1)))
    labels.push(values.shift());
  return { x, labels, values };
}

function Lines({ result: { cols, col_types, rows }, axes: { x, labels, values } }) {
  const points = rows.filter((row) => row[x] != null && isFinite(row[x]));
  const xs = [...new Set(points.map((row) => Number(row[x])))].sort((a, b) => a - b);
  const positions = new Map(xs.map((value, position) => [value, position]));
  const groups = Map.groupBy(points, (row) =>
    labels.map((index) => formatValue(row[index] ?? "NULL", col_types[index])).join(", "),
  );
  const series = [...groups].flatMap(([label, group]) => values.map((index) => ({ label, group, index })));
  const drawn = series.slice(0, COLORS.length);
  let hasDuplicates = false;
  const ys = drawn.map(({ group, index }) => {
    const line = xs.map(() => undefined);
    for (const row of group) {
      const position = positions.get(Number(row[x]));
      hasDuplicates ||= line[position] !== undefined;
      line[position] = row[index] != null && isFinite(row[index]) ? Number(row[index]) : null;
    }
    return line;
  });
  const nameOf = ({ label, index }) =>
    !labels.length ? cols[index] : values.length > 1 ? `${label}: ${cols[index]}` : label;
  return (
    <>
      {series.length > drawn.length && (
        <p class="box YELLOW">
          Only the first {drawn.length} of {formatNumber(series.length)} series are drawn.
        </p>
      )}
      {hasDuplicates && (
        <p class="box YELLOW">
          A series has several rows for the same {cols[x]}, and only the last is drawn. Use GROUP BY to combine them.
        </p>
      )}
      <LineChart
        label={`${values.map((index) => cols[index]).join(", ")} by ${cols[x]}`}
        x={cols[x]}
        isTime={isTime(col_types[x])}
        names={drawn.map(nameOf)}
        data={[xs, ...ys]}
        height={260}
      />
    </>
  );
}

function Bars({ result: { cols, col_types, rows }, axes: { values } }) {
  const columns = cols.map((name, index) => {
    const largest = values.includes(index) && Math.max(...rows.map((row) => Math.abs(row[index]) || 0));
    return [
      name,
      (row) => (
        <>
          {largest > 0 && <Bar fraction={Math.abs(row[index]) / largest} />}{" "}
          <Cell value={row[index]} type={col_types[index]} />
        </>
      ),
    ];
  });
  return <Table name="Chart" rows={rows} columns={columns} />;
}

/** Draws lines if the x axis holds times or numbers, and bars otherwise. */
export function Chart(props) {
  const type = props.result.col_types[props.axes.x];
  return isTime(type) || isNumber(type) ? <Lines {...props} /> : <Bars {...props} />;
}
