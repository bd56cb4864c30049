"""Tests ``cratepy shell`` against a real node, at a pseudo-terminal and in pipes, and errors of the CLI."""

import contextlib
import http.client
import json
import os
import re
import select
import socket
import subprocess
import sys

import pytest

from cratepy.server.cli.commands.client import NodeClient
from cratepy.server.cli.commands.line_editor import StatementHistory
from cratepy.server.cli.commands.shell import Shell
from harness.processes import Cluster
from tests.named_limits import limits


@pytest.fixture(scope="module")
def shell(tmp_path_factory):
    """Return the command line that starts a shell."""
    with Cluster(tmp_path_factory.mktemp("shell"), 1) as cluster:
        node = cluster.nodes[0]
        node.sql("CREATE TABLE measurements AS SELECT 1234 AS temperature")
        node.sql("REFRESH TABLE measurements")
        yield [sys.executable, "-m", "cratepy", "shell", "--url", node.url]


def converse(shell, home, *steps):
    """Type the keys of each step at a terminal, and wait until the output matches the step's pattern."""
    ours, theirs = os.openpty()
    environment = {**os.environ, "XDG_STATE_HOME": str(home), "TERM": "xterm", "PROMPT_TOOLKIT_NO_CPR": "1"}
    with subprocess.Popen(shell, stdin=theirs, stdout=theirs, stderr=theirs, env=environment) as process:
        os.close(theirs)
        try:
            for keys, expected in (("", "Type help.*cratepy>"), *steps):
                os.write(ours, keys.encode())
                output = b""
                while not re.search(expected.encode(), output, re.DOTALL):
                    assert select.select([ours], [], [], 60)[0], (keys, output)
                    output += os.read(ours, 65536)
            os.write(ours, b"exit\r")
            assert process.wait(60) == 0
        finally:
            process.kill()
            os.close(ours)


def test_the_shell_has_help_completion_and_a_history_without_secrets(shell, tmp_path):
    converse(
        shell,
        tmp_path,
        ("help\r", "Ctrl-R.*cratepy>"),
        ("\\x\r", "is on.*cratepy>"),
        ("\\d measurements\r", "CLUSTERED INTO.*cratepy>"),
        ("\\nothing\r", "unknown command.*cratepy>"),
        ("CREATE USER ann WITH (password = 'sesame');\r", " ms.*cratepy>"),
        ("SELECT *\rFROM meas\t", "urements"),
        (" m WHERE m.temp\t", "erature"),
        (" > 0;\r", "temperature  1234.*cratepy>"),
    )
    history = tmp_path / "cratepy/history"
    assert "sesame" not in history.read_text()
    assert history.stat().st_mode & 0o777 == 0o600
    converse(shell, tmp_path, ("\x12m.temp", "measurements"), ("\r\r", "-\r\n1234.*cratepy>"))


@pytest.mark.parametrize("flags", [[], ["--expanded"]])
def test_the_shell_prints_all_digits_of_times(shell, flags):
    shown = {
        "'2024-01-01 00:00:00.123456Z'::timestamptz(6)": "2024-01-01 00:00:00.123456+00",
        "'1969-12-31 23:59:59.999999'::timestamp(6)": "1969-12-31 23:59:59.999999",
        "'9999-01-01 10:00:00.0001'::timestamp(6)": "9999-01-01 10:00:00.000100",
        "'2024-01-02 00:00:00.12Z'::timestamptz": "2024-01-02 00:00:00.120+00",
        "'2024-01-03 00:00Z'::timestamptz": "2024-01-03 00:00:00+00",
        "[['2024-01-04 00:00:00.000001'::timestamp(6), NULL]]": '[["2024-01-04 00:00:00.000001",null]]',
        "{at = '2024-01-01 00:00:00.000002'::timestamp(6)}": '{"at":1704067200000.002}',
        "INTERVAL '3 microseconds'": "00:00:00.000003",
    }
    script = ";".join(f"SELECT {expression} AS v" for expression in shown)
    printed = subprocess.run([*shell, *flags, "-c", script], capture_output=True, text=True, check=True).stdout
    assert [text for text in shown.values() if text not in printed] == []


def test_the_history_file_is_bounded_and_may_be_damaged_or_unwritable(tmp_path):
    path = tmp_path / "history"
    path.write_text("".join(json.dumps(f"SELECT\n{n}") + "\n" for n in range(2 * limits.SHELL_HISTORY_MAX)) + '"torn')
    assert StatementHistory(path).load_history_strings()[0] == f"SELECT\n{2 * limits.SHELL_HISTORY_MAX - 1}"
    assert len(path.read_text().splitlines()) == limits.SHELL_HISTORY_MAX
    unwritable = StatementHistory(path / "below_a_file")
    unwritable.append_string("SELECT 1")
    assert unwritable.get_strings() == ["SELECT 1"]


