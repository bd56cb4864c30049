// Keeps each user's recent searches in the browser's storage.

const SEARCHES_MAX = 50;
const SEARCH_CHARS_MAX = 2000;

const keyOf = (user) => `searches of ${user.name}`;

/** Returns a user's searches, the latest first. */
export function loadSearches(user) {
  try {
    return JSON.parse(localStorage[keyOf(user)] ?? "[]").filter((one) => typeof one == "string");
  } catch {
    return [];
  }
}

export function saveSearch(user, search) {
  if (!search || search.length > SEARCH_CHARS_MAX) return;
  try {
    localStorage[keyOf(user)] = JSON.stringify([...new Set([search, ...loadSearches(user)])].slice(0, SEARCHES_MAX));
  } catch {
    // A full storage must not stop the search.
  }
}

export const clearSearches = (user) => delete localStorage[keyOf(user)];
