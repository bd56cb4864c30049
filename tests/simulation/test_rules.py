"""Tests rules on simulated clusters: their alerts, series and privileges, and the faults that they have to survive."""

from __future__ import annotations

import errno
import re
import shutil
from unittest import mock

import pytest
import trio

from cratepy.cluster.state.features import find_unknown_feature
from cratepy.execution.scan import programs
from cratepy.protocols.node.capabilities import Capability
from cratepy.telemetry.alerts.state_files import StateFiles
from tests.named_limits import limits
from tests.simulation.nodes.postgres_tools import run_tool
from tests.simulation.nodes.protocol_clients import HttpClient
from tests.simulation.nodes.rule_scenes import Scene, play
from tests.simulation.nodes.scenarios import find_master, isolate, wait_all_started, wait_members, wait_until


def test_an_alert_is_pending_then_fires_and_ends() -> None:
    async def script(scene: Scene) -> None:
        create = """CREATE OR REPLACE ALERT high WITH (interval = '1s', for = '5s', keep_firing_for = '4 seconds',
            labels = {severity = 'page'}, annotations = {text = '{{ $labels.host }} has {{ $value }}',
            other = '{{ query "vector(3)" | first | value }}'}) AS SELECT * FROM t WHERE value > 5"""
        assert await scene.sql("SET GLOBAL \"alerts.external_labels\" = 'site=x,host=lost'", create) == 1
        await scene.wait_for("SELECT state FROM sys.alerts", ("pending",))
        version = scene.world.living[0].cluster.state.version
        await scene.wait_changes("high", "firing")
        assert scene.world.living[0].cluster.state.version == version
        (sent,) = scene.receivers.hooked
        assert sent["labels"] == {"alertname": "high", "host": "a", "severity": "page", "site": "x"}
        assert sent["annotations"] == {"text": "a has 7", "other": "3"}
        assert (
            await scene.sql(create) == await scene.sql((await scene.sql("SELECT definition FROM sys.rules"))[0][0]) == 0
        )
        await scene.sql(create.replace("> 5", "> 6"))
        await trio.sleep(2)
        (alert,) = (await scene.ask("alerts"))["alerts"]
        assert (alert["state"], alert["value"]) == ("firing", "7e+00")
        (group,) = (await scene.ask('rules?type=alert&match[]={severity="page"}'))["groups"]
        assert (group["interval"], group["rules"][0]["duration"], group["rules"][0]["alerts"]) == (1, 5, [alert])
        assert await scene.ask("rules?type=record") == {"groups": []}
        await scene.sql("DELETE FROM t", "REFRESH TABLE t")
        await trio.sleep(3)
        assert scene.receivers.list_firing() == ["high"]
        await scene.wait_changes("high", "firing", "resolved")
        history = await scene.sql("SELECT state, ts FROM sys.alert_history ORDER BY ts")
        assert [state for state, _ in history] == ["pending", "firing", "resolved"]
        assert 5_000 <= history[1][1] - history[0][1] < 6_000
        await wait_until(lambda: not scene.receivers.list_firing())

    play(script)


