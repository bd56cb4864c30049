import { autocompletion } from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { PostgreSQL, sql } from "@codemirror/lang-sql";
import { syntaxHighlighting } from "@codemirror/language";
import { Compartment } from "@codemirror/state";
import { EditorView, keymap, placeholder } from "@codemirror/view";
import { classHighlighter } from "@lezer/highlight";
import { useEffect, useRef, useState } from "preact/hooks";
import { run, select } from "../api.js";
import { statements } from "../text.js";
import { Result } from "./result.jsx";

const HISTORY_MAX = 50;
const HISTORY_CHARS_MAX = 20_000;
const SECRETS = /password|secret|token|credential|_key|repository|subscription|:\/\//i;
const language = new Compartment();

async function learnCatalog(view) {
  const schema = Object.create(null);
  const escaped = (name) => name.replaceAll(".", "\\.");
  const tables =
    await select(`SELECT table_schema, table_name, array_agg(column_name) AS names FROM information_schema.columns
    WHERE column_name NOT LIKE '%[%' GROUP BY 1, 2`).catch(() => []); // Then only keywords are completed.
  for (const table of tables) schema[`${escaped(table.table_schema)}.${escaped(table.table_name)}`] = table.names;
  function columnsOfNamedTables(context) {
    const word = context.matchBefore(/[\w.]+/),
      words = new Set(context.state.doc.toString().split(/\W+/));
    const names = tables.filter((table) => words.has(table.table_name)).flatMap((table) => table.names);
    return (
      word && {
        from: word.from,
        options: names.filter((name) => /^[a-z_][a-z\d_]*$/.test(name)).map((label) => ({ label, type: "property" })),
      }
    );
  }
  const support = sql({ dialect: PostgreSQL, schema, defaultSchema: "doc", upperCaseKeywords: true });
  view.dispatch({
    effects: language.reconfigure([support, support.language.data.of({ autocomplete: columnsOfNamedTables })]),
  });
}

const earlier = () => JSON.parse(sessionStorage.history ?? "[]");

function remember(text) {
  if (text.length <= HISTORY_CHARS_MAX && !SECRETS.test(text))
    sessionStorage.history = JSON.stringify([...new Set([text, ...earlier()])].slice(0, HISTORY_MAX));
}

export function Editor({ isShown }) {
  const place = useRef(),
    view = useRef(),
    running = useRef();
  const [results, setResults] = useState([]);
  const [isRunning, setRunning] = useState(false);

  async function execute(prefix = "") {
    const { state } = view.current,
      { from, to } = state.selection.main;
    const script = state.sliceDoc(from, to) || state.doc.toString();
    if (running.current || !script.trim()) return;
    const { signal } = (running.current = new AbortController());
    remember(script);
    setResults([]);
    setRunning(true);
    for (const text of statements(script).map((one) => prefix + one)) {
      const result = await run(text, [], signal).catch((error) => ({
        error: signal.aborted ? new Error("Cancelled.") : error,
      }));
      setResults((before) => [...before, { ...result, text }]);
      if (result.error) break;
    }
    running.current = null;
    setRunning(false);
    if (/\b(create|alter|drop)\b/i.test(script)) learnCatalog(view.current);
  }

  function write(text) {
    view.current.dispatch({ changes: { from: 0, to: view.current.state.doc.length, insert: text } });
    view.current.focus();
  }

  useEffect(() => {
    if (!isShown) return;
    view.current ??= new EditorView({
      parent: place.current,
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
        EditorView.contentAttributes.of({ "aria-label": "Statements", tabindex: "0" }),
      ],
    });
    // Other views leave a text here. A link cannot.
    if (sessionStorage.draft) write(sessionStorage.draft);
    delete sessionStorage.draft;
    view.current.focus();
    learnCatalog(view.current);
  }, [isShown]);
  useEffect(
    () => () => {
      running.current?.abort();
      view.current?.destroy();
    },
    [],
  );

  return (
    <div hidden={!isShown}>
      <div ref={place} />
      <div class="bar">
        <button class="first" disabled={isRunning} onClick={() => execute()}>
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
        <select aria-label="History" value="" onChange={(event) => write(event.target.value)}>
          <option value="" disabled>
            History
          </option>
          {earlier().map((text) => (
            <option value={text}>{text.slice(0, 80)}</option>
          ))}
        </select>
        <span class="quiet" aria-live="polite">
          {isRunning ? "Running… Esc cancels." : "Ctrl+Enter runs the selection, or all."}
        </span>
      </div>
      {results.map((result) => (
        <Result result={result} />
      ))}
    </div>
  );
}
