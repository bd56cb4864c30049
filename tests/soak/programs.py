"""Keeps the real programs working from the cluster's first day until after its restore, and checks their ledgers."""

import contextlib
import logging
import time

from harness.pgbouncer import pgbouncer
from harness.processes import polls
from tests.soak.application import Application, find_repeated_receipts
from tests.soak.bank import Bank
from tests.soak.deposits import DEPOSITS, Deposits
from tests.soak.monitoring import Monitoring
from tests.soak.nodes import PASSWORD
from tests.soak.services import Services
from tests.soak.site import WAIT_S
from tests.soak.warehouse import Warehouse

#: No step but the loss of the whole cluster may hold a program up for this long.
_STALLED_S_MAX = 120


class Programs:
    """Prometheus, Alertmanager, the instrumented services, and the applications with their PgBouncer."""

    def __init__(self, site):
        self._site = site
        self._stack = stack = site.stack.enter_context(contextlib.ExitStack())
        stack.enter_context(_logging_to(site.directory / "programs.log"))
        self.monitoring = Monitoring(site, stack)
        url = f"https://{site.http_balancer.address}"
        services = Services(url, token=site.tokens["otel"], authority=site.authority, incidents=site.incidents)
        stack.callback(services.close)
        port = site.psql_balancer.server_address[1]
        users = ["app", "office"]
        pool = pgbouncer(port, users, mode="transaction", pool_size=8, password=PASSWORD, authority=site.authority)
        pool_port = stack.enter_context(pool)
        app_dsn, office_dsn = (f"postgresql://{user}@127.0.0.1:{pool_port}/app" for user in users)
        self.application = Application(app_dsn, site.incidents)
        site.warehouse = Warehouse([office_dsn])
        site.bank = Bank([app_dsn])
        site.deposits = Deposits(site.bank, count=DEPOSITS, bank_dsn=app_dsn, office_dsn=office_dsn)
        self.ledgers = (
            self.monitoring.ledger,
            services.spans,
            services.logs,
            self.application.ledger,
            site.warehouse.history,
            site.bank.books,
        )
        for work, pause_s in (
            (services.work, 1),
            (self.application.work, 1),
            (site.warehouse.work, 3 if site.scale.is_light else 1),
            (site.bank.work, 3 if site.scale.is_light else 1),
            (site.deposits.work, 40 if site.scale.is_light else 20),
            (site.incidents.end_noticed, 1),
            (self.monitoring.record_sent_samples, 5),
        ):
            stack.enter_context(site.journal.repeating(work, pause_s=pause_s))

    def wait_until(self, moment):
        """Wait until each program has had rows acknowledged that it sent after this time."""
        for _ in polls(WAIT_S, interval_s=0.5):
            if not self._list_behind(moment):
                return
        raise TimeoutError(f"No new rows of {self._list_behind(moment)} are acknowledged.")

    def check(self, node, *, since=0, loss=None):
        """Describe the programs that are held up, and the rows that are missing or repeated."""
        for table in self._list_behind(time.time() - _STALLED_S_MAX):
            yield f"No row of {table} has been acknowledged for {_STALLED_S_MAX} seconds."
        for ledger in self.ledgers:
            yield from ledger.check(node, since=since, loss=loss)
        yield from find_repeated_receipts(node)

    def stop(self):
        self._stack.close()

    def _list_behind(self, moment):
        return [ledger.table for ledger in self.ledgers if ledger.progress < moment]


@contextlib.contextmanager
def _logging_to(path):
    """Keep the libraries' messages about their retries out of the run's output."""
    with contextlib.closing(logging.FileHandler(path)) as handler:
        handler.setFormatter(logging.Formatter("%(asctime)s %(name)s %(message)s"))
        logging.root.addHandler(handler)
        try:
            yield
        finally:
            logging.root.removeHandler(handler)