def test_pausing_and_dropping_end_alerts_and_a_snapshot_brings_rules_back() -> None:
    async def script(scene: Scene) -> None:
        create = "CREATE OR REPLACE ALERT a WITH (interval = '1h') AS SELECT * FROM t"
        await scene.sql(create, "CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        await scene.wait_changes("a", "firing")
        assert await scene.sql("ALTER ALERT a PAUSE", create) == 0
        await scene.wait_changes("a", "firing", "resolved")
        await scene.sql("ALTER ALERT a RESUME", "CREATE SNAPSHOT r.s ALL WITH (wait_for_completion = true)")
        await scene.wait_changes("a", "firing", "resolved", "firing")
        await scene.sql("DROP ALERT a")
        await scene.wait_changes("a", *("firing", "resolved") * 2)
        assert not scene.world.living[0].statements.for_sessions.rule_states
        await scene.sql("RESTORE SNAPSHOT r.s METADATA WITH (wait_for_completion = true)")
        await scene.wait_for("SELECT name, state FROM sys.alerts", ("a", "firing"))

    play(script)


def test_rules_see_what_earlier_ones_have_recorded_and_series_end() -> None:
    async def script(scene: Scene) -> None:
        await scene.sql(
            """CREATE RULE GROUP g WITH (interval = '5s', labels = {team = 'x'}) AS
            RECORD "t:value" AS (SELECT * FROM t), RECORD "t:twice" AS PROMQL 't:value * 2',
            ALERT a AS PROMQL 't:twice > 10', ALERT a AS PROMQL 't:twice > 20'"""
        )
        await scene.wait_for("SELECT DISTINCT health FROM sys.rules", ("ok",))
        assert await scene.sql("SELECT position, value FROM sys.alerts") == [(3, 14.0)]
        series = """SELECT metric, labels['alertstate'] FROM promql('{team="x"}') ORDER BY 1"""
        await scene.wait_for(
            series, ("ALERTS", "firing"), ("ALERTS_FOR_STATE", None), ("t:twice", None), ("t:value", None)
        )
        await scene.sql("ALTER TABLE t RENAME TO u")
        scene.world.first_wall_ms += 600_000
        await trio.sleep(25)
        assert await scene.sql("SELECT state, health FROM sys.rules WHERE position = 3") == [("firing", "err")]
        await scene.sql("ALTER TABLE u RENAME TO t")
        await scene.wait_for("SELECT DISTINCT health FROM sys.rules", ("ok",))
        await scene.sql("DELETE FROM t")
        await scene.wait_for(series)
        await scene.wait_changes("a", "firing", "resolved")

    play(script)


def test_a_failed_or_incomplete_query_resolves_nothing() -> None:
    async def script(scene: Scene) -> None:
        await scene.sql(
            "CREATE USER u",
            "GRANT DQL, DDL ON SCHEMA doc, prometheus TO u",
            # A second evaluation would create the dropped table again, so the interval is long.
            "CREATE RULE GROUP g WITH (interval = '24h') AS RECORD m AS PROMQL '1'",
        )
        await scene.sql_as("u", "CREATE ALERT rows WITH (interval = '2s', limit = 2) AS SELECT * FROM t")
        await scene.sql_as("u", "CREATE ALERT series WITH (interval = '2s') AS PROMQL 'm'")
        query = "SELECT DISTINCT state, health FROM sys.rules WHERE owner = 'u'"
        await scene.wait_for(query, ("firing", "ok"))
        assert "needs to be dropped first" in await scene.find_error("crate", "DROP USER u")
        for faults, repairs in (
            (["DENY DQL ON TABLE t, prometheus.samples TO u"], ["REVOKE DQL ON TABLE t, prometheus.samples FROM u"]),
            (
                ["INSERT INTO t VALUES ('b', 1), ('c', 1)", "ALTER TABLE prometheus.samples CLOSE"],
                ["DELETE FROM t WHERE value = 1", "ALTER TABLE prometheus.samples OPEN"],
            ),
            (["DROP TABLE t", "DROP TABLE prometheus.samples"], []),
        ):
            await scene.sql(*faults)
            await trio.sleep(14)
            assert await scene.sql(query) == [("firing", "err")]
            assert await scene.sql("SELECT passed FROM sys.checks WHERE id = 130") == [(False,)]
            if repairs:
                await scene.sql(*repairs)
                await scene.wait_for(query, ("firing", "ok"))
        assert scene.receivers.list_changes("rows") == scene.receivers.list_changes("series") == ["firing"]
        assert scene.receivers.list_firing() == ["CratepyRuleFailing", "rows", "series"]
        assert set(scene.receivers.interrupted) == {"CratepyRuleFailing"}

    play(script)


def test_a_user_learns_nothing_about_another_schema() -> None:
    async def script(scene: Scene) -> None:
        await scene.sql(
            "UPDATE t SET host = 'hidden'",
            "REFRESH TABLE t",
            "CREATE USER u",
            "GRANT DQL, DDL ON SCHEMA team TO u",
            "GRANT DQL ON SCHEMA sys TO u",
            "CREATE RULE GROUP team.g AS RECORD m AS PROMQL '1', ALERT shared AS PROMQL 'm'",
            "CREATE ALERT hidden WITH (receivers = ['hidden']) AS SELECT 1 AS value",
            "CREATE ALERT team.rows WITH (interval = '2s') AS SELECT * FROM t",
            "CREATE ALERT team.names AS SELECT (SELECT min(name) FROM sys.rules WHERE schema_name = 'doc') AS name",
            "CREATE ALERT team.broken WITH (interval = '2s') AS SELECT host::int AS value FROM t",
        )
        receiver = "CREATE RECEIVER team.own TYPE webhook WITH (url = 'http://team.invalid/hidden', token = 'hidden')"
        for refused in (receiver, "CREATE ALERT team.own AS SELECT * FROM doc.t", "DROP ALERT IF EXISTS doc.hidden"):
            assert await scene.find_error("u", refused)
        await scene.sql("GRANT FILES TO u")
        await scene.sql_as("u", receiver)
        await scene.wait_for("SELECT count(*) FROM sys.alerts", (4,))
        for change in ("RESUME", "SET (interval = '1s')"):  # The second makes the user the owner.
            await scene.sql_as("u", f"ALTER ALERT team.rows {change}")
            await trio.sleep(6)
            tables = ("rules", "alerts", "alert_history", "receivers", "checks", "background_tasks")
            seen = [await scene.sql_as("u", f"SELECT * FROM sys.{table}") for table in tables]
            seen += [await scene.ask("rules", "u"), await scene.sql_as("u", "SELECT * FROM team.samples")]
            assert "hidden" not in str([seen, scene.receivers.hooked])
            assert await scene.sql_as("u", "SELECT name FROM sys.alerts") == [["shared"]]
        assert scene.receivers.list_changes("shared") == ["firing"]
        assert "hidden" in str(await scene.sql("SELECT last_error FROM sys.rules WHERE name = 'broken'"))
        logged = await scene.sql("SELECT stmt FROM sys.jobs_log WHERE stmt LIKE 'CREATE RECEIVER%'")
        assert logged
        assert "hidden" not in str(logged)

    play(script)


@pytest.mark.skipif(not (shutil.which("pg_dump") and shutil.which("psql")), reason="needs PostgreSQL's tools")
def test_a_dump_has_the_rules_with_their_owners_and_no_receiver() -> None:
    async def script(scene: Scene) -> None:
        await scene.sql("CREATE USER u", "GRANT ALL ON SCHEMA doc, prometheus TO u")
        await scene.sql_as(
            "u",
            """CREATE RULE GROUP "a ""b"" */" WITH (interval = '1h30m', receivers = []) AS RECORD m AS PROMQL '2 * 3',
            ALERT a WITH (annotations = {text = 'it''s\n$$ 5% \\ ü'}) AS (SELECT count(*) AS value FROM t)""",
        )
        await scene.sql("SET compatibility = postgres", "CREATE ALERT p AS SELECT 1 AS value -- end", "RESET ALL")
        await scene.wait_for("SELECT DISTINCT health FROM sys.rules", ("ok",))
        query = "SELECT owner, definition, annotations FROM sys.rules ORDER BY name"
        before, node = await scene.sql(query), scene.world.living[0]
        dump = await run_tool(node, ["pg_dump"])
        assert b"hidden" not in dump
        assert dump.index(b"CREATE TABLE prometheus.samples") < dump.index(b"RECORD")
        carriers = re.findall(r"CREATE (FUNCTION \S+)", dump.decode())
        await scene.sql(*(f"DROP {carrier}" for carrier in carriers), "DROP TABLE t")
        await trio.sleep(2)
        assert not await scene.sql("DROP SCHEMA prometheus CASCADE", query)
        await run_tool(node, ["psql", "-Xq", "-vON_ERROR_STOP=1"], script=dump)
        assert await scene.sql(query) == before

    play(script)


def test_bad_statements_are_refused() -> None:
    async def script(scene: Scene) -> None:
        await scene.sql("CREATE RULE GROUP two AS ALERT a AS PROMQL 'a', ALERT b AS PROMQL 'b'")
        for statement, message in {
            "CREATE ALERT a AS PROMQL 'up[5m]'": "instant vector",
            "CREATE ALERT a AS PROMQL 'up +'": "invalid query",
            "CREATE ALERT a AS SELECT count(*) FROM t": "AS value",
            "CREATE ALERT a AS SELECT host AS value FROM t": "needs a number",
            "CREATE ALERT a AS SELECT * FROM missing": "unknown",
            "CREATE ALERT a WITH (interval = '1ms') AS PROMQL 'up'": "at least 1 s",
            "CREATE ALERT a WITH (for = '') AS PROMQL 'up'": "duration",
            "CREATE ALERT a WITH (every = '1m') AS PROMQL 'up'": "not supported",
            "CREATE ALERT a WITH (labels = {a = '{{ unknown }}'}) AS PROMQL 'up'": "invalid template",
            "CREATE ALERT sys.a AS PROMQL 'up'": "read-only",
            "CREATE RULE GROUP two AS RECORD a AS PROMQL 'up'": "already exists",
            "DROP ALERT two": "not a single alert",
            "ALTER ALERT a PAUSE": "does not exist",
            "CREATE RECEIVER r TYPE webhook WITH (url = 'file:///x')": "http or https",
            "SET GLOBAL \"alerts.external_labels\" = 'a'": "must list labels",
        }.items():
            assert message in await scene.find_error("crate", statement), statement
        node, older = scene.world.living[0], Capability.RULES - 1
        assert find_unknown_feature(node.cluster.state, older) is not None
        with mock.patch.object(node.statements.for_sessions.compiler, "protocol_level", return_value=older):
            assert "upgraded" in await scene.find_error("crate", "CREATE ALERT a AS PROMQL 'up'")

    play(script)


def test_a_refused_message_holds_up_only_its_own_alerts() -> None:
    async def script(scene: Scene) -> None:
        scene.receivers.refused = "a"
        await scene.sql("CREATE RULE GROUP g AS ALERT a AS (SELECT * FROM t), ALERT b AS (SELECT * FROM t)")
        await trio.sleep(10)
        scene.receivers.refused = ""
        await scene.wait_changes("a", "firing")
        assert [alert["labels"]["alertname"] for alert in scene.receivers.hooked] == ["b", "a"]

    play(script)


def test_a_writer_of_another_schema_cannot_silence_or_hide_an_alert() -> None:
    async def script(scene: Scene) -> None:
        await scene.sql(
            "CREATE USER outsider",
            "CREATE USER reader",
            "GRANT ALL ON SCHEMA other TO outsider",
            "GRANT DQL ON SCHEMA doc, prometheus, sys TO reader",
        )
        node = scene.world.living[0]
        await HttpClient(node, "outsider").post("/write?db=other", b"job,host=a alive=1", {})
        await HttpClient(node, "crate").post("/write?db=plant", b"pump,host=a speed=1", {})
        create = "CREATE ALERT gone WITH (interval = '2s') AS PROMQL 'absent(job_alive)'"
        for statement in (f"EXPLAIN {create}", create):
            assert "does not read other.job" in str((await HttpClient(node, "crate").sql(statement))["warnings"])
        await scene.sql(
            "CREATE ALERT named WITH (interval = '2s', sources = ['other']) AS PROMQL 'job_alive'",
            "CREATE ALERT own WITH (interval = '2s') AS PROMQL 'pump_speed'",
            "CREATE ALERT quiet WITH (interval = '2s') AS PROMQL 'pump_speed > 1'",
        )
        await trio.sleep(5)
        await scene.wait_for("SELECT name FROM sys.alerts ORDER BY 1", ("gone",), ("named",), ("own",))
        assert await scene.sql_as("reader", "SELECT name FROM sys.alerts") == [["gone"]]
        # A rule without alerts must not go blind unnoticed.
        health = "SELECT health FROM sys.rules WHERE name = 'quiet'"
        for fault, repair in (
            ("GRANT DML ON SCHEMA plant TO outsider", "SET GLOBAL promql.schema_order = 'plant'"),
            ("ALTER TABLE plant.pump CLOSE", "ALTER TABLE plant.pump OPEN"),
        ):
            await scene.sql(fault)
            await trio.sleep(5)
            assert await scene.sql(health) == [("err",)]
            await scene.sql(repair)
            await scene.wait_for(health, ("ok",))

    play(script)


def test_the_series_of_alerts_show_nothing_of_a_table_that_their_reader_may_not_read() -> None:
    async def script(scene: Scene) -> None:
        await HttpClient(scene.world.living[0], "crate").post("/write?db=telegraf", b"pump,host=a speed=1", {})
        await scene.sql(
            "CREATE USER u",
            "CREATE TABLE prometheus.wages AS SELECT * FROM t",
            "REFRESH TABLE prometheus.wages, telegraf.pump",
            "GRANT DQL ON SCHEMA prometheus TO u",
            "DENY DQL ON TABLE prometheus.wages TO u",
            """CREATE RULE GROUP g AS ALERT shown AS PROMQL '1', ALERT denied AS (SELECT * FROM prometheus.wages),
            ALERT asked WITH (labels = {speed = '{{ query "pump_speed" | first | value }}'}) AS PROMQL '1'""",
        )
        await scene.wait_for("SELECT count(*) FROM sys.alerts", (3,))
        await scene.wait_for("SELECT labels['alertname'] FROM promql('ALERTS')", ("shown",))

    play(script)


def test_an_alert_ends_only_with_the_last_rule_that_fires_it() -> None:
    async def script(scene: Scene) -> None:
        rule = "ALERT a AS (SELECT * FROM t)"
        await scene.sql(*(f"CREATE RULE GROUP {name} AS {rule}, {rule}" for name in ("dropped", "paused", "kept")))
        await scene.sql(f"CREATE RULE GROUP unsent WITH (receivers = []) AS {rule}")
        await scene.wait_for("SELECT count(*) FROM sys.alerts", (7,))
        for change in (
            "DROP RULE GROUP dropped",
            "ALTER RULE GROUP paused PAUSE",
            f"CREATE OR REPLACE RULE GROUP kept AS {rule}",
        ):
            await scene.sql(change)
            await trio.sleep(2)
            assert (scene.receivers.list_firing(), set(scene.receivers.list_changes("a"))) == (["a"], {"firing"})
        await scene.sql("DROP RULE GROUP kept")
        await wait_until(lambda: not scene.receivers.list_firing() and "resolved" in scene.receivers.list_changes("a"))

    play(script)


def test_columns_become_readable_labels_that_any_alertmanager_accepts() -> None:
    async def script(scene: Scene) -> None:
        reply = await HttpClient(scene.world.living[0], "crate").sql(
            """CREATE ALERT a WITH (annotations = {"the.value" = '{{ $value }}'}) AS SELECT 0.1::real AS value,
            '2020-01-02'::date AS due, '2020-01-02 03:04'::timestamp AS since, INTERVAL '1 hour' AS late,
            {"a.b" = 0.1::real, a_b = true, "5xx" = [1, 2]} AS labels"""
        )
        assert "each new time starts another alert" in str(reply["warnings"])
        await wait_until(lambda: scene.receivers.managed and scene.receivers.hooked)
        same = {"alertname": "a", "due": "2020-01-02", "since": "2020-01-02 03:04:00", "late": "01:00:00"}
        assert scene.receivers.hooked[0]["labels"] == same | {"a.b": "0.1", "a_b": "true", "5xx": "[1,2]"}
        assert scene.receivers.managed[0]["labels"] == same | {"a_b_3": "0.1", "a_b": "true", "_5xx": "[1,2]"}
        assert scene.receivers.managed[0]["annotations"] == {"the_value": "0.1"}

    play(script)


def test_the_offset_moves_the_query_of_a_rule_and_not_those_of_its_templates() -> None:
    async def script(scene: Scene) -> None:
        await scene.sql(
            """CREATE ALERT a WITH (query_offset = '2m', annotations = {now = '{{ query "time()" | first | value }}'})
            AS PROMQL 'time()'"""
        )
        await scene.wait_for("SELECT round(annotations['now']::double - value) FROM sys.alerts", (120,))

    play(script)


def test_an_alert_fires_although_an_annotation_has_too_many_queries() -> None:
    async def script(scene: Scene) -> None:
        calls = [f'{{{{ query "vector({number})" | first | value }}}}' for number in range(17)]
        annotations = f"{{eight = '{''.join(calls[:8])}', nine = '{''.join(calls[8:])}'}}"
        await scene.sql(f"CREATE ALERT a WITH (annotations = {annotations}) AS PROMQL '1'")
        shown = "SELECT state, annotations['eight'], left(annotations['nine'], 6) FROM sys.alerts"
        await scene.wait_for(shown, ("firing", "01234567", "<error"))

    play(script)


_SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 8))]


