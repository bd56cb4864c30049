"""Builds the classes of protobuf messages from a short declaration, so that no generated code has to be kept."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory


def declare_messages(file_name: str, messages: Mapping[str, Mapping[int, str]]) -> dict[str, Any]:
    """Return the class of each message, whose fields are given by number as "type name".

    A star after the type marks a repeated field. All classes are built here, because the library would otherwise build
    them on whichever threads first need them.
    """
    field = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name=file_name, syntax="proto3")
    for message, fields in messages.items():
        declared = file.message_type.add(name=message)
        for number, text in fields.items():
            kind, name = text.replace("*", "").split()
            declared.field.add(
                name=name,
                number=number,
                label=field.LABEL_REPEATED if "*" in text else field.LABEL_OPTIONAL,
                type=field.TYPE_MESSAGE if kind in messages else f"TYPE_{kind.upper()}",
                type_name=f".{kind}" if kind in messages else None,
            )
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return {name: message_factory.GetMessageClass(pool.FindMessageTypeByName(name)) for name in messages}
