"""The steps that put a cluster of the previous release into production."""

import compileall
import time

from harness.processes import checked_out, polls
from tests.packages.upgrades import LATEST_RELEASE
from tests.soak import application, bank, deposits, incidents, warehouse, workload
from tests.soak.dashboards import Dashboards
from tests.soak.manual import find_example, follows
from tests.soak.nodes import PASSWORD, SMALL_SETTINGS
from tests.soak.programs import Programs

_CHECKLIST = "start/production-checklist.md"
_DEFAULT_RETENTION_INTERVAL_S = 60
_SHORT_LIVED_SCHEMAS = "doc, fleet, shipped, shop, telegraf"


@follows(f"{_CHECKLIST}#machines", "operations/clusters.md#forming-a-cluster", "operations/security.md#first-steps")
def form_the_cluster(site):
    source = site.directory / "previous-release"
    prefix = checked_out(LATEST_RELEASE, source)
    compileall.compile_dir(source, quiet=1)
    site.form_cluster(prefix=prefix)
    site.point_clients_at(site.cluster.nodes)
    if site.scale.has_small_caches:
        site.sql(f"SET GLOBAL PERSISTENT {SMALL_SETTINGS}")


@follows(f"{_CHECKLIST}#access", "operations/security.md#named-tokens", "operations/audit-log.md")
def create_users(site):
    for statement in (
        *find_example("operations/security.md", "CREATE USER admin"),
        *find_example("operations/audit-log.md", "audit.enabled"),
        *find_example("operations/monitoring.md", "CREATE USER"),
        *find_example("guides/ingest-prometheus.md", "CREATE USER"),
        *find_example("guides/ingest-opentelemetry.md", "CREATE USER"),
        "CREATE USER agents",
        f"GRANT INSERT ON SCHEMA {_SHORT_LIVED_SCHEMAS} TO agents",
        f"CREATE USER dashboard WITH (password = '{PASSWORD}', max_statement_time = '30s')",
        f"GRANT DQL ON SCHEMA {_SHORT_LIVED_SCHEMAS}, otel, prometheus TO dashboard",
    ):
        site.sql(statement)
    for user in ("app", "office"):
        site.sql(f"CREATE USER {user} WITH (password = '{PASSWORD}')")
        site.sql(f"ALTER USER {user} SET compatibility = 'postgres'")
        site.sql(f"GRANT DQL, DML ON SCHEMA app TO {user}")
    for user in ("agents", "otel"):
        ((site.tokens[user],),) = site.sql(f"CREATE TOKEN berlin FOR {user}")


@follows(f"{_CHECKLIST}#data", "operations/data-over-time.md#retention", "operations/cold-partitions.md")
def create_tables(site):
    create_repository(site)
    pause_retention(site)
    workload.create_tables(site.survivor, token=site.tokens["agents"], scale=site.scale)
    # With hours in place of days, the real programs also pass a boundary of their partitions in a full run.
    (settings,) = find_example(_CHECKLIST, "ingest.retention_period")
    for statement in (settings.replace("'day'", "'hour'"), *application.TABLES, *warehouse.TABLES):
        site.sql(statement)
    create_bank_tables(site, deposit_count=deposits.DEPOSITS)


@follows(
    "operations/monitoring.md#metrics",
    "guides/ingest-prometheus.md",
    "guides/ingest-opentelemetry.md",
    "guides/clients.md#connection-pools",
    "guides/rollups.md",
    "operations/backups.md#taking-snapshots-on-a-schedule",
)
def connect_programs(site):
    site.programs = Programs(site)
    started = time.time()
    start_senders(site, history_ms=site.scale.checked_ms)
    workload.create_rollups(site.survivor)
    resume_retention(site)
    create_snapshot_policy(site)
    # A rate needs two scrapes.
    site.programs.wait_until(started + 15)
    start_dashboards(site)


@follows("guides/alerts.md", "guides/rule-files.md")
def create_alerts(site):
    create_receivers(site)
    load_rule_file(site)
    for statement in incidents.SQL_RULES:
        site.sql(statement)


@follows(f"{_CHECKLIST}#a-last-look", "operations/monitoring.md#finding-problems", "guides/ingest.md#monitoring-agents")
def look_for_problems(site):
    """Expect the manual's queries to find nothing, once the replicas of the newest partitions exist."""
    queries = {
        *find_example(_CHECKLIST, "sys.checks")[:3],
        *find_example("operations/monitoring.md", "sys.checks"),
        "SELECT name, last_error FROM sys.snapshot_policies WHERE last_success IS NULL",
        "SELECT name, last_error FROM sys.rules WHERE last_error IS NOT NULL",
        "SELECT table_schema, table_name, reason, last_error FROM sys.ingest_counts WHERE outcome = 'refused'",
    }
    for query in sorted(queries):
        for _ in polls(90, interval_s=2):
            rows = site.sql(query)
            if not rows:
                break
        else:
            site.journal.add(f"{query} returns {rows}")
    site.journal.extend(site.programs.monitoring.find_unscraped_targets())


def create_bank_tables(site, *, deposit_count):
    for statement in (*bank.TABLES, *deposits.list_statements(deposit_count)):
        site.sql(statement)


def start_senders(site, *, history_ms):
    token = site.tokens["agents"]
    site.senders = workload.Senders(site.nodes, token=token, history_ms=history_ms, is_light=site.scale.is_light)
    site.senders.start()
    site.stack.callback(site.senders.stop)
    site.senders.wait_until(time.time() * 1000)


def start_dashboards(site):
    site.dashboards = Dashboards(site.nodes, site.absent, site.journal, is_light=site.scale.is_light)
    site.dashboards.start()
    site.stack.callback(site.dashboards.stop)


def create_repository(site):
    site.sql("CREATE REPOSITORY backups TYPE fs WITH (location = 'backups')")


def create_snapshot_policy(site):
    schedule = f"{max(60, round(4 * site.scale.sample_s))} seconds"
    options = f"schedule = '{schedule}', keep_count = 3, verify_interval = '1 day'"
    site.sql(f"CREATE SNAPSHOT POLICY often REPOSITORY backups ALL WITH ({options})")


def pause_retention(site):
    site.sql("SET GLOBAL cluster.retention.interval = 0")


def resume_retention(site):
    site.sql("RESET GLOBAL cluster.retention.interval")
    if site.scale.sample_s < _DEFAULT_RETENTION_INTERVAL_S:
        site.sql(f"SET GLOBAL cluster.retention.interval = '{max(10, round(site.scale.sample_s))}s'")


def create_receivers(site):
    url = f"http://{site.programs.monitoring.alertmanager}"
    for schema in ("doc", "prometheus"):
        options = f"url = '{url}', labels = {{team = '{schema}'}}"
        site.sql(f"CREATE RECEIVER {schema}.manager TYPE alertmanager WITH ({options})")


def load_rule_file(site):
    path = site.directory / "rules.yml"
    path.write_text(incidents.RULE_FILE)
    site.run_command(site.survivor, "rules", "--set", "production", "--interval", "15s", str(path))
