"""Brings the replies of Jaeger's API into a form in which those of two servers can be compared.

Orders that the API does not define are removed. Jaeger 1 also stores spans in its own model, and so loses some details
of OTLP on the way to version 3 of its API. cratepy returns those as they were sent, so they are removed here as well.
"""

import hashlib
import json
from pathlib import Path

#: A digest of each of Jaeger's answers for one seed. ``tests/clients/test_jaeger.py`` writes it if it is missing.
RECORDED = Path(__file__).with_name("jaeger_answers.json")
RECORDED_SEED, RECORDED_TRACES, RECORDED_SERVICES = 0, 12, ["pay/eu west"]


def normalize(status, body):
    reply = json.loads(body, parse_float=lambda text: int(float(text)) if float(text).is_integer() else float(text))
    if "result" in reply:
        return status, _sort(_list_otlp_spans(reply["result"]))
    if status == 200 and "data" in reply:  # Jaeger writes some empty lists as null.
        reply["data"] = _sort(_normalize_trace(item) if "spans" in item else item for item in reply["data"] or ())
    for name in ("services", "operations"):
        # Jaeger 1 leaves out empty values, which today's UI insists on.
        items = reply.pop(name, [])
        reply[name] = _sort({"spanKind": ""} | item if isinstance(item, dict) else item for item in items)
    return status, reply


def digest(answer):
    return hashlib.sha256(json.dumps(answer, sort_keys=True).encode()).hexdigest()[:12]


def _sort(items):
    return sorted(items, key=lambda item: json.dumps(item, sort_keys=True))


def _normalize_trace(trace):
    processes = trace.pop("processes")
    for span in trace["spans"]:
        span["process"] = processes[span.pop("processID")]
        span["warnings"] = any("parent" in warning for warning in span["warnings"] or ())
    return trace | {"spans": _sort(trace["spans"])}


def _list_otlp_spans(traces):
    for group in traces["resourceSpans"]:
        for scoped in group["scopeSpans"]:
            for span in scoped["spans"]:
                for owner in (span, *span.get("events", ()), *span.get("links", ())):
                    owner["attributes"] = _normalize_attributes(owner)
                span["events"] = _sort(span.get("events", ()))
                yield span | {"resource": _normalize_attributes(group["resource"]), "scope": scoped["scope"]}


def _normalize_attributes(owner):
    """Return attributes by their keys, without those that Jaeger adds, and with arrays and maps as its JSON texts."""
    attributes = {}
    for pair in owner.get("attributes", ()):
        value = pair["value"]
        if "arrayValue" in value or "kvlistValue" in value:
            value = {"stringValue": json.dumps(_decode(value), separators=(",", ":"))}
        if pair["key"] not in ("@jaeger@warnings", "opentracing.ref_type"):
            attributes[pair["key"]] = value
    return attributes


def _decode(value):
    [(kind, content)] = value.items()
    if kind == "arrayValue":
        return [_decode(element) for element in content.get("values", ())]
    if kind == "kvlistValue":
        return {pair["key"]: _decode(pair["value"]) for pair in content["values"]}
    return int(content) if kind == "intValue" else content
