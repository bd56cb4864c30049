"""A client of Prometheus' HTTP API, and the requests that give it samples."""

import json
from base64 import b64encode
from urllib.parse import urlencode

from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest

from harness.prometheus import HEADERS, compress
from tests.processes.agents.test_otlp import PROTOBUF, to_pairs
from tests.processes.web import request

FORM = "application/x-www-form-urlencoded"
#: The start of 2026 in seconds.
START = 1_767_225_600


class Api:
    """Asks one node. The parameter ``match`` stands for ``match[]``."""

    def __init__(self, node, schemas="", *, login=""):
        self.node, self.prefix = node, f"/schemas/{schemas}" if schemas else ""
        self.headers = {"Authorization": f"Basic {b64encode(login.encode()).decode()}"} if login else {}

    def send(self, path, method="POST", **parameters):
        """Return the status and the decoded body of the reply."""
        form = urlencode({key.replace("match", "match[]"): value for key, value in parameters.items()}, doseq=True)
        target, body = (f"{path}?{form}", None) if method == "GET" else (path, form)
        status, reply = request(
            self.node, method, f"{self.prefix}/api/v1/{target}", body, Content_Type=FORM, **self.headers
        )
        return status, json.loads(reply)

    def ask(self, path, method="POST", **parameters):
        """Return the data of a successful reply."""
        status, reply = self.send(path, method, **parameters)
        assert (status, reply["status"]) == (200, "success"), reply
        return reply["data"]

    def refuse(self, path, **parameters):
        """Return the status, the type and the message of an error."""
        status, reply = self.send(path, **parameters)
        assert reply.keys() == {"status", "errorType", "error"}, reply
        return status, reply["errorType"], reply["error"]

    def query(self, query, time=START, **parameters):
        """Return the floats of an instant vector by their series, which are written like ``up{job=a,zone=b}``."""
        result = self.ask("query", query=query, time=time, **parameters)["result"]
        found = {write_series(one["metric"]): float(one["value"][1]) for one in result}
        assert len(found) == len(result)
        return found


def write_series(labels):
    pairs = ",".join(f"{name}={value}" for name, value in sorted(labels.items()) if name != "__name__")
    return f"{labels.get('__name__', '')}{{{pairs}}}"


def refresh(node, schema):
    listed = "SELECT table_name FROM information_schema.tables WHERE table_schema = ? AND table_type = 'BASE TABLE'"
    node.sql("REFRESH TABLE " + ", ".join(f'{schema}."{name}"' for (name,) in node.sql(listed, [schema])["rows"]))


def write_samples(node, schema, *messages):
    assert request(node, "POST", f"/api/v1/write?schema={schema}", compress(b"".join(messages)), **HEADERS) == (
        204,
        b"",
    )
    refresh(node, schema)


def write_lines(node, schema, *lines):
    assert request(node, "POST", f"/write?db={schema}&precision=s", "\n".join(lines).encode()) == (204, b"")
    refresh(node, schema)


def write_metrics(node, schema, resource, *metrics):
    group = {"resource": {"attributes": to_pairs(resource)}, "scope_metrics": [{"metrics": metrics}]}
    body = ExportMetricsServiceRequest(resource_metrics=[group]).SerializeToString()
    assert request(node, "POST", f"/v1/metrics?schema={schema}", body, Content_Type=PROTOBUF) == (200, b"")
    refresh(node, schema)


def point(seconds=0, attributes=None, **fields):
    """Return a data point of OTLP some seconds after START."""
    return {"time_unix_nano": (START + seconds) * 10**9, "attributes": to_pairs(attributes or {}), **fields}


def metric(name, kind, *points, unit="", description="", **fields):
    """Return a metric of OTLP, which is cumulative if its kind has a temporality."""
    temporality = {} if kind in ("gauge", "summary") else {"aggregation_temporality": 2}
    return {
        "name": name,
        "unit": unit,
        "description": description,
        kind: {"data_points": points, **temporality, **fields},
    }
