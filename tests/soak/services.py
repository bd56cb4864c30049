"""Two services that send their spans and logs with OpenTelemetry's SDK, as in docs/guides/ingest-opentelemetry.md."""

import time

from opentelemetry.exporter.otlp.proto.http import Compression
from opentelemetry.exporter.otlp.proto.http.log_exporter import OTLPLogExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

from tests.soak.ledger import Ledger


class Services:
    """A frontend that calls a checkout, which logs. The SDK batches, retries and gives up as it does by default."""

    def __init__(self, url, *, token, authority, incidents):
        self.spans = Ledger("otel.spans", key="span_id")
        self.logs = Ledger("otel.logs", key="body")
        self._incidents = incidents
        self._requests = 0
        self._providers = []
        options = {
            "certificate_file": str(authority),
            "headers": {"Authorization": f"Bearer {token}"},
            "compression": Compression.Gzip,
        }
        self._frontend = self._make_tracer("frontend", OTLPSpanExporter(f"{url}/v1/traces", **options))
        self._checkout = self._make_tracer("checkout", OTLPSpanExporter(f"{url}/v1/traces", **options))
        self._logger = self._make_logger("checkout", OTLPLogExporter(f"{url}/v1/logs", **options))

    def work(self):
        """Serve one request."""
        self._requests += 1
        with self._frontend.start_as_current_span("GET /checkout"), self._checkout.start_as_current_span("charge"):
            self._logger.emit(body=f"Request {self._requests} was served", attributes={"subject": "none"})
            for subject in self._incidents.list_active():
                body = f"Request {self._requests} met a timeout of {subject}"
                self._logger.emit(body=body, severity_text="ERROR", attributes={"subject": subject})

    def close(self):
        for provider in self._providers:
            provider.shutdown()

    def _make_tracer(self, service, exporter):
        _record_exports(exporter, self.spans, lambda span: f"{span.context.span_id:016x}")
        provider = TracerProvider(resource=Resource.create({"service.name": service}))
        provider.add_span_processor(BatchSpanProcessor(exporter))
        self._providers.append(provider)
        return provider.get_tracer("shop")

    def _make_logger(self, service, exporter):
        _record_exports(exporter, self.logs, lambda record: record.log_record.body)
        provider = LoggerProvider(resource=Resource.create({"service.name": service}))
        provider.add_log_record_processor(BatchLogRecordProcessor(exporter))
        self._providers.append(provider)
        return provider.get_logger("shop")


def _record_exports(exporter, ledger, key_of):
    """Let an exporter note the outcome of each batch in the ledger."""
    export = exporter.export

    def export_and_record(batch):
        sent_at = time.time()
        result = export(batch)
        for item in batch:
            ledger.record(key_of(item), sent_at=sent_at, is_acknowledged=result.name == "SUCCESS")
        return result

    exporter.export = export_and_record
