"""Tests that broken alerting is noticed, and that rules fire which could look healthy and never do."""

from __future__ import annotations

from unittest import mock
from urllib.parse import parse_qs

import trio

from cratepy.server.monitoring.rule_metrics import collect_rule_totals
from cratepy.telemetry.alerts.evaluation import Evaluation
from harness.prometheus import HEADERS, compress, encode_series
from tests.named_limits import limits
from tests.simulation.nodes.protocol_clients import HttpClient
from tests.simulation.nodes.rule_scenes import Scene, play
from tests.simulation.nodes.scenarios import wait_until


async def _send(scene: Scene, metric: str, value: float, **labels: str) -> None:
    body = compress(encode_series({"__name__": metric, **labels}, [(scene.now_ms - 90_000, value)]))
    await HttpClient(scene.world.living[0], "crate").post("/api/v1/write", body, HEADERS)


async def _list_warnings(scene: Scene, statement: str) -> str:
    return " ".join((await HttpClient(scene.world.living[0], "crate").sql(statement)).get("warnings", ()))


def test_a_heartbeat_expires_and_receivers_are_told_when_no_rule_runs() -> None:
    async def hang(*_: object) -> None:
        await trio.sleep_forever()

    async def script(scene: Scene) -> None:
        await scene.sql(
            "CREATE RULE GROUP g WITH (interval = '5s') AS "
            "ALERT beat AS PROMQL 'vector(1)', ALERT a AS (SELECT * FROM t)"
        )
        await wait_until(lambda: scene.receivers.list_firing() == ["a", "beat"])
        for name in scene.world.names[1:]:
            scene.world.crash(name, is_power_cut=False)
        await wait_until(lambda: scene.receivers.list_firing() == ["CratepyRulesStopped", "a"])
        scene.world.start(scene.world.names[1])
        await wait_until(lambda: scene.receivers.list_firing() == ["a", "beat"])
        await scene.wait_changes("CratepyRulesStopped", "firing", "resolved")
        with mock.patch.object(Evaluation, "run", hang), mock.patch.object(limits, "RULES_STUCK_S", 30):
            await wait_until(lambda: scene.receivers.list_firing() == ["CratepyRulesStopped", "a"])

    play(script, nodes=3)


def test_a_large_outage_sends_what_fits_and_one_alert_about_the_rest() -> None:
    async def script(scene: Scene) -> None:
        await scene.sql(
            "INSERT INTO t SELECT 'm' || n, 1 FROM generate_series(1, 7) AS g (n)",
            "CREATE ALERT down WITH (interval = '2s') AS SELECT * FROM t ORDER BY host",
        )
        await wait_until(lambda: scene.receivers.list_firing() == ["CratepyAlertsDropped", "down"])
        assert "At least 3 of them" in str(scene.receivers.managed)
        # Neither new rows in front nor a result that is too large to read push an alert out.
        for count in (5, 30):
            await scene.sql(f"INSERT INTO t SELECT 'b{count}-' || n, 1 FROM generate_series(1, {count}) AS g (n)")
            await trio.sleep(5)
            assert await scene.sql("SELECT state, count(*) FROM sys.alert_history GROUP BY 1") == [("firing", 5)]
        await scene.sql("DELETE FROM t WHERE host <> 'm7'")
        await scene.wait_for("SELECT labels['host'] FROM sys.alerts", ("m7",))
        await scene.wait_changes("CratepyAlertsDropped", "firing", "resolved")

    with mock.patch.multiple(limits, RULE_ALERTS_MAX=5, RULE_SERIES_MAX=20):
        play(script)


