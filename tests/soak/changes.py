"""The steps that change a cluster while its clients keep working."""

import contextlib
import socket
import ssl
import struct
import time

from harness.processes import SqlError, polls
from tests.soak import bank, warehouse
from tests.soak.invariants import JOB_BY_CLAIM, MEMBER_BY_NAME, OLD_IDS
from tests.soak.locks import find_left_locks
from tests.soak.manual import follows
from tests.soak.nodes import reserving_ports
from tests.soak.site import WAIT_S

#: In samples. In a run of an hour, the longer outages last until the node's replicas have been allocated elsewhere.
_OUTAGES = (1.5, 0.5, 1.5)
#: The senders have written to all tables so long after a boundary of partitions.
_BOUNDARY_MARGIN_S = 4
#: The message with which a client of PostgreSQL asks for TLS.
_SSL_REQUEST = struct.pack("!II", 8, 80877103)


@follows("operations/upgrading.md", "releases/0.7.0.md")
def upgrade(site):
    """Upgrade the survivor first, so that it is watched for as long as possible."""
    take_snapshot(site)
    for node in sorted(site.nodes, key=lambda node: node is not site.survivor):
        site.journal.say(f"  upgrading {_describe(site, node)}")
        lock = site.survivor_lock if node is site.survivor else contextlib.nullcontext()
        with lock, site.excusing(node):
            site.survivor.wait_for_copies(WAIT_S)
            _stop(site, node)
            node.prefix = ()
            node.start()
            site.wait_for_copies(node)
    site.sql("ALTER SNAPSHOT POLICY often RUN")
    run_large_join(site)


def run_large_join(site):
    """Make the survivor load the libraries for streamed scans, which take about 7 MiB once.

    The growing tables would first need them after about 50 minutes, where that step looks like a leak.
    """
    site.sql(
        "CREATE TABLE report (amount DOUBLE PRECISION) CLUSTERED INTO 1 SHARDS "
        f"""WITH (number_of_replicas = 0, "routing.allocation.require._name" = '{site.survivor.name}')"""
    )
    site.sql("INSERT INTO report SELECT g * 1.5::double FROM generate_series(1, 300000) g")
    site.sql("REFRESH TABLE report")
    assert site.sql("SELECT count(*) FROM report a JOIN report b USING (amount)") == [[300_000]]
    site.sql("DROP TABLE report")


@follows("guides/indexes.md#creating-an-index", "reference/unique.md#adding-one-to-a-table-with-rows")
def add_indexes(site):
    """Migrate the warehouse's tables while its workers write, and then let them compete for names."""
    for statement in warehouse.MIGRATION:
        site.sql(statement)
    site.warehouse.is_migrated = True
    check_indexes(site)


@follows("guides/indexes.md#seeing-whether-it-is-used")
def check_indexes(site):
    """Expect lookups to use the indexes, a search to find all old jobs, and the workers to be refused."""
    for query, index in ((JOB_BY_CLAIM, "jobs_by_claim"), (MEMBER_BY_NAME, "members_by_name")):
        plan = str(site.sql(f"EXPLAIN {query}", ["none"]))
        if f"by the index {index}" not in plan:
            site.journal.add(f"{query} does not use {index}: {plan}")
    for node in site.nodes:
        if (counts := node.sql(warehouse.OLD_JOBS_SEARCH)["rows"]) != [[len(OLD_IDS)]]:
            site.journal.add(f"{node.name} answers {warehouse.OLD_JOBS_SEARCH} with {counts}.")
    began_at = time.time()
    site.warehouse.wait_until(began_at)
    site.journal.extend(site.warehouse.history.find_untried(since=began_at))


@follows("guides/transactions.md#switching-them-on", "guides/frameworks.md#preparing-the-user")
def switch_transactions_on(site):
    """Give the application's user the profile, and end the sessions that the pool would keep with the old settings."""
    site.sql("ALTER USER app SET (profile = 'postgres')")
    for node in site.nodes:
        query = "SELECT pid FROM pg_stat_activity WHERE usename = 'app'"
        old = {pid for (pid,) in node.sql(query)["rows"]}
        for pid in sorted(old):
            node.sql("SELECT pg_terminate_backend(?)", [pid])
        if not any(old.isdisjoint(pid for (pid,) in node.sql(query)["rows"]) for _ in polls(WAIT_S)):
            raise TimeoutError(f"{node.name} keeps sessions that were terminated.")
    site.bank.books.has_transactions = True
    site.bank.wait_until(time.time())


@follows("releases/0.7.0.md#after-the-last-node", "guides/transactions.md#foreign-keys")
def validate_foreign_keys(site):
    """Enforce the keys that were only recorded, while the tellers write. One of them has let an orphan in."""
    failed = dict(site.sql("SELECT id, description FROM sys.checks WHERE NOT passed"))
    site.journal.extend(_find_unnoticed_orphan(site))
    for (table, name), column in bank.FOREIGN_KEYS.items():
        if f"{table} ({name})" not in failed.get(151, ""):
            site.journal.add(f"Check 151 does not name {name}: {failed}")
        site.sql(f"CREATE INDEX ON {table} ({column})")
        site.sql(f"ALTER TABLE {table} VALIDATE CONSTRAINT {name}")
    site.bank.has_enforced_keys = True
    check_foreign_keys(site)


def _find_unnoticed_orphan(site):
    """Use the deposits, because the judges of the books would report an orphan in any other table."""
    with site.deposits.lock:
        ((customer,),) = site.sql("SELECT customer FROM app.deposits WHERE id = 0")
        site.sql("UPDATE app.deposits SET customer = -1 WHERE id = 0")
        try:
            site.sql("ALTER TABLE app.deposits VALIDATE CONSTRAINT deposit_customer")
        except SqlError as error:
            if "violates foreign key" not in error.message:
                raise
        else:
            yield "A foreign key was validated although its table has an orphan."
        finally:
            site.sql("UPDATE app.deposits SET customer = ? WHERE id = 0", [customer])