@pytest.mark.parametrize("seed", _SEEDS)
def test_failovers_neither_restart_nor_resolve_an_alert(seed: int) -> None:
    async def script(scene: Scene) -> None:
        world = scene.world
        await scene.sql("CREATE ALERT a WITH (interval = '3s', for = '15s') AS SELECT * FROM t")
        await scene.wait_for("SELECT state FROM sys.alerts", ("pending",))
        ((active_ms,),) = await scene.sql("SELECT active_at FROM sys.alerts")

        async def check() -> None:
            await wait_members(world, len(world.living))
            now_ms = (await scene.sql("SELECT now()::bigint"))[0][0]
            await scene.wait_for(f"SELECT last_evaluation > {now_ms}, health FROM sys.rules", (True, "ok"))
            assert await scene.sql("SELECT active_at FROM sys.alerts") == [(active_ms,)]

        for is_master in (False, True, False):
            victim = find_master(world).name if is_master else await scene.find_evaluator()
            world.crash(victim, is_power_cut=is_master)
            await check()
            world.start(victim)
            await check()
            await wait_all_started(world)
        await scene.wait_changes("a", "firing")
        evaluator = await scene.find_evaluator()
        survivor = next(name for name in world.names if name != evaluator)
        for name in sorted(set(world.names) - {survivor}):
            world.crash(name, is_power_cut=True)
        await trio.sleep(50)
        assert scene.receivers.list_firing() == ["CratepyRulesStopped", "a"]
        world.crash(survivor, is_power_cut=True)
        await scene.start()
        await check()
        assert (scene.receivers.list_changes("a"), scene.receivers.interrupted) == (["firing"], [])

    play(script, nodes=3, seed=seed)


