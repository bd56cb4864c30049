// Keeps what identifies the user. A login has two halves, and neither works alone: a cookie that scripts cannot read,
// and a key that only this origin has. The password stays in memory only if the cluster cannot store a login.

/** A proxy may serve several clusters under one origin. */
export const KEY_ITEM = `login of ${location.pathname}`;
export const KEY_HEADER = "X-Cratepy-Login";
/** The event that the window gets when a node no longer accepts the user. Its detail is the error. */
export const LOGIN_ENDED = "loginended";

let passwordHeaders = null;

export function encodePassword(user, password) {
  const bytes = new TextEncoder().encode(`${user}:${password}`);
  return { Authorization: `Basic ${btoa(String.fromCharCode(...bytes))}` };
}

/** Returns the headers that identify the user. The key is read each time, because all tabs share it. */
export function readCredentials() {
  const key = localStorage[KEY_ITEM];
  return passwordHeaders ?? (key ? { [KEY_HEADER]: key } : {});
}

export function keepKey(key) {
  passwordHeaders = null;
  localStorage[KEY_ITEM] = key;
}

export function keepPassword(headers) {
  passwordHeaders = headers;
}

export function forgetCredentials() {
  passwordHeaders = null;
  delete localStorage[KEY_ITEM];
}

/** Ends the login whose headers a node has refused, unless the user has logged in again since they were sent. */
export function endRefusedLogin(sent, error) {
  if (!Object.keys(sent).length || JSON.stringify(sent) != JSON.stringify(readCredentials())) return;
  forgetCredentials();
  dispatchEvent(new CustomEvent(LOGIN_ENDED, { detail: error }));
}
