// The entry point of the console: login, navigation and theme.
import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { logIn, logOut, select } from "./api.js";
import { ErrorMessage, THEME_SWITCHED } from "./components.jsx";
import { keepPassword, KEY_ITEM, LOGIN_ENDED } from "./credentials.js";
import { readAddress } from "./explore/address.js";
import { Agents } from "./views/agents.jsx";
import { Alerts } from "./views/alerts.jsx";
import { Checks } from "./views/checks.jsx";
import { Editor } from "./views/editor.jsx";
import { Explore } from "./views/explore.jsx";
import { Import } from "./views/import.jsx";
import { Maintenance } from "./views/maintenance.jsx";
import { Overview } from "./views/overview.jsx";
import { Shards } from "./views/shards.jsx";
import { Statements } from "./views/statements.jsx";
import { Tables } from "./views/tables.jsx";
import { Users } from "./views/users.jsx";
import "./style.css";
import "./traces/traces.css";
import "./services/services.css";

/** Each view's title, its component, and the sys tables that a user must be able to read to see it. */
const VIEWS = [
  ["Overview", Overview, ["cluster", "cluster_health", "nodes", "missing_nodes", "load_history"]],
  ["SQL", Editor, []],
  ["Explore", Explore, []],
  ["Services", Explore, []],
  ["Alerts", Alerts, ["rules", "alerts", "alert_history", "receivers"]],
  ["Tables", Tables, []],
  ["Shards", Shards, ["shards", "nodes", "allocations"]],
  ["Statements", Statements, ["jobs"]],
  ["Users", Users, ["users", "roles", "privileges"]],
  ["Checks", Checks, ["checks", "cluster_health", "node_checks", "nodes"]],
  ["Import", Import, []],
  ["Agents", Agents, ["ingest_counts"]],
  ["Maintenance", Maintenance, ["snapshot_policies", "backups", "subscriptions", "retention", "resizes"]],
];

async function fetchUser() {
  const privileges = [...new Set(["jobs_log", "locks", "materialized_views", ...VIEWS.flatMap((view) => view[2])])].map(
    (table) => `has_table_privilege('sys.${table}', 'select') AS "${table}"`,
  );
  const [{ name, ...reads }] = await select(`SELECT current_user AS name, ${privileges}`);
  return { name, reads };
}

function Login({ onLogin, startError }) {
  const [error, setError] = useState(startError);
  useEffect(() => document.querySelector("input").focus(), []);
  function submit(event) {
    event.preventDefault();
    logIn(event.target.user.value, event.target.password.value).then(fetchUser).then(onLogin, setError);
  }
  return (
    <main class="login">
      <h1>Log in to cratepy</h1>
      <form onSubmit={submit}>
        <label>
          User <input name="user" autocomplete="username" autocapitalize="none" required />
        </label>
        <label>
          Password <input name="password" type="password" autocomplete="current-password" />
        </label>
        <button class="primary">Log in</button>
      </form>
      <ErrorMessage error={error} />
    </main>
  );
}

function switchTheme() {
  const current = localStorage.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
  document.documentElement.style.colorScheme = localStorage.theme = current == "dark" ? "light" : "dark";
  dispatchEvent(new Event(THEME_SWITCHED));
}

function Console({ user, onLogout }) {
  const [hash, setHash] = useState(location.hash);
  const views = VIEWS.filter((view) => view[2].every((table) => user.reads[table]));
  const numbered = views.filter(([name]) => !["Explore", "Services", "Alerts"].includes(name));
  const keyOf = (view) => (numbered.includes(view) ? (numbered.indexOf(view) + 1) % 10 : view[0][0]);
  const { view: requested, query } = readAddress(hash);
  const [title, View] = views.find(([name]) => name.toLowerCase() == requested) ?? views[0];
  useEffect(() => {
    window.onhashchange = () => setHash(location.hash);
    window.onkeydown = (event) => {
      const view =
        event.altKey &&
        event.shiftKey &&
        views.find((one) => String(keyOf(one)) == event.code.replace(/^(Digit|Key)/, ""));
      if (view) {
        event.preventDefault();
        location.hash = view[0].toLowerCase();
      }
    };
    setHash(location.hash);
  }, []);
  document.title = `${title} · cratepy`;
  return (
    <>
      <header>
        <b>cratepy</b>
        <nav>
          {views.map(([name], number) => (
            <a
              href={`#${name.toLowerCase()}`}
              title={`Alt+Shift+${keyOf(views[number])}`}
              aria-current={name == title ? "page" : null}
            >
              {name}
            </a>
          ))}
        </nav>
        <button onClick={switchTheme}>Switch theme</button>
        <button onClick={onLogout}>Log out {user.name}</button>
      </header>
      <main>
        <h1 class={View == Explore ? "unseen" : null}>{title}</h1>
        {View != Editor && View != Import && <View user={user} query={query} />}
        {/* These views stay mounted, so that their work continues while another view is open. */}
        <Editor isShown={View == Editor} />
        <Import isShown={View == Import} />
      </main>
    </>
  );
}

/** Tells the other tabs of a logout. Unlike an expired login, it also clears their editors. */
const logouts = new BroadcastChannel(KEY_ITEM);

function App({ initialUser, startError }) {
  const [{ user, error }, setState] = useState({ user: initialUser, error: startError });
  const onLogin = (user) => setState({ user });
  function leave() {
    sessionStorage.clear();
    setState({});
  }
  async function onLogout() {
    await logOut();
    logouts.postMessage(null);
    leave();
  }
  useEffect(() => {
    logouts.onmessage = () => {
      keepPassword(null);
      leave();
    };
    addEventListener(LOGIN_ENDED, ({ detail }) => setState({ error: detail }));
    // Another tab has logged in or out.
    addEventListener("storage", ({ key, newValue }) => {
      if (key != KEY_ITEM) return;
      if (newValue) fetchUser().then(onLogin, (error) => setState({ error }));
      else setState({});
    });
  }, []);
  if (!user) return <Login onLogin={onLogin} startError={error} />;
  // The editor's text outlasts an expired login, but only for the same user.
  if ((sessionStorage.owner ?? user.name) != user.name) sessionStorage.clear();
  sessionStorage.owner = user.name;
  return <Console key={user.name} user={user} onLogout={onLogout} />;
}

document.documentElement.style.colorScheme = localStorage.theme ?? "";
fetchUser()
  .then(
    (initialUser) => ({ initialUser }),
    (error) => ({ startError: error.status == 401 ? null : error }),
  )
  .then((start) => {
    document.body.replaceChildren();
    render(<App {...start} />, document.body);
  });