@pytest.mark.parametrize("seed", _SEEDS)
def test_full_disks_and_an_outage_of_the_receivers_lose_no_alert(seed: int) -> None:
    async def script(scene: Scene) -> None:
        world, scene.receivers.is_down = scene.world, True
        await scene.sql("CREATE ALERT a WITH (interval = '3s') AS SELECT * FROM t")
        await scene.wait_for("SELECT passed FROM sys.checks WHERE id = 131", (False,))
        await scene.sql("DELETE FROM t")
        await scene.wait_for("SELECT * FROM sys.alerts")
        with mock.patch.object(StateFiles, "save", side_effect=OSError(errno.ENOSPC, "No space left on device")):
            recent = "SELECT host FROM t WHERE value > extract(epoch FROM now()) - 3600"
            await scene.sql(
                "INSERT INTO t VALUES ('a', extract(epoch FROM now()))",
                f"CREATE OR REPLACE ALERT a WITH (interval = '3s') AS {recent}",
            )
            await scene.wait_for("SELECT state FROM sys.alerts", ("firing",))
            scene.disks.is_full = True
            await wait_until(lambda: len(world.living[0].cluster.state.full_disks) == 3)
            world.first_wall_ms += 7_200_000  # No new row can have been written meanwhile.
            world.crash(await scene.find_evaluator(), is_power_cut=False)
            await wait_members(world, 2)
            await trio.sleep(15)
            await scene.wait_for("SELECT state, last_error LIKE 'A full disk%' FROM sys.rules", ("firing", True))
            scene.receivers.is_down = False
            await scene.wait_changes("a", "firing", "resolved", "firing")
            await scene.wait_for("SELECT passed FROM sys.checks WHERE id = 131", (True,))
            assert scene.receivers.list_firing() == ["CratepyRuleFailing", "a"]
        scene.disks.is_full = False
        await scene.wait_changes("a", *("firing", "resolved") * 2)

    play(script, nodes=3, seed=seed)


