// The frame: login, navigation, theme.
import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { select, setCredentials } from "./api.js";
import { Problem } from "./parts.jsx";
import { Checks } from "./views/checks.jsx";
import { Editor } from "./views/editor.jsx";
import { Overview } from "./views/overview.jsx";
import { Running } from "./views/running.jsx";
import { Shards } from "./views/shards.jsx";
import { Tables } from "./views/tables.jsx";
import { Users } from "./views/users.jsx";
import "./style.css";

/** Title, component, and the tables of sys without which it is not offered. */
const VIEWS = [
  ["Overview", Overview, ["cluster_health", "nodes", "jobs_log"]],
  ["SQL", Editor, []],
  ["Tables", Tables, []],
  ["Shards", Shards, ["shards", "nodes", "allocations"]],
  ["Running", Running, ["jobs"]],
  ["Users", Users, ["users", "roles", "privileges"]],
  ["Checks", Checks, ["checks", "cluster_health", "node_checks", "nodes"]],
];

async function whoAmI() {
  const rights = [...new Set(VIEWS.flatMap((view) => view[2]))].map(
    (table) => `has_table_privilege('sys.${table}', 'select') AS "${table}"`,
  );
  const [{ name, ...reads }] = await select(`SELECT current_user AS name, ${rights}`);
  return { name, reads };
}

function Login({ onLogin, problem }) {
  const [error, setError] = useState(problem);
  useEffect(() => document.querySelector("input").focus(), []);
  function submit(event) {
    event.preventDefault();
    setCredentials(event.target.user.value, event.target.password.value);
    whoAmI().then(onLogin, setError);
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
        <button class="first">Log in</button>
      </form>
      <Problem error={error} />
    </main>
  );
}

function switchTheme() {
  const now = localStorage.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
  document.documentElement.style.colorScheme = localStorage.theme = now == "dark" ? "light" : "dark";
}

function Console({ user, onLogout }) {
  const [hash, setHash] = useState(location.hash);
  const views = VIEWS.filter((view) => view[2].every((table) => user.reads[table]));
  const [wanted, query] = hash.slice(1).split("?");
  const [title, View] = views.find(([name]) => name.toLowerCase() == wanted) ?? views[0];
  useEffect(() => {
    window.onhashchange = () => setHash(location.hash);
    window.onkeydown = (event) => {
      const view = event.altKey && event.shiftKey && views[event.code.replace("Digit", "") - 1];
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
              title={`Alt+Shift+${number + 1}`}
              aria-current={name == title ? "page" : null}
            >
              {name}
            </a>
          ))}
        </nav>
        <button onClick={switchTheme}>Light or dark</button>
        <button onClick={onLogout}>Log out {user.name}</button>
      </header>
      <main>
        <h1>{title}</h1>
        {View != Editor && <View user={user} query={new URLSearchParams(query)} />}
        {/* It stays, so that statements go on while another view is looked at. */}
        <Editor isShown={View == Editor} />
      </main>
    </>
  );
}

function App({ known, problem }) {
  const [user, setUser] = useState(known);
  function logOut() {
    setCredentials("", "");
    sessionStorage.clear();
    setUser(null);
  }
  return user ? <Console user={user} onLogout={logOut} /> : <Login onLogin={setUser} problem={problem} />;
}

document.documentElement.style.colorScheme = localStorage.theme ?? "";
whoAmI()
  .then(
    (known) => ({ known }),
    (error) => ({ problem: error.status == 401 ? null : error }),
  )
  .then((start) => {
    document.body.replaceChildren();
    render(<App {...start} />, document.body);
  });
