"""Runs ``cratepy rules`` against a node, as a deployment script does."""

import json

import pytest

from cratepy.server.cli import main
from cratepy.server.cli.commands.rule_files import quote_name
from harness.processes import polls
from tests.processes.guides import blocks

pytestmark = [pytest.mark.processes, pytest.mark.one_node]
HERE = "schema_name = 'loaded'"


@pytest.fixture
def node(cluster):
    yield (node := cluster.nodes[0])
    for name in list_groups(node):
        node.sql(f"DROP RULE GROUP {quote_name('loaded', name)}")


@pytest.fixture
def load(node, capsys):
    def run(*arguments, status=0):
        found = main(["rules", "--url", node.url, "--schema=loaded", "--interval=1s", *map(str, arguments)])
        printed = "".join(capsys.readouterr())
        assert found == status, printed
        return printed

    return run


def write(path, *names, **fields):
    rules = [{"alert": "Always", "expr": "vector(1)", "for": "1h"}, {"alert": "Other", "expr": "nothing", **fields}]
    path.parent.mkdir(exist_ok=True)
    path.write_text(json.dumps({"groups": [{"name": name, "rules": rules} for name in names]}))
    return path


def list_groups(node):
    return {name for (name,) in node.sql(f"SELECT group_name FROM sys.rules WHERE {HERE}")["rows"]}


def wait_for_alerts(node, count):
    query = f"SELECT name, active_at, annotations FROM sys.alerts WHERE {HERE} ORDER BY 1"
    return next(rows for _ in polls(60) if len(rows := node.sql(query)["rows"]) == count)


def test_the_file_of_the_manual_loads(load, tmp_path):
    (tmp_path / "rules.yml").write_text(blocks("guides/rule-files.md", "yaml")[0])
    assert load(tmp_path).splitlines() == [
        "created targets",
        "Groups: 1 created, 0 changed, 0 removed, 0 unchanged.",
        'warning: no alert is sent until the schema "loaded" has a receiver. See CREATE RECEIVER.',
    ]


def test_a_set_moves_and_changes_while_its_unchanged_rules_keep_their_state(node, load, tmp_path):
    name = """it's "odd".rules; -- ? $1 \\"""
    load("--set=shop", write(tmp_path / "1/a.yml", name))
    before = wait_for_alerts(node, 1)
    assert "1 unchanged" in load("--set=shop", write(tmp_path / "2/a.yml", name))
    annotations = {"__dashboardUid__": name, "Run.book": "a\nb"}
    assert "1 changed" in load("--set=shop", write(tmp_path / "3/b.yml", name, expr="1", annotations=annotations))
    kept, added = wait_for_alerts(node, 2)
    assert ([kept], added[2]) == (before, annotations)


def test_only_what_came_from_the_same_place_is_replaced_or_removed(node, load, tmp_path):
    node.sql("CREATE ALERT loaded.manual AS PROMQL 'nothing'")
    load(write(tmp_path / "theirs/b.yml", "theirs"))
    load(first := write(tmp_path / "ours/b.yml", "shared", "old"))
    write(first, "shared")
    write(tmp_path / "ours/a.yaml", "shared")
    assert "would remove old" in load(first.parent, "--check")
    assert "1 created, 0 changed, 1 removed, 1 unchanged" in load(first.parent)
    first.unlink()
    assert "0 created, 0 changed, 1 removed, 1 unchanged" in load(first.parent)
    assert list_groups(node) == {"manual", "theirs", "shared (a.yaml)"}
    for name in ("manual", "theirs"):
        assert "--replace" in load(write(first, name), status=1)
    assert "changed theirs" in load(first, "--replace")
    assert "has no files" in load(tmp_path, status=1)
    assert "No such file" in load(tmp_path / "missing.yml", status=1)


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"expr": "limitk(1, up)"}, "limitk"),
        ({"expr": "sum("}, "parse error"),
        ({"annotations": {"a": "{{ toTime 1 }}"}}, "toTime"),
        ({"for": "soon"}, "soon"),
    ],
)
def test_nothing_changes_if_any_file_is_refused(fields, named, node, load, tmp_path):
    load(write(tmp_path / "a.yml", "old"))
    message = load(write(tmp_path / "a.yml", "new"), write(tmp_path / "z.yml", "bad", **fields), status=1)
    assert all(part in message for part in ("z.yml", '"bad"', "Other", named)), message
    assert list_groups(node) == {"old"}


def test_a_user_needs_privileges_on_the_schema_and_removes_no_group_of_another(node, load, tmp_path, monkeypatch):
    monkeypatch.setenv("CRATEPY_PASSWORD", "for-this-test")
    load(write(tmp_path / "a.yml", "first"))
    node.sql("CREATE USER deployer WITH (password = 'for-this-test')")
    node.sql("GRANT DQL ON TABLE sys.rules TO deployer")
    assert "loaded" in load("--user=deployer", "--check", write(tmp_path / "a.yml", "second"), status=1)
    node.sql("GRANT DQL, DML, DDL ON SCHEMA loaded TO deployer")
    assert "1 created, 0 changed, 0 removed" in load("--user=deployer", tmp_path)
    assert "1 removed" in load("--user=deployer", write(tmp_path / "a.yml"))
    assert list_groups(node) == {"first"}
    node.sql("DROP USER deployer")
