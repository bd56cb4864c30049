// Shows the editor of a PromQL expression, and the list of metrics.
import { acceptCompletion, autocompletion } from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap, insertNewline } from "@codemirror/commands";
import { EditorView, highlightSpecialChars, keymap, placeholder } from "@codemirror/view";
import { useEffect, useRef, useState } from "preact/hooks";
import { ErrorMessage } from "../components.jsx";
import { formatNumber, plural } from "../format.js";
import { complete, NAMES_MAX } from "./completion.js";
import { showText } from "./text.js";

const LISTED_MAX = 300;

export function PromqlEditor(props) {
  const container = useRef(),
    view = useRef(),
    latest = useRef();
  latest.current = props;
  const draw = () => (latest.current.onDraw(view.current.state.doc.toString()), true);
  useEffect(() => {
    // A selector with a mistake has no labels to offer. Drawing it shows the error.
    const source = ({ state, pos, explicit }) =>
      complete(state.doc.toString(), pos, explicit, latest.current.listLabels).catch(() => null);
    view.current = new EditorView({
      parent: container.current,
      extensions: [
        keymap.of([
          { key: "Enter", run: draw, shift: insertNewline },
          { key: "Mod-Enter", run: draw },
          { key: "Tab", run: acceptCompletion },
          ...defaultKeymap,
          ...historyKeymap,
        ]),
        history(),
        autocompletion({ override: [source], icons: false }),
        highlightSpecialChars(),
        placeholder("sum by (job) (rate(http_requests_total[5m]))"),
        EditorView.lineWrapping,
        EditorView.contentAttributes.of({ "aria-label": "PromQL expression", tabindex: "0" }),
      ],
    });
    return () => view.current.destroy();
  }, []);
  useEffect(() => {
    const { doc } = view.current.state;
    if (doc.toString() != props.text)
      view.current.dispatch({ changes: { from: 0, to: doc.length, insert: props.text } });
  }, [props.text]);
  return (
    <div class="bar">
      <div class="wide" ref={container} />
      <button class="primary" onClick={draw}>
        Draw
      </button>
    </div>
  );
}

/** Lists the metrics that have samples in the range. */
export function MetricList({ listLabels, onChoose }) {
  const [{ names, error }, setState] = useState({});
  const [typed, setTyped] = useState("");
  useEffect(() => {
    let isStopped;
    listLabels("{}", "__name__").then(
      (names) => isStopped || setState({ names }),
      (error) => isStopped || setState({ error }),
    );
    return () => (isStopped = true);
  }, [listLabels]);
  const words = typed.toLowerCase().split(/\s+/);
  const matching = (names ?? []).filter((name) => words.every((word) => name.toLowerCase().includes(word)));
  return (
    <section class="side" aria-label="Metrics">
      <input
        type="search"
        aria-label="Find a metric"
        placeholder="Find a metric"
        value={typed}
        onInput={(event) => setTyped(event.target.value)}
      />
      <ErrorMessage error={error} />
      <ul>
        {matching.slice(0, LISTED_MAX).map((name) => (
          <li>
            <button class="plain" onClick={() => onChoose(name)}>
              {showText(name)}
            </button>
          </li>
        ))}
      </ul>
      <small>
        {names
          ? `${names.length >= NAMES_MAX ? "At least " : ""}${plural(matching.length, "metric")} in this range.`
          : !error && "Loading…"}
        {matching.length > LISTED_MAX && ` The first ${formatNumber(LISTED_MAX)} are listed.`}
      </small>
    </section>
  );
}
