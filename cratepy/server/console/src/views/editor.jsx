// The SQL view: an editor, the schema tree and the results.
import { autocompletion } from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { PostgreSQL, sql } from "@codemirror/lang-sql";
import { syntaxHighlighting } from "@codemirror/language";
import { Compartment } from "@codemirror/state";
import { EditorView, keymap, placeholder } from "@codemirror/view";
import { classHighlighter } from "@lezer/highlight";
import { useEffect, useRef, useState } from "preact/hooks";
import { run, select } from "../api.js";
import { splitStatements } from "../format.js";
import { Result } from "./result.jsx";
import { SchemaTree } from "./schema.jsx";

const HISTORY_MAX = 50;
const STORED_CHARS_MAX = 20_000;
const SECRETS = /password|secret|token|credential|_key|repository|subscription|:\/\//i;
const language = new Compartment();

/** Returns the tables that the user can see, each with its top-level columns in order. */
async function fetchTables() {
  const rows = await select(`SELECT table_schema AS schema, table_name AS name,
    array_agg({name = column_name, type = data_type, position = ordinal_position}) AS columns
    FROM information_schema.columns WHERE column_name NOT LIKE '%[%' GROUP BY 1, 2 ORDER BY 1, 2`);
  for (const table of rows) table.columns.sort((a, b) => a.position - b.position);
  return rows;
}

function configureCompletion(view, tables) {
  const schema = Object.create(null);
  const escape = (name) => name.replaceAll(".", "\\.");
  const columnNames = (table) => table.columns.map((column) => column.name);
  for (const table of tables) schema[`${escape(table.schema)}.${escape(table.name)}`] = columnNames(table);
  function completeColumns(context) {
    const word = context.matchBefore(/[\w.]+/),
      words = new Set(context.state.doc.toString().split(/\W+/));
    const names = tables.filter((table) => words.has(table.name)).flatMap(columnNames);
    return (
      word && {
        from: word.from,
        options: names.filter((name) => /^[a-z_][a-z\d_]*$/.test(name)).map((label) => ({ label, type: "property" })),
      }
    );
  }
  const support = sql({ dialect: PostgreSQL, schema, defaultSchema: "doc", upperCaseKeywords: true });
  view.dispatch({
    effects: language.reconfigure([support, support.language.data.of({ autocomplete: completeColumns })]),
  });
}

const loadHistory = () => JSON.parse(sessionStorage.history ?? "[]");
const mayStore = (text) => text.length <= STORED_CHARS_MAX && !SECRETS.test(text);

function addToHistory(text) {
  if (mayStore(text))
    sessionStorage.history = JSON.stringify([...new Set([text, ...loadHistory()])].slice(0, HISTORY_MAX));
}

/** Keeps the editor's text across a reload. */
function saveText({ docChanged, state }) {
  if (!docChanged) return;
  const text = state.doc.toString();
  sessionStorage.editorText = mayStore(text) ? text : "";
}

export function Editor({ isShown }) {
  const container = useRef(),
    view = useRef(),
    running = useRef();
  const [results, setResults] = useState([]);
  const [isRunning, setRunning] = useState(false);
  const [tables, setTables] = useState([]);

  async function loadCatalog() {
    const found = await fetchTables().catch(() => []); // Without the catalog, only keywords are completed.
    setTables(found);
    configureCompletion(view.current, found);
  }

  async function execute(prefix = "") {
    const { state } = view.current,
      { from, to } = state.selection.main;
    const script = state.sliceDoc(from, to) || state.doc.toString();
    if (running.current || !script.trim()) return;
    const mayWrite = prefix.includes("ANALYZE") && /\b(insert|update|delete|merge)\b/i.test(script);
    if (mayWrite && !confirm("Analyze runs the statement, and its changes stay. Run it?")) return;
    const { signal } = (running.current = new AbortController());
    addToHistory(script);
    setResults([]);
    setRunning(true);
    for (const text of splitStatements(script).map((one) => prefix + one)) {
      const result = await run(text, [], signal).catch((error) => ({
        error: signal.aborted ? new Error("Cancelled.") : error,
      }));
      setResults((before) => [...before, { ...result, text }]);
      if (result.error) break;
    }
    running.current = null;
    setRunning(false);
    if (/\b(create|alter|drop)\b/i.test(script)) loadCatalog();
  }

  function insertText(text) {
    view.current.dispatch(view.current.state.replaceSelection(text));
    view.current.focus();
  }

  function replaceText(text) {
    view.current.dispatch({ changes: { from: 0, to: view.current.state.doc.length, insert: text } });
    view.current.focus();
  }

  useEffect(() => {
    if (!isShown) return;
    view.current ??= new EditorView({
      parent: container.current,
      doc: sessionStorage.editorText,
      extensions: [
        keymap.of([
          { key: "Mod-Enter", run: () => Boolean(execute()) },
          { key: "Escape", run: () => running.current?.abort() },
          ...defaultKeymap,
          ...historyKeymap,
        ]),
        history(),
        autocompletion(),
        language.of([]),
        syntaxHighlighting(classHighlighter),
        placeholder("SELECT name FROM sys.nodes"),
        EditorView.lineWrapping,
        EditorView.updateListener.of(saveText),
        EditorView.contentAttributes.of({ "aria-label": "Statements", tabindex: "0" }),
      ],
    });
    // Other views pass a statement through sessionStorage. It is never read from the URL, which another site controls.
    if (sessionStorage.draft) replaceText(sessionStorage.draft);
    delete sessionStorage.draft;
    view.current.focus();
    loadCatalog();
  }, [isShown]);
  useEffect(
    () => () => {
      running.current?.abort();
      view.current?.destroy();
    },
    [],
  );

  return (
    <div class="workbench" hidden={!isShown}>
      <div>
        <div ref={container} />
        <div class="bar">
          <button class="primary" disabled={isRunning} onClick={() => execute()}>
            Run
          </button>
          <button disabled={isRunning} onClick={() => execute("EXPLAIN (COSTS true) ")}>
            Explain
          </button>
          <button disabled={isRunning} onClick={() => execute("EXPLAIN ANALYZE ")}>
            Analyze
          </button>
          <button disabled={!isRunning} onClick={() => running.current?.abort()}>
            Cancel
          </button>
          <select aria-label="History" value="" onChange={(event) => replaceText(event.target.value)}>
            <option value="" disabled>
              History
            </option>
            {loadHistory().map((text) => (
              <option value={text}>{text.slice(0, 80)}</option>
            ))}
          </select>
          <span class="quiet" aria-live="polite">
            {isRunning ? "Running… Esc cancels." : "Ctrl+Enter runs the selection, or everything."}
          </span>
        </div>
        {results.map((result) => (
          <Result result={result} />
        ))}
      </div>
      <SchemaTree tables={tables} onInsert={insertText} />
    </div>
  );
}
