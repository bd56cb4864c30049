"""JupyterHub manages users, groups and tokens, and starts, shares and stops their servers, through its REST API."""

import sys
from pathlib import Path

from driving import DATABASE_URL, call, find_free_port, main, start, wait_for_port, wait_until

PORT = find_free_port()
TOKEN = "0123456789abcdef0123456789abcdef"
USERS = ["ada", "grace", "edsger", "barbara", "zoë", "alan"]
#: A user's server only has to answer, so a web server takes the place of a notebook.
SERVER = "import os; from http.server import *; from urllib.parse import urlsplit; "
SERVER += "port = urlsplit(os.environ['JUPYTERHUB_SERVICE_URL']).port; "
SERVER += "HTTPServer(('127.0.0.1', port), SimpleHTTPRequestHandler).serve_forever()"
SETTINGS = {
    "JupyterHub.db_url": DATABASE_URL.replace("postgresql:", "postgresql+psycopg2:"),
    "JupyterHub.bind_url": f"http://127.0.0.1:{find_free_port()}",
    "JupyterHub.hub_bind_url": f"http://127.0.0.1:{PORT}",
    "JupyterHub.authenticator_class": "dummy",
    "JupyterHub.spawner_class": "simple",
    "JupyterHub.services": [{"name": "driver", "api_token": TOKEN}],
    "JupyterHub.load_roles": [{"name": "admin", "services": ["driver"]}],
    "ConfigurableHTTPProxy.api_url": f"http://127.0.0.1:{find_free_port()}",
    "SimpleLocalProcessSpawner.home_dir_template": f"{Path.cwd()}/{{username}}",
    "Spawner.cmd": [sys.executable, "-c", SERVER],
}


def api(method, path, body=None, token=TOKEN):
    url = f"http://127.0.0.1:{PORT}/hub/api/{path.replace('ë', '%C3%AB')}"
    return call(method, url, body, Authorization=f"token {token}")


def migrate():
    """Start the hub, which creates its tables if there are none."""
    Path("jupyterhub_config.py").write_text("".join(f"c.{name} = {value!r}\n" for name, value in SETTINGS.items()))
    Path("jupyterhub-proxy.pid").unlink(missing_ok=True)  # The hub would kill whichever process has that id by now.
    start("jupyterhub")
    wait_for_port(PORT)


def list_names(path):
    return [found["name"] for found in api("GET", path)]


def enrol(name):
    """Take a user through all steps. The membership in the group is the last, and so says that they are done."""
    if name in list_names("users"):
        api("DELETE", f"users/{name}")
    api("POST", f"users/{name}")
    token = api("POST", f"users/{name}/tokens", {"note": f"for {name}", "expires_in": 3600})["token"]
    assert api("GET", "user", token=token)["name"] == name
    api("POST", f"users/{name}/server", {"size": len(name)}, token)
    wait_until(lambda: api("GET", f"users/{name}")["server"])
    api("POST", f"shares/{name}/", {"group": "course"})
    api("POST", f"users/{name}/activity", {"last_activity": "2024-01-01T12:00:00.123456Z"}, token)
    api("DELETE", f"users/{name}/server", token=token)
    wait_until(lambda: not api("GET", f"users/{name}")["servers"])
    api("POST", "groups/course/users", {"users": [name]})


def describe(name):
    user = api("GET", f"users/{name}?include_stopped_servers")
    tokens = api("GET", f"users/{name}/tokens")["api_tokens"]
    return {
        **{key: user[key] for key in ("name", "admin", "groups")},
        "roles": sorted(user["roles"]),
        "servers": [(server["stopped"], server["user_options"]) for server in user["servers"].values()],
        "tokens": [(token["note"], sorted(token["scopes"])) for token in tokens],
        "shares": sorted(share["server"]["user"]["name"] for share in api("GET", f"users/{name}/shared")["items"]),
    }


def work():
    migrate()
    if not list_names("groups"):
        api("POST", "groups/course")
    for name in USERS:
        if name not in api("GET", "groups/course")["users"]:
            enrol(name)
    api("PUT", "groups/course/properties", {"room": 7})
    api("PATCH", "users/ada", {"admin": True})
    api("DELETE", "users/edsger")  # The database deletes the user's tokens and shares.
    return {
        "users": [describe(name) for name in list_names("users")],
        "search": list_names("users?name_filter=AR&state=inactive"),
        "properties": api("GET", "groups/course")["properties"],
    }


main(migrate, work)
