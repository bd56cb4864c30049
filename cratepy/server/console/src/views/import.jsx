// The Import view: previews a file with its guessed types, and loads it into a table.
import { useEffect, useState } from "preact/hooks";
import { upload, useRows } from "../api.js";
import { ErrorMessage, ResultTable, Section, Warnings } from "../components.jsx";
import { formatBytes, plural, quoteName, typeName } from "../format.js";
import { tableLink } from "./tables.jsx";

/** The preview sends the whole file, so it waits until the user has stopped typing. */
const PREVIEW_DELAY_MS = 400;
const TYPES = ["text", "bigint", "double precision", "boolean", "date", "timestamp", "timestamptz"];

/** The formats that can be chosen, each with its options. */
const FORMATS = {
  automatic: {},
  CSV: { format: "csv" },
  JSON: { format: "json" },
  Parquet: { format: "parquet" },
  "log lines": { format: "lines" },
  "log lines, stack traces joined": { format: "lines", multiline: true },
};

const suggestTableName = (file) =>
  file.name
    .replace(/(?<=.)\..*/, "")
    .toLowerCase()
    .replace(/[^\p{L}\d]+/gu, "_")
    .replace(/^_+|_+$/g, "");

/** Parses options as the warnings spell them: `date_order => 'dmy', skip => 2`. Other text becomes an unknown option. */
function parseOptions(text) {
  const pairs = text.matchAll(/([^\s,=]+)\s*(?:=>?\s*(?:'((?:[^']|'')*)'|([^\s,]*)))?/g);
  return Object.fromEntries(
    [...pairs].map(([, name, quoted, bare]) => [name, quoted?.replaceAll("''", "'") ?? bare ?? ""]),
  );
}

/** Asks the node how it would read the file. The previous preview stays visible until the new one arrives. */
function usePreview(table, file, options) {
  const [state, setState] = useState({});
  const key = JSON.stringify([table, options]);
  useEffect(() => {
    const controller = new AbortController();
    const request = () =>
      upload(table, file, { ...options, preview: true, types: true }, controller.signal).then(
        (result) => setState({ key, result }),
        (error) => controller.signal.aborted || setState(({ result }) => ({ key, result, error })),
      );
    const timer = setTimeout(request, PREVIEW_DELAY_MS);
    return () => {
      clearTimeout(timer);
      controller.abort();
    };
  }, [key]);
  return { ...state, isCurrent: state.key == key };
}

function ColumnTypes({ result, types, onChange }) {
  function choose(name, type) {
    const { [name]: _, ...others } = types;
    onChange(type ? { ...others, [name]: type } : others);
  }
  return (
    <Section
      name="Column types"
      rows={result.cols.map((name, index) => ({ name, type: typeName(result.col_types[index]) }))}
      columns={{
        Column: ({ name }) => name,
        "Read as": ({ name, type }) => {
          const chosen = Object.hasOwn(types, name) ? types[name] : "";
          return (
            <select
              aria-label={`Type of ${name}`}
              value={chosen}
              onChange={(event) => choose(name, event.target.value)}
            >
              <option value="">{chosen ? "automatic" : `${type} (automatic)`}</option>
              {TYPES.map((option) => (
                <option>{option}</option>
              ))}
            </select>
          );
        },
      }}
    />
  );
}

