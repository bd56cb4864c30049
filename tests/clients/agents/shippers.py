"""Runs real senders of logs with the configurations of the manual. Each reads a file, to which a test appends lines.

Only addresses, paths, credentials and the pauses between attempts are changed. ``make clients`` installs the programs.
"""

import re
import sysconfig
from collections import Counter
from pathlib import Path

import yaml

from tests.clients.agents.processes import Agent
from tests.clients.conftest import INSTALLED
from tests.processes.guides import blocks, sql_blocks

LIBRARIES = f"lib/{sysconfig.get_config_var('MULTIARCH')}"
PROGRAM = Path(__file__).with_name("ship_lines.py")


def find_example(page, language, word):
    """Return the one code block of a page that has the word."""
    (block,) = (block for block in blocks(page, language) if word in block)
    return block


class Shipper(Agent):
    """A sender whose lines each have its name and their number."""

    name: str
    is_otlp = False

    def __init__(self, directory, address, token, **options):
        super().__init__(directory / self.name)
        self.file = self.directory / "app.log"
        self.file.touch()
        self.line_count = 0
        self._address, self._token = address, token
        self.launch(**options)

    def launch(self):
        raise NotImplementedError

    def read_example(self, language, word, page="guides/log-shippers.md"):
        """Return a configuration of the manual with the test's address, file and token."""
        text = re.sub(r"(node1|127\.0\.0\.1):4200", self._address, find_example(page, language, word))
        text = re.sub(r"cratepy_token_…|\$\{(env:)?CRATEPY_TOKEN\}", self._token, text)
        return text.replace("/var/log/shop/*.log", str(self.file))

    def append(self, count):
        numbers = range(self.line_count, self.line_count + count)
        with self.file.open("a") as file:
            file.write("".join(f"{self._format_line(n)}\n" for n in numbers))
        self.line_count += count

    def _format_line(self, number):
        return f"{self.name} line {number} état {'x' * (number % 50)}."

    def count_stored(self, node):
        """Return how often the node has each line, by its number."""
        node.sql("REFRESH TABLE otel.logs")
        bodies = [
            body for (body,) in node.sql(f"SELECT body FROM otel.logs WHERE body LIKE '%{self.name} line %'")["rows"]
        ]
        numbers = [int(re.search(r" line (\d+)", body)[1]) for body in bodies]
        assert bodies == [self.expect_body(self._format_line(n)) for n in numbers]
        return Counter(numbers)

    def expect_body(self, line):
        return line

    def wait_until_stored(self, node):
        """Wait until the node has every line, and return the number of extra copies."""
        everything = set(range(self.line_count))
        self.wait_until(lambda: self.count_stored(node).keys() == everything, f"{self.line_count} lines")
        return self.count_stored(node).total() - self.line_count

    def count_retries(self):
        return len(re.findall(self.retries[0], self.read_log()))


class Sdk(Shipper):
    """OpenTelemetry's Python SDK with its gRPC exporter."""

    name, is_otlp = "sdk", True
    retries = ("Transient error",)
    loss = "Failed to export|Queue full"

    def launch(self):
        lines = self.read_example("sh", "PROTOCOL=grpc", "guides/ingest-opentelemetry.md").splitlines()
        variables = dict(line.removeprefix("export ").split("=", 1) for line in lines)
        # Python's exporter takes seconds, and makes its six attempts only if they fit in this time.
        variables |= {"OTEL_EXPORTER_OTLP_TIMEOUT": "120", "OTEL_BLRP_SCHEDULE_DELAY": "200"}
        self.start("clients/bin/python", PROGRAM, self.file, variables=variables)


