// The tree of schemas, tables and columns next to the SQL editor.
import { PostgreSQL } from "@codemirror/lang-sql";
import { useState } from "preact/hooks";
import { SYSTEM_SCHEMAS } from "../api.js";
import { formatNumber, quoteIfNeeded } from "../format.js";

const TABLES_SHOWN_MAX = 200;
const KEYWORDS = new Set(`${PostgreSQL.spec.keywords} ${PostgreSQL.spec.types}`.split(" "));
const toSql = (name) => quoteIfNeeded(name, KEYWORDS);

/** A node of the tree. Its children are rendered only while it is open. */
function Branch({ name, isOpenAtFirst = false, renderChildren }) {
  const [isOpen, setOpen] = useState(isOpenAtFirst);
  return (
    <details open={isOpen} onToggle={(event) => setOpen(event.target.open)}>
      <summary>{name}</summary>
      {isOpen && renderChildren()}
    </details>
  );
}

function Columns({ table, onInsert }) {
  return (
    <>
      <button onClick={() => onInsert(`${toSql(table.schema)}.${toSql(table.name)}`)}>
        <i>Insert table name</i>
      </button>
      {table.columns.map(({ name, type }) => (
        <button onClick={() => onInsert(toSql(name))}>
          {name} <small>{type}</small>
        </button>
      ))}
    </>
  );
}

/** Lists the user's schemas before the system schemas. Clicking a name passes it to `onInsert` as SQL. */
export function SchemaTree({ tables, onInsert }) {
  const [filter, setFilter] = useState("");
  const matches = tables.filter((table) => table.name.toLowerCase().includes(filter.toLowerCase()));
  const isSystem = (schema) => SYSTEM_SCHEMAS.includes(schema);
  const schemas = [...Map.groupBy(matches, (table) => table.schema)].sort(([a], [b]) => isSystem(a) - isSystem(b));
  const renderTables = (members) => (
    <>
      {members.slice(0, TABLES_SHOWN_MAX).map((table) => (
        <Branch
          key={table.name}
          name={table.name}
          renderChildren={() => <Columns table={table} onInsert={onInsert} />}
        />
      ))}
      {members.length > TABLES_SHOWN_MAX && (
        <p class="quiet">Search to find the other {formatNumber(members.length - TABLES_SHOWN_MAX)} tables.</p>
      )}
    </>
  );
  return (
    <section class="tree" aria-label="Schemas">
      <input
        type="search"
        aria-label="Find a table"
        placeholder="Find a table"
        value={filter}
        onInput={(event) => setFilter(event.target.value)}
      />
      {schemas.map(([schema, members]) => (
        <Branch
          key={`${schema} ${Boolean(filter)}`}
          name={schema}
          isOpenAtFirst={Boolean(filter) || !isSystem(schema)}
          renderChildren={() => renderTables(members)}
        />
      ))}
    </section>
  );
}