def test_failing_rules_and_missing_receivers_are_reported() -> None:
    async def script(scene: Scene) -> None:
        node = scene.world.living[0]
        await scene.sql("CREATE USER u", "GRANT ALL ON SCHEMA doc, plant TO u", "DENY DDL ON SCHEMA prometheus TO u")
        await scene.sql_as(
            "u", "CREATE ALERT a WITH (interval = '2s', receivers = ['hook', 'lost']) AS SELECT * FROM t"
        )
        hot = "CREATE ALERT prometheus.hot WITH (interval = '2s') AS PROMQL 'boiler_celsius > 90'"
        assert "has a receiver" in await _list_warnings(scene, hot)
        await scene.wait_for("SELECT DISTINCT health FROM sys.rules", ("ok",))
        await HttpClient(node, "u").post("/write?db=plant", b"boiler,site=a celsius=120", {})
        await scene.sql("REVOKE DQL ON SCHEMA doc FROM u")
        await scene.wait_changes("CratepyRuleFailing", "firing")
        errors = dict(await scene.sql("SELECT name, last_error FROM sys.rules"))
        assert "Missing 'DQL' privilege for user 'u'" in errors["a"]
        assert "does not read plant.boiler" in errors["hot"]
        checks = str(await scene.sql("SELECT description FROM sys.checks WHERE NOT passed"))
        assert "prometheus (no receiver)" in checks
        assert "prometheus.hot" in checks
        totals = collect_rule_totals(node.cluster.state, node.statements.for_sessions.rule_states, scene.now_ms)
        assert [family.samples[0].value for family in totals] == [2, 0, 1, 1]
        await scene.sql("GRANT DQL ON SCHEMA doc TO u")
        await scene.wait_changes("CratepyRuleFailing", "firing", "resolved")

    play(script)


def test_a_count_among_the_labels_does_not_start_the_alert_again() -> None:
    async def script(scene: Scene) -> None:
        query = "SELECT host, count(*) AS errors FROM t GROUP BY host"
        assert "AS value" in await _list_warnings(
            scene, f"CREATE ALERT a WITH (interval = '1s', for = '3s') AS {query}"
        )
        await scene.sql(
            f"CREATE VIEW counts AS {query}",
            "CREATE ALERT b WITH (interval = '1s', for = '3s') AS SELECT host, errors * 2 AS doubled FROM counts",
        )
        for _ in range(8):
            await scene.sql("INSERT INTO t VALUES ('a', 1)")
            await trio.sleep(1)
        states = await scene.sql("SELECT state FROM sys.alert_history ORDER BY name, ts")
        assert states == [("pending",), ("firing",)] * 2

    play(script)


def test_rules_see_recorded_series_and_match_despite_external_labels() -> None:
    async def script(scene: Scene) -> None:
        await _send(scene, "used", 99, job="db", by="ann", cluster="e.u")
        await _send(scene, "size", 100, job="db", cluster="e.u")
        await _send(scene, "size", 1, job="db", cluster="ecu")
        await scene.sql(
            "SET GLOBAL alerts.external_labels = 'cluster=e.u'",
            """CREATE RULE GROUP team.g WITH (interval = '5s', sources = ['prometheus']) AS
            RECORD total AS PROMQL 'sum by (job) (used)', RECORD twice AS PROMQL 'total * 2',
            ALERT summed AS PROMQL 'sum by (job) (used) / size', ALERT recorded AS PROMQL 'twice / size',
            ALERT reversed AS PROMQL 'size - total', ALERT plain AS PROMQL 'size{cluster="e.u"} + size',
            ALERT never AS PROMQL 'total unless size'""",
        )
        await scene.wait_for(
            "SELECT name, value, labels['cluster'] FROM sys.alerts ORDER BY position",
            *(("summed", 0.99, None), ("recorded", 1.98, None), ("reversed", 1, None), ("plain", 200, "e.u")),
        )

    play(script)