function FileImport({ file, onDone }) {
  const [schema, setSchema] = useState("doc");
  const [name, setName] = useState(suggestTableName(file));
  const [normalizes, setNormalizes] = useState(true);
  const [types, setTypes] = useState({});
  const [format, setFormat] = useState("automatic");
  const [pattern, setPattern] = useState("");
  const [optionsText, setOptionsText] = useState("");
  const [{ isRunning, error }, setProgress] = useState({});
  const table = quoteName(schema, name);
  const isLines = FORMATS[format].format == "lines";
  const options = {
    normalize_names: normalizes,
    ...FORMATS[format],
    ...(isLines && pattern && { pattern }),
    ...parseOptions(optionsText),
    ...Object.fromEntries(Object.entries(types).map(([column, type]) => [`types.${column}`, type])),
  };
  const preview = usePreview(table, file, options);
  const existing = useRows("SELECT 1 FROM information_schema.tables WHERE table_schema = ? AND table_name = ?", [
    schema,
    name,
  ]);

  function start() {
    setProgress({ isRunning: true });
    upload(table, file, options).then(
      (result) => onDone({ ...result, schema, name }),
      (error) => setProgress({ error }),
    );
  }
  function changeColumns(set, value) {
    set(value);
    setTypes({}); // The chosen types refer to the old column names.
  }
  return (
    <>
      <h2>
        {file.name} ({formatBytes(file.size)})
      </h2>
      <div class="bar">
        <label>
          Schema <input size="8" value={schema} onInput={(event) => setSchema(event.target.value)} />
        </label>
        <label>
          Table <input value={name} onInput={(event) => setName(event.target.value)} />
        </label>
        <label>
          Format{" "}
          <select value={format} onChange={(event) => changeColumns(setFormat, event.target.value)}>
            {Object.keys(FORMATS).map((option) => (
              <option>{option}</option>
            ))}
          </select>
        </label>
        {isLines && (
          <label>
            Pattern{" "}
            <input
              size="40"
              placeholder="(?P<level>\w+): (?P<message>.*)"
              value={pattern}
              onInput={(event) => changeColumns(setPattern, event.target.value)}
            />
          </label>
        )}
        <label>
          Options{" "}
          <input
            placeholder="delimiter => ';'"
            value={optionsText}
            onInput={(event) => setOptionsText(event.target.value)}
          />
        </label>
        <label>
          <input type="checkbox" checked={normalizes} onChange={() => changeColumns(setNormalizes, !normalizes)} />{" "}
          Simplify column names
        </label>
        <button
          class="primary"
          disabled={isRunning || !preview.isCurrent || Boolean(preview.error) || !existing.rows}
          onClick={start}
        >
          {existing.rows?.length ? "Append to table" : "Create table"}
        </button>
        <span class="quiet" aria-live="polite">
          {isRunning ? "Importing…" : preview.isCurrent ? "Nothing has been written yet." : "Reading the file…"}
        </span>
      </div>
      <ErrorMessage error={error ?? preview.error} />
      {preview.result && (
        <>
          <Warnings warnings={preview.result.warnings} />
          <h2>First rows</h2>
          <ResultTable name="First rows" result={preview.result} />
          <ColumnTypes result={preview.result} types={types} onChange={setTypes} />
        </>
      )}
    </>
  );
}

export function Import({ isShown }) {
  const [file, setFile] = useState();
  const [done, setDone] = useState();
  useEffect(() => {
    // A file that is dropped on any view opens the Import view.
    window.ondragover = (event) => {
      if (event.dataTransfer.types.includes("Files")) event.preventDefault();
    };
    window.ondrop = (event) => {
      if (event.defaultPrevented || !event.dataTransfer.files.length) return;
      event.preventDefault();
      setFile(event.dataTransfer.files[0]);
      location.hash = "import";
    };
  }, []);
  function finish(result) {
    setDone(result);
    setFile((current) => (current == file ? undefined : current));
  }
  function choose({ target }) {
    setFile(target.files[0]);
    target.value = ""; // Otherwise choosing the same file again would not be reported.
  }
  if (!isShown && !file) return null;
  return (
    <div hidden={!isShown}>
      <label class="dropzone">
        Drop a CSV, JSON, Parquet or log file here, or choose one.
        <input type="file" onChange={choose} />
      </label>
      {file ? (
        <FileImport key={file} file={file} onDone={finish} />
      ) : (
        done && (
          <>
            <p role="status" class="box GREEN">
              Imported {plural(done.rowcount, "row")} into{" "}
              <a href={tableLink(done.schema, done.name)}>
                {done.schema}.{done.name}
              </a>
              .
            </p>
            <Warnings warnings={done.warnings} />
          </>
        )
      )}
    </div>
  );
}
