// Shows the box in which a search is typed, with a list of completions and of earlier searches.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { searchedText } from "./queries.js";
import { clearSearches, loadSearches, saveSearch } from "./search-history.js";
import { useSuggestions } from "./suggestions.js";
import { showText } from "./text.js";

/** The number of earlier searches that are listed together with completions. */
const RECALLED_MAX = 5;
const LOG_EXAMPLE = 'timeout -retry "connection refused" service:api';

const recall = (search) => ({ label: search, detail: "earlier search", head: search, tail: "", isSearch: true });
const identify = ({ head, isSearch }) => JSON.stringify([head, isSearch]);
const keepFocus = (event) => event.preventDefault();

function listHistory(user) {
  const searches = loadSearches(user).map(recall);
  return [...searches, { label: searches.length ? "Clear the history" : "No searches yet", isClearing: true }];
}

/** `input` is a reference that gets the box's element. The children follow the box in its form. */
export function SearchBox({ source, fields, keys, user, input, placeholder = LOG_EXAMPLE, onSearch, children }) {
  // The list is closed without a `cursor` or `isHistory`. `chosen` is no index, because values arrive later.
  const [{ text, cursor, isAsked, isHistory, chosen }, setList] = useState({});
  const list = useRef();
  const completions = useSuggestions(text, cursor, isAsked, { source, fields, keys });
  const earlier = (cursor == null ? [] : loadSearches(user))
    .filter((search) => search != text.trim() && search.toLowerCase().includes(text.toLowerCase()))
    .slice(0, RECALLED_MAX)
    .map(recall);
  const options = isHistory ? listHistory(user) : text ? [...completions, ...earlier] : [...earlier, ...completions];
  const active = options.findIndex((option) => identify(option) == chosen);
  const close = () => setList({});
  const open = (isAsked) => setList({ text: input.current.value, cursor: input.current.selectionEnd, isAsked });
  // The address changes a moment after a search is sent, and by then the user may have typed on.
  const sent = useRef();
  useLayoutEffect(() => {
    if (sent.current !== source.search) {
      input.current.value = source.search;
      close();
    }
    sent.current = null;
  }, [source.search]);
  useLayoutEffect(
    () => void (active >= 0 && list.current.children[active].scrollIntoView({ block: "nearest" })),
    [active],
  );

  function submit(event) {
    event?.preventDefault();
    const search = input.current.value.trimEnd();
    if (search != source.search) sent.current = search;
    close();
    saveSearch(user, search);
    onSearch(search);
  }
  function accept({ head, tail, isSearch, isUnfinished, isClearing }) {
    close();
    if (isClearing) return clearSearches(user);
    input.current.value = head + tail;
    input.current.setSelectionRange(head.length, head.length);
    if (isSearch) submit();
    else if (isUnfinished) open();
  }
  function move(step) {
    const next = options.at((active < 0 && step < 0 ? -1 : active + step) % options.length);
    setList((last) => ({ ...last, chosen: identify(next) }));
  }
  function onKeyDown(event) {
    if (event.isComposing) return;
    const { key } = event;
    const completion = options[active] ?? (text && completions[0]);
    if (key == "ArrowDown") options.length ? move(1) : open(true);
    else if (key == "ArrowUp")
      options.length ? move(-1) : setList({ isHistory: true, chosen: identify(listHistory(user)[0]) });
    else if (key == " " && event.ctrlKey) open(true);
    else if (key == "Enter" && active >= 0) accept(options[active]);
    else if (key == "Tab" && !event.shiftKey && completion?.head) accept({ ...completion, isSearch: false });
    else if (key == "Escape" && (options.length || cursor != null)) close();
    else return void (/^(Arrow|Home|End)/.test(key) && close());
    event.preventDefault();
  }
  function toggleHistory() {
    input.current.focus();
    setList({ isHistory: !isHistory });
  }
  return (
    <form class="bar" onSubmit={submit}>
      <div class="wide search-box">
        <input
          ref={input}
          name="search"
          type="search"
          aria-label="Search"
          aria-autocomplete="list"
          aria-controls={options.length ? "suggestions" : null}
          aria-activedescendant={active < 0 ? null : `suggestion-${active}`}
          placeholder={placeholder}
          autocomplete="off"
          autocapitalize="none"
          spellcheck={false}
          disabled={!searchedText(source)}
          onInput={() => open()}
          onClick={({ target }) => (target.value ? close() : open(true))}
          onBlur={close}
          onKeyDown={onKeyDown}
        />
        {options.length > 0 && (
          <ul id="suggestions" role="listbox" aria-label="Suggestions" tabindex="-1" ref={list} onMouseDown={keepFocus}>
            {options.map((option, index) => (
              <li
                id={`suggestion-${index}`}
                role="option"
                class={option.isClearing ? "quiet" : null}
                aria-selected={index == active}
                onClick={() => accept(option)}
              >
                <span>{showText(option.label)}</span> {!isHistory && <small>{option.detail}</small>}
              </li>
            ))}
          </ul>
        )}
      </div>
      {children}
      <button type="button" disabled={!searchedText(source)} onMouseDown={keepFocus} onClick={toggleHistory}>
        History
      </button>
    </form>
  );
}