def test_a_recorded_series_goes_on_when_its_rule_moves_and_ends_when_it_is_removed() -> None:
    async def script(scene: Scene) -> None:
        create = "CREATE OR REPLACE RULE GROUP {} WITH (interval = '1h') AS RECORD {} AS PROMQL '1'".format
        await scene.sql(create("first", "m"), "CREATE ALERT a WITH (interval = '1s') AS PROMQL 'm'")
        await scene.wait_changes("a", "firing")
        for statements in (
            (create("second", "m"), "DROP RULE GROUP first"),
            (create("second", "n"), create("third", "m")),
        ):
            for statement in statements:
                await scene.sql(statement)
                await trio.sleep(2)
            await trio.sleep(6)
            assert scene.receivers.list_changes("a") == ["firing"]
        await scene.sql("ALTER RULE GROUP third PAUSE", "DROP RULE GROUP second")
        await scene.wait_changes("a", "firing", "resolved")
        await scene.wait_for("SELECT * FROM promql('n')")

    play(script)


def test_only_the_alerts_from_metrics_of_otlp_need_a_privilege_on_them() -> None:
    async def script(scene: Scene) -> None:
        await _send(scene, "up", 0)
        await scene.send_otlp_gauge("secret")
        await scene.sql(
            "CREATE USER u",
            "GRANT DQL ON SCHEMA prometheus TO u",
            "CREATE ALERT prometheus.down WITH (interval = '5s') AS PROMQL 'up == 0'",
            "CREATE ALERT prometheus.hidden WITH (interval = '5s') AS PROMQL 'up + on () secret'",
        )
        await scene.wait_for("SELECT count(*) FROM sys.alerts", (2,))
        await scene.wait_for("SELECT labels['alertname'] FROM promql('ALERTS')", ("down",))
        assert [alert["labels"] for alert in (await scene.ask("alerts", "u"))["alerts"]] == [{"alertname": "down"}]

    play(script)


def test_the_labels_of_receivers_keep_teams_apart_and_alerts_link_to_their_query() -> None:
    async def script(scene: Scene) -> None:
        create = "CREATE OR REPLACE RECEIVER {}.r TYPE alertmanager WITH (url = 'http://shared.invalid'{})".format
        await scene.sql(
            "SET GLOBAL alerts.external_url = 'https://db.invalid/'", create("shop", ", labels = {team = 'shop'}")
        )
        assert "can resolve" in await _list_warnings(scene, create("trial", ""))
        assert not await _list_warnings(scene, create("trial", ", labels = {team = 'trial'}"))
        await scene.sql("CREATE ALERT trial.down WITH (labels = {team = 'shop'}) AS PROMQL '1 + 1'")
        await wait_until(lambda: scene.receivers.managed)
        (alert,) = scene.receivers.managed
        assert alert["labels"] == {"alertname": "down", "team": "trial", "exported_team": "shop"}
        page, parameters = alert["generatorURL"].split("?")
        assert page == "https://db.invalid/#explore"
        assert parse_qs(parameters) == {"mode": ["promql"], "promql": ["1 + 1"], "source": ["trial"]}

    play(script)


def test_a_refused_statement_leaves_no_secret_of_a_receiver_in_the_log() -> None:
    async def script(scene: Scene) -> None:
        create = "RECEIVER r TYPE webhook WITH (url = 'https://hook.invalid/hidden'"
        for statement in (
            f"EXPLAIN CREATE {create})",
            f"EXPLAIN ANALYZE CREATE OR REPLACE {create}, headers = {{a = 'hidden', b = 'hidden'}})",
            f"CRATE {create})",
            f"CREATE {create.replace('url', 'uri')})",
            f"CREATE {create}, headers = {{host = 'hidden'}})",
            f"CREATE {create}, headers = {{a = e'hidden\\r\\nb: c'}})",
            f"CREATE {create}, http_headers = {{a = 'hidden'}})",
            "CREATE RECIEVER r TYPE webhook WITH (url = 'http://hook.invalid/hidden')",
            f"CREATE {create}, client_key = 'hidden')",
            f"CREATE {create}, ca_certificate = '/etc/ca.pem')",
        ):
            assert await scene.find_error("crate", statement), statement
        assert "hidden" not in str(await scene.sql("SELECT stmt, error FROM sys.jobs_log"))

    play(script)