def test_expanded_output_shows_which_timestamps_have_a_time_zone(shell):
    query = "SELECT '2026-03-01 13:00+01'::timestamptz AS zoned, 0::timestamp t, [0::timestamptz, NULL] a, e'x\\ny' s"
    assert subprocess.check_output([*shell, "-x", "-c", query], text=True).splitlines()[:-1] == [
        "-[ row 1 ]-",
        "zoned  2026-03-01 12:00:00+00",
        "t      1970-01-01 00:00:00",
        'a      ["1970-01-01 00:00:00+00",null]',
        "s      x",
        "       y",
    ]


def test_the_shell_names_a_late_error_and_keeps_its_settings(shell, tmp_path):
    converse(
        shell,
        tmp_path,
        ("SET search_path = 'sta' || 'ging';\r", " ms.*cratepy>"),
        ("SELECT 1 / (1000000 - x) FROM generate_series(1, 2000000) g(x);\r", "zero.*cratepy>"),
        ("SELECT current_schema;\r", "staging.*cratepy>"),
    )


def test_the_shell_keeps_its_settings_after_ctrl_c(shell, capsys, monkeypatch):
    def interrupt(_connection):
        raise KeyboardInterrupt

    with contextlib.closing(NodeClient(shell[-1], None, "")) as client:
        session = Shell(client, is_json=False, is_expanded=False)
        session.run("SET search_path = staging")
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
            patch.setattr(http.client.HTTPConnection, "getresponse", interrupt)
            session._execute("SELECT pg_sleep(1000)")
        session.run("SELECT current_schema")
    assert "staging" in capsys.readouterr().out


@pytest.mark.parametrize("rows", [1, 20_000])
def test_a_closed_pipe_ends_the_shell_silently(shell, rows):
    reading, writing = os.pipe()
    os.close(reading)
    done = subprocess.run([*shell, "-c", f"SELECT generate_series(1, {rows})"], stdout=writing, stderr=subprocess.PIPE)
    os.close(writing)
    assert (done.returncode, done.stderr) == (141, b"")


@pytest.mark.parametrize(
    ("statement", "suggested"),
    [
        ("SET GLOBAL cluster.max_shard_per_node = 5", "cluster.max_shards_per_node"),
        ("RESET GLOBAL cluster.max_shard_per_node", "cluster.max_shards_per_node"),
        ("ALTER TABLE measurements SET (number_of_replica = 1)", "number_of_replicas"),
        ("SHOW serch_path", "search_path"),
        ("SET statment_timeout = 5", "statement_timeout"),
    ],
)
def test_a_mistyped_setting_gets_a_suggestion(shell, statement, suggested):
    assert (
        f"Did you mean {suggested}?" in subprocess.run([*shell, "-c", statement], capture_output=True, text=True).stderr
    )


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("http.prot={port}", "unknown setting [http.prot]. Did you mean http.port?"),
        ("http.port={port}", "port {port} (http.port): Address already in use"),
        ("transport.port={port}", "port {port} is taken (transport.port)"),
    ],
)
@pytest.mark.sampled(3)
def test_a_node_that_cannot_start_names_the_setting_or_port(tmp_path, setting, message):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        command = [sys.executable, "-m", "cratepy", "start", "--data", tmp_path, "-Cpsql.port=0", "-Chttp.port=0"]
        done = subprocess.run([*command, f"-C{setting.format(port=port)}"], capture_output=True, text=True)
    assert done.returncode != 0
    assert message.format(port=port) in done.stdout + done.stderr
    assert "Traceback" not in done.stdout + done.stderr


@pytest.mark.parametrize(
    ("script", "rows"),
    [
        ("SELECT 1 /* logs/*.txt */, 'a */; SELECT 2; --'; SELECT 3", [[1, "a */; SELECT 2; --"], [3]]),
        ("/* a /* b */ SELECT 1; */ SELECT 2; SELECT 3", [[2], [3]]),
        ("SELECT 1 /* logs/*.txt */, 'a */; SELECT 2; --';\nSELEC 3", []),
    ],
)
def test_no_part_of_a_string_or_a_comment_runs_as_a_statement(shell, script, rows):
    done = subprocess.run([*shell, "--json", "-c", script], capture_output=True, text=True)
    assert [json.loads(line)["rows"][0] for line in done.stdout.splitlines()] == rows
    assert (done.returncode == 0) == bool(rows)
    assert "Traceback" not in done.stderr
