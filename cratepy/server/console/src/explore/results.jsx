// Runs the queries of the Explore view, and shows their text.
import { useEffect, useState } from "preact/hooks";
import { run } from "../api.js";

const ROWS_MAX = 300_000;

/**
 * Runs a statement whenever it or `round` changes, and cancels the one before. The last result stays until the next
 * arrives, together with the `details` that it was asked with.
 */
export function useResult(stmt, round, details) {
  const [state, setState] = useState({});
  useEffect(() => {
    if (!stmt) return setState({});
    const asking = new AbortController();
    setState((last) => ({ ...last, isLoading: true }));
    run(stmt, [], asking.signal, ROWS_MAX).then(
      (result) => asking.signal.aborted || setState({ result, details }),
      (error) => asking.signal.aborted || setState({ error }),
    );
    return () => asking.abort();
  }, [stmt, round]);
  return state;
}

export const ShownSql = ({ statements, title = "SQL" }) => (
  <details class="shown-sql">
    <summary>{title}</summary>
    {statements.filter(Boolean).map((text) => (
      <pre class="box">{text}</pre>
    ))}
  </details>
);
