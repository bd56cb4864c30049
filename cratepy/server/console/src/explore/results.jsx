// Runs the queries of the Explore view, and shows their text. A statement is a text, or {stmt, args}.
import { useEffect, useMemo, useState } from "preact/hooks";
import { run } from "../api.js";
import { fillArguments } from "./queries.js";

export const ROWS_MAX = 300_000;
const TYPING_PAUSE_MS = 150;

/** Runs a statement, if there is one, whenever it or `round` changes. */
export function useResult(statement, round, details) {
  const { stmt, args } = statement?.stmt ? statement : { stmt: statement, args: [] };
  return useAnswer(stmt && ((signal) => run(stmt, args, signal, ROWS_MAX)), [stmt, args, round], details);
}

/**
 * Calls `ask`, if it is given, whenever `question` changes, and cancels the call before. The last result stays until
 * the next arrives, together with the `details` that it was asked with.
 */
export function useAnswer(ask, question, details) {
  const [state, setState] = useState({});
  const asked = JSON.stringify(question);
  useEffect(() => {
    if (!ask) return setState({});
    const asking = new AbortController();
    ask(asking.signal).then(
      (result) => asking.signal.aborted || setState({ asked, result, details }),
      (error) => asking.signal.aborted || setState({ asked, error, details }),
    );
    return () => asking.abort();
  }, [asked]);
  return { ...state, isLoading: Boolean(ask) && state.asked != asked };
}

/** Returns a statement's text once it has stayed the same for a moment, and until then the one before. */
export function useSettled(text) {
  const [settled, setSettled] = useState();
  useEffect(() => {
    if (!text) return setSettled(text);
    const timer = setTimeout(() => setSettled(text), TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [text]);
  return text && settled;
}

/** Returns a range that follows the clock only once a minute, for the queries that Live need not repeat. */
export function useSteadyRange({ name, from, to }) {
  const end = Math.ceil(to / 60_000) * 60_000;
  return useMemo(() => ({ from, to: name ? end : to }), name ? [name, end] : [from, to]);
}

export const ShownSql = ({ statements, title = "SQL" }) => (
  <details class="shown-sql">
    <summary>{title}</summary>
    {statements.filter(Boolean).map((statement) => (
      <pre class="box">{statement.stmt ? fillArguments(statement) : statement}</pre>
    ))}
  </details>
);
