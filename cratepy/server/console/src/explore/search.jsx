// Explains the syntax of a search, and shows where a search has a mistake. The server parses the text.
import { useEffect } from "preact/hooks";
import { ErrorMessage } from "../components.jsx";
import { showControls } from "./text.js";

const EXAMPLES = {
  "timeout db-5": "both words, in any field and in any case",
  '"connection refused"': "a phrase, or text with special characters",
  "timeout OR refused": "either word",
  "failed -renew": "without a word; NOT does the same",
  "conn*": "any characters but blanks in place of *",
  "service:payments": "a word in one field",
  'service:="payments"': "a field's whole value",
  'path:~"^/api/v[12]"': "a regular expression",
  "http.status>=500": "a comparison",
  "user.id:*": "a field that has a value",
  "(a OR b) c": "a group",
};

export const SearchHelp = () => (
  <>
    <button type="button" popovertarget="search-help">
      Syntax
    </button>
    <div id="search-help" popover="auto">
      <dl>
        {Object.entries(EXAMPLES).map(([example, meaning]) => (
          <>
            <dt>
              <code>{example}</code>
            </dt>
            <dd>{meaning}</dd>
          </>
        ))}
      </dl>
    </div>
  </>
);

/** Shows an error. If it has a position in the search, that character is marked, and the input's cursor goes there. */
export function SearchError({ error, search = "", input }) {
  const position = error?.position;
  // The server counts code points from 1, and the browser counts UTF-16 units from 0.
  const chars = [...search];
  const before = chars.slice(0, position - 1).join("");
  useEffect(() => {
    if (!position || input.current.value.trimEnd() != search.trimEnd()) return;
    input.current.focus();
    input.current.setSelectionRange(before.length, before.length);
  }, [position, search]);
  if (!position) return <ErrorMessage error={error} />;
  return (
    <p role="alert" class="box RED">
      {showControls(error.message.replace(/^\w+\[(.*)\]$/s, "$1"))}
      {"\n"}
      <code>
        {showControls(before)}
        <mark>{showControls(chars[position - 1] ?? " ")}</mark>
        {showControls(chars.slice(position).join(""))}
      </code>
    </p>
  );
}
