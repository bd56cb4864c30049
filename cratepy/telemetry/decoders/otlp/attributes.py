"""Converts the attributes of OTLP to JSON. Those of resources and data points repeat, and are cached by their bytes."""

from __future__ import annotations

from base64 import b64encode
from functools import partial
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from opentelemetry.proto.metrics.v1 import metrics_pb2
from opentelemetry.proto.resource.v1.resource_pb2 import Resource

from cratepy import limits
from cratepy.protocols.decoding.series import KeyByKey, SeriesIdentity
from cratepy.resources.work_budget import spend_work
from cratepy.telemetry.decoders.fixed_tables import encode_json
from cratepy.telemetry.decoders.series_cache import KnownSeries
from cratepy.types.canonical_strings import spell_non_finite

#: With fewer data points, finding the bytes of their attributes costs more than converting them.
_CACHED_POINTS_MIN: Final = 3
_VALUE_NS: Final = 1_500
_NO_NAMES: Final = frozenset[str]()


def convert_attributes(pairs: Any) -> dict[str, Any]:
    """Return attributes as a dict for JSON. If a key is repeated, which OTLP forbids, its last value counts."""
    spend_work(_VALUE_NS * len(pairs))
    # A slice of a repeated field is a list, which is faster to iterate over.
    return {pair.key: (value := pair.value).string_value or convert_value(value) for pair in pairs[:]}


def convert_value(value: Any) -> Any:
    """Return an AnyValue as a value for JSON, with bytes in Base64. The parser has limited its depth."""
    match kind := value.WhichOneof("value"):
        case "int_value" | "bool_value" | "string_value":
            return getattr(value, kind)
        case "double_value":
            return spell_non_finite(value.double_value)
        case "array_value":
            spend_work(_VALUE_NS * len(value.array_value.values))
            return [convert_value(element) for element in value.array_value.values]
        case "kvlist_value":
            return convert_attributes(value.kvlist_value.values)
        case "bytes_value":
            return b64encode(value.bytes_value).decode()
        case _:
            return None


def describe_resource(resource: Any, cache: KnownSeries) -> tuple[str | None, bytes]:
    """Return the name of a resource's service, and the JSON text of its attributes."""
    (found,) = cache.identify_each([resource.SerializeToString()], _RESOURCE_READER)
    assert found is not None
    return found.metric, found.labels


class EncodedAttributes(NamedTuple):
    """The attributes of each point of a metric as they were sent, and what converts one of them."""

    keys: list[bytes]
    reader: KeyByKey


def list_point_attributes(data: Any) -> EncodedAttributes | None:
    """Return the encoded attributes of the points of a gauge, a sum and so on, or None if it has few points."""
    if len(data.data_points) < _CACHED_POINTS_MIN:
        return None
    attributes_only, reader = _POINT_READERS[data.DESCRIPTOR.name]
    points = attributes_only.FromString(data.SerializeToString())
    points.DiscardUnknownFields()
    return EncodedAttributes(_ENCODED_POINTS.FromString(points.SerializeToString()).points[:], reader)


def convert_point_attributes(encoded: EncodedAttributes, cache: KnownSeries) -> list[bytes]:
    """Return the JSON text of each point's attributes."""
    keys, reader = encoded
    if len(keys) <= limits.FEW_ROWS_MAX:
        return [found.labels for found in cache.identify_each(keys, reader) if found is not None]
    series = cache.identify(keys, reader).series
    texts: list[bytes] = series.read_labels(np.arange(len(keys))).view(pa.binary()).to_pylist()
    return texts


def _convert_resource(encoded: bytes) -> SeriesIdentity:
    attributes = convert_attributes(Resource.FromString(encoded).attributes)
    service = attributes.get("service.name")
    return _make_cache_entry(attributes, service if isinstance(service, str) else None)


def _convert_point(point_class: Any, encoded: bytes) -> SeriesIdentity:
    return _make_cache_entry(convert_attributes(point_class.FromString(encoded).attributes), None)


def _make_cache_entry(attributes: dict[str, Any], service: str | None) -> SeriesIdentity:
    """Return attributes as the cache keeps them, with a service in place of the metric.

    A resource or a point is only a part of what identifies a series of OTLP, so the entry has no id.
    """
    return SeriesIdentity(0, 0, service, _NO_NAMES, encode_json(attributes))


def _declare_points(attributes_number: int | None) -> Any:
    """Return the class of a message with data points that have only their encoded attributes, or that stay encoded."""
    field = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="points.proto", syntax="proto3")
    points = file.message_type.add(name="Points").field.add(
        name="points", number=1, label=field.LABEL_REPEATED, type=field.TYPE_BYTES
    )
    if attributes_number is not None:
        points.type, points.type_name = field.TYPE_MESSAGE, ".Point"
        file.message_type.add(name="Point").field.add(
            name="attributes", number=attributes_number, label=field.LABEL_REPEATED, type=field.TYPE_BYTES
        )
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Points"))


def _make_point_reader(point_class: Any) -> tuple[Any, KeyByKey]:
    number = point_class.DESCRIPTOR.fields_by_name["attributes"].number
    return _declare_points(number), KeyByKey(partial(_convert_point, point_class))


_RESOURCE_READER: Final = KeyByKey(_convert_resource)
_ENCODED_POINTS: Final = _declare_points(None)
#: For each kind of metric, the class that keeps only the attributes of its points, and the function that converts them.
_POINT_READERS: Final = {
    "Gauge": _make_point_reader(metrics_pb2.NumberDataPoint),
    "Sum": _make_point_reader(metrics_pb2.NumberDataPoint),
    "Histogram": _make_point_reader(metrics_pb2.HistogramDataPoint),
    "ExponentialHistogram": _make_point_reader(metrics_pb2.ExponentialHistogramDataPoint),
    "Summary": _make_point_reader(metrics_pb2.SummaryDataPoint),
}