@pytest.mark.parametrize("seed", _SEEDS)
def test_a_node_that_was_cut_off_continues_from_the_newest_state(seed: int) -> None:
    async def script(scene: Scene) -> None:
        world = scene.world
        await scene.sql("CREATE ALERT a WITH (interval = '2s') AS SELECT * FROM t WHERE value > 7")
        await scene.wait_for("SELECT health FROM sys.rules", ("ok",))
        isolate(world, evaluator := await scene.find_evaluator())
        other = next(node for node in world.living if node.name != evaluator)
        await wait_until(lambda: other.cluster.has_master and len(other.cluster.state.nodes) == 2)
        await other.sql("UPDATE t SET value = 8")
        await scene.wait_changes("a", "firing")
        world.cut({})
        await wait_members(world, 3)
        await trio.sleep(10)
        assert await scene.sql("SELECT node_name, state FROM sys.rules") == [(evaluator, "firing")]
        assert scene.receivers.list_changes("a") == ["firing"]
        await scene.sql(*(f"CREATE ALERT b{number} AS SELECT 1 AS value WHERE false" for number in range(16)))
        await scene.wait_for("SELECT count(DISTINCT node_name) FROM sys.rules", (3,))

    play(script, nodes=3, seed=seed)


def test_more_rules_than_the_cache_of_programs_holds_are_bound_only_once(monkeypatch) -> None:
    monkeypatch.setattr(limits, "PLAN_CACHE_ENTRIES_MAX", 2)
    rules = ", ".join(f"ALERT a{number} AS PROMQL 'a + b + c > {number}'" for number in range(6))

    async def script(scene: Scene) -> None:
        await scene.sql(
            "CREATE TABLE prometheus.samples (time timestamptz, metric text, labels object, value double)",
            f"CREATE RULE GROUP many WITH (interval = '1s') AS {rules}",
        )
        await trio.sleep(20)
        assert await scene.sql("SELECT DISTINCT health FROM sys.rules") == [("ok",)]
        await trio.sleep(2)
        with mock.patch.object(programs, "ScanProgram", wraps=programs.ScanProgram) as bind:
            await trio.sleep(3)
        assert not bind.called

    play(script)


def test_a_rule_shows_the_warnings_of_its_query_and_stays_healthy() -> None:
    async def script(scene: Scene) -> None:
        create = "CREATE OR REPLACE ALERT team.q WITH (interval = '1s') AS PROMQL 'quantile({}, vector(1))'"
        await scene.sql("CREATE USER u", "GRANT DQL, DDL ON SCHEMA team TO u", "GRANT DQL ON SCHEMA sys TO u")
        await scene.sql(create.format(2))
        warning = "PromQL warning: quantile value should be between 0 and 1, got 2"
        await scene.wait_for("SELECT health, last_error, warnings[1] FROM sys.rules", ("ok", None, warning))
        assert warning in str(await scene.ask("rules", "crate"))
        assert "owner can see" in str(await scene.sql_as("u", "SELECT warnings FROM sys.rules"))
        await scene.sql(create.format(1))
        await scene.wait_for("SELECT health, warnings = [] FROM sys.rules", ("ok", True))

    play(script)