class FileCollector(Shipper):
    """The Collector with the receiver ``file_log`` and its gRPC exporter."""

    name, is_otlp = "collector", True
    retries = ("Will retry",)
    loss = "Dropping data|Rejecting data"

    def launch(self, **options):
        config = yaml.safe_load(self.read_example("yaml", "otlp_grpc"))
        config["service"]["telemetry"] = {"metrics": {"level": "none"}, "logs": {"sampling": {"enabled": False}}}
        config["exporters"]["otlp_grpc"]["retry_on_failure"].update(initial_interval="1s", max_interval="2s")
        config["exporters"]["otlp_grpc"].update(options)
        config["extensions"]["file_storage"]["directory"] = str(self.directory / "storage")
        (self.directory / "collector.yml").write_text(yaml.safe_dump(config))
        self.start("collector", "--config=collector.yml")


class LokiTelegraf(Shipper):
    """Telegraf with the input ``tail`` and the output ``loki``."""

    name = "telegraf"
    retries = (r"Error writing to outputs\.loki",)
    loss = "have been dropped"

    def launch(self):
        agent = '[agent]\nflush_interval = "500ms"\n'
        (self.directory / "telegraf.conf").write_text(agent + self.read_example("toml", "outputs.loki"))
        self.start("telegraf", "telegraf.conf")

    def expect_body(self, line):
        return f'value="{line}" '


class Rsyslog(Shipper):
    """Debian's rsyslog with ``omelasticsearch``."""

    name = "rsyslog"
    retries = ("server failure|suspended",)
    loss = "message lost|messages lost|discarded"

    def launch(self):
        root = INSTALLED.parent / "rsyslog"
        action = self.read_example("text", "omelasticsearch").replace("action(", 'action(action.resumeInterval="1" ')
        config = f"""
            global(workDirectory="{self.directory}")
            module(load="imfile")
            input(type="imfile" file="{self.file}" tag="shop")
            {action}
        """
        (self.directory / "rsyslog.conf").write_text(config)
        libraries = root / "usr" / LIBRARIES
        options = ("-n", "-iNONE", "-f", self.directory / "rsyslog.conf", "-M", f"{libraries}/rsyslog")
        self.start("rsyslog/usr/sbin/rsyslogd", *options, variables={"LD_LIBRARY_PATH": str(libraries)})


class SyslogNg(Shipper):
    """Debian's syslog-ng with its destination ``http``."""

    name = "syslog-ng"
    retries = ("Server disconnected",)
    loss = "dropped|dropping"

    def launch(self):
        root = INSTALLED.parent / "syslog-ng"
        config = f"""@version: 3.38
            options {{ time-reopen(1); use-dns(no); dns-cache(no); stats-freq(0); }};
            source s_src {{ file("{self.file}" flags(no-parse) follow-freq(0.2)); }};
            {self.read_example("text", "destination cratepy")}
        """
        (self.directory / "syslog-ng.conf").write_text(config)
        private = root / "usr/lib/syslog-ng"
        libraries = ":".join(map(str, (private, root / LIBRARIES, root / "usr" / LIBRARIES)))
        names = {"cfgfile": "syslog-ng.conf", "persist-file": "state", "pidfile": "pid", "control": "control"}
        files = (f"--{option}={self.directory / name}" for option, name in names.items())
        options = ("--foreground", "--stderr", "--no-caps", f"--module-path={private}/3.38", *files)
        self.start("syslog-ng/usr/sbin/syslog-ng", *options, variables={"LD_LIBRARY_PATH": libraries})


class BulkHelper(Shipper):
    """The bulk helper of the Python package ``elasticsearch``."""

    name = "elasticsearch"
    retries = ("status:503",)
    loss = "BulkIndexError"

    def launch(self):
        (self.directory / "manual.py").write_text(self.read_example("python", "helpers.bulk"))
        self.start("clients/bin/python", PROGRAM, self.file, "manual.py")


SHIPPERS = (Sdk, FileCollector, LokiTelegraf, Rsyslog, SyslogNg, BulkHelper)


def create_shipper_users(node):
    """Create the users with the first statements of both pages, and return the token of the shippers."""
    replies = [
        node.sql(statement)
        for page in ("guides/ingest-opentelemetry.md", "guides/log-shippers.md")
        for statement in sql_blocks(page)[0]
    ]
    return replies[-1]["rows"][0][0]