@follows("reference/transactions.md#foreign-keys")
def check_foreign_keys(site):
    """Expect all keys to be enforced and valid, and the tellers to be refused by them."""
    began_at = time.time()
    valid = site.sql("SELECT conname FROM pg_constraint WHERE contype = 'f' AND conenforced AND convalidated")
    if {name for (name,) in valid} != {name for _, name in bank.FOREIGN_KEYS}:
        site.journal.add(f"Only these foreign keys are enforced and valid: {valid}")
    for _ in polls(WAIT_S, interval_s=0.1):
        if not (untried := site.bank.books.find_untried(since=began_at)):
            return
    site.journal.extend(untried)


def check_locks(site):
    if site.bank.books.has_transactions:
        site.journal.extend(find_left_locks(site.survivor))


@follows("operations/clusters.md#adding-a-node")
def add_a_node(site):
    node = site.start_further_node()
    site.wait_for_copies(node)
    site.point_clients_at(site.cluster.nodes)
    for _ in polls(WAIT_S, interval_s=2):
        copies = dict(site.sql("SELECT node['name'], count(*) FROM sys.shards WHERE state = 'STARTED' GROUP BY 1"))
        if copies.get(node.name, 0) >= 0.7 * max(copies.values()):
            return
    site.journal.add(f"{node.name} has not got its share of the shard copies: {copies}")


@follows("operations/clusters.md#replacing-a-node")
def lose_a_node(site):
    """Lose the master, unless that is the survivor, and start a new node in its place."""
    master = site.cluster.master()
    victim = min(_list_mortal(site), key=lambda node: node is not master)
    site.journal.say(f"  losing {_describe(site, victim)}")
    _wait_for_new_partition(site)
    site.destroy([victim])
    site.cluster.wait_ready(level="master")
    site.wait_for_copies(site.start_further_node())
    site.point_clients_at(site.cluster.nodes)


@follows("operations/clusters.md#removing-a-node")
def remove_a_node(site):
    """Return to three nodes."""
    node = _list_mortal(site)[-1]
    site.survivor.wait_for_copies(WAIT_S)
    site.journal.extend(filter(None, [node.find_failure()]))
    site.absent.add(node.name)
    site.point_clients_at([other for other in site.nodes if other is not node])
    site.sql(f"ALTER CLUSTER DECOMMISSION '{node.name}'")
    node.process.wait(WAIT_S)
    _stop(site, node)
    site.destroy([node])
    site.wait_for_copies(site.survivor)


@follows("operations/security.md#renewing-certificates")
def renew_certificates(site):
    for node in site.nodes:
        site.issue_certificate(node)


@follows("operations/security.md#renewing-certificates")
def check_certificates(site):
    """Expect the new certificate on both ports of each node. The survivor has not been restarted since the renewal."""
    for node in site.nodes:
        issued = ssl.PEM_cert_to_DER_cert((node.configuration / "node.pem").read_text())
        for port in (node.http_port, node.psql_port):
            if not any(_fetch_certificate(node, port) == issued for _ in polls(WAIT_S, interval_s=2)):
                site.journal.add(f"{node.name} still serves its old certificate on port {port}.")


@follows("reference/resiliency.md#writes")
def crash_a_node(site, number):
    """Kill a node, and bring it back once the others have accepted data for a while."""
    victim = _list_mortal(site)[number % 2]
    site.journal.say(f"  killing {_describe(site, victim)}")
    _wait_for_new_partition(site)
    with site.excusing(victim):
        victim.kill()
        with reserving_ports(victim):
            site.senders.wait_until((time.time() + _OUTAGES[number % len(_OUTAGES)] * site.scale.sample_s) * 1000)
        victim.start()
        site.wait_for_copies(victim)


def take_snapshot(site):
    """Have the policy take a snapshot that begins after this call, and return its name."""
    now_ms = round(time.time() * 1000)
    site.sql("ALTER SNAPSHOT POLICY often RUN")
    for _ in polls(WAIT_S, interval_s=1):
        rows = site.sql("SELECT last_success_snapshot FROM sys.snapshot_policies WHERE last_success > ?", [now_ms])
        if rows:
            return rows[0][0]
    raise TimeoutError(f"The policy takes no snapshot: {site.sql('SELECT last_error FROM sys.snapshot_policies')}")


def _wait_for_new_partition(site):
    """Wait for the worst moment to lose a node: a new partition has a primary, and its replica has not started."""
    site.survivor.wait_for_copies(WAIT_S)
    time.sleep(-time.time() % site.scale.partition_s)
    for _ in polls(_BOUNDARY_MARGIN_S, interval_s=0.02):
        if site.sql("SELECT 1 FROM sys.allocations WHERE explanation LIKE 'created together%'"):
            site.journal.say("  a new partition's replica has not started yet")
            return


def _stop(site, node):
    status = node.stop()
    if status != 0:
        site.journal.add(f"{node.name} has stopped with the status {status}.")


def _list_mortal(site):
    return [node for node in site.nodes if node is not site.survivor]


def _describe(site, node):
    return f"{node.name}, the master" if node is site.cluster.master() else node.name


def _fetch_certificate(node, port):
    with socket.create_connection((node.host, port), timeout=60) as connection:
        if port == node.psql_port:
            connection.sendall(_SSL_REQUEST)
            assert connection.recv(1) == b"S"
        with ssl.create_default_context().wrap_socket(connection, server_hostname=node.host) as secured:
            return secured.getpeercert(binary_form=True)
