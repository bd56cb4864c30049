"""Decodes the body of Elasticsearch's ``_bulk``, and encodes its reply. The source is that API's reference.

Each action is a line, and all but ``delete`` are followed by a line with a document. The reply has an item for each
action, in their order. Records are only ever added, so ``index`` and ``create`` do the same.

The lines ``{"index":{"_index":"app"}}`` and ``{"message":"hi"}`` become one log record and an item with status 201.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from itertools import compress, count
from operator import not_
from typing import Final

import msgspec

from cratepy.errors import BadRequest, CrateError, UnsupportedFeature
from cratepy.limits import KIB
from cratepy.protocols.decoding.batches import Batch, Outcome, shorten
from cratepy.protocols.log_reader.context import FieldNames
from cratepy.support.decoders import make_json_decoder
from cratepy.support.records import dataclass
from cratepy.telemetry.decoders.shippers.documents import DocumentReader
from cratepy.telemetry.decoders.shippers.json_texts import prepare_text, split_lines
from cratepy.telemetry.decoders.shippers.parameters import Target
from cratepy.telemetry.decoders.shippers.records import LogRecords
from cratepy.telemetry.decoders.shippers.reply_filters import ReplyFilter

#: The longest line of an action.
BULK_ACTION_BYTES_MAX: Final = 64 * KIB

_ACTIONS: Final = ("index", "create", "update", "delete")
#: The memory for an action and its item, apart from their texts.
_ACTION_BYTES: Final = 500


class _Metadata(msgspec.Struct, gc=False):
    index: str | int | float | None = msgspec.field(default=None, name="_index")
    id: str | int | float | None = msgspec.field(default=None, name="_id")


class _ActionLine(msgspec.Struct, gc=False):
    """A line with one of the actions. Other members are ignored, such as the attempts that winston counts there."""

    index: _Metadata | None = None
    create: _Metadata | None = None
    update: _Metadata | None = None
    delete: _Metadata | None = None


class _Action(msgspec.Struct, gc=False):
    """What an action line says, and its item in the reply if all goes well."""

    name: str
    index: str | None
    id: str | None
    item: bytes


@dataclass(frozen=True, slots=True)
class BulkItems:
    """The action of each record of a request, or None for a line that has come without one."""

    actions: list[_Action | None]

    def encode_reply(self, outcome: Outcome, *, took_ms: int, chosen: ReplyFilter | None = None) -> bytes:
        """Return the body of the reply. Fluent Bit looks for ``"errors":false,"items":[`` in its beginning."""
        items = [None if action is None else action.item for action in self.actions]
        for positions, error in outcome.refused_parts:
            result = {"status": 400, "error": describe_cause(error)}
            for position in positions:
                if (action := self.actions[position - 1]) is not None:
                    items[position - 1] = _encode_item(action.name, action.index, action.id, result)
        if chosen is not None and not chosen.is_empty:
            decoded = {item: msgspec.json.decode(item) for item in set(items) if item}
            listed = list(map(decoded.__getitem__, filter(None, items)))
            return _encode(chosen.apply({"took": took_ms, "errors": bool(outcome.refused), "items": listed}))
        has_errors = b"true" if outcome.refused else b"false"
        return b'{"took":%d,"errors":%b,"items":[%b]}' % (took_ms, has_errors, b",".join(filter(None, items)))


_decode_action: Final = make_json_decoder(_ActionLine).decode
_encode: Final = msgspec.json.Encoder().encode


def decode_bulk(
    body: bytes, target: Target, names: FieldNames, *, index: str | None
) -> tuple[list[Batch], Outcome, BulkItems]:
    """Return the batch of a body's documents, an outcome that counts the refused actions, and the items for the reply.

    ``index`` is that of the URL. Raises CrateError if the body is bad as a whole, or if the allowance lacks the memory.
    """
    records = LogRecords(target)
    actions, texts = _pair_lines(split_lines(prepare_text(body, records), records), index, records)
    if actions and actions[0] is None:
        raise BadRequest(f"The body does not begin with an action, which is one of {', '.join(_ACTIONS)}")
    reader, start = DocumentReader(records, names), 0
    # An empty text marks an action that is refused. The documents between two of those are added together.
    for end in [*compress(count(), map(not_, texts)), len(texts)]:
        if chunk_actions := actions[start:end]:
            ids = [None if action is None else action.id for action in chunk_actions]
            indexes = [index if action is None else action.index for action in chunk_actions]
            reader.add(texts[start:end], indexes=indexes, ids=ids if any(ids) else None)
        if end < len(texts) and (refused := actions[end]) is not None:
            records.refuse(_explain_refusal(refused.name))
        start = end + 1
    return *records.build_batches(body), BulkItems(actions)


def decode_document(
    body: bytes, target: Target, names: FieldNames, *, index: str, id: str | None
) -> tuple[list[Batch], Outcome]:
    """Return the batch for a body that is one document. Raises like :func:`decode_bulk`."""
    records = LogRecords(replace(target, shares_times=True))  # Only an id shows that a document is a retry.
    if not (text := prepare_text(body, records).strip()):
        raise BadRequest("The request has no document")
    DocumentReader(records, names).add([text], indexes=[index], ids=[id] if id else None)
    return records.build_batches(body)


def describe_cause(error: CrateError) -> dict[str, str]:
    """Return the error of an item in Elasticsearch's form."""
    kind = "illegal_argument_exception" if isinstance(error, UnsupportedFeature) else "document_parsing_exception"
    return {"type": kind, "reason": shorten(error.message)}


def _pair_lines(lines: list[bytes], index: str | None, records: LogRecords) -> tuple[list[_Action | None], list[bytes]]:
    """Return the actions, and the document of each, which is empty if there is none to store.

    A line that should be an action but is not is a document without one. It is usually the rest of a document in which
    the sender has not escaped a line break.
    """
    actions, texts, known = list[_Action | None](), list[bytes](), dict[bytes, _Action | None]()
    remaining = iter(lines)
    for line in filter(bytes.strip, remaining):
        if (action := known.get(line)) is None:
            records.allowance.take(_ACTION_BYTES + 3 * len(line) + len(index or ""))
            action = known[line] = _read_action(line, index)
        if action is not None:
            document = b"" if action.name == "delete" else next(remaining, b"").strip()
            line = b"" if action.name == "update" else document
        actions.append(action)
        texts.append(line)
    return actions, texts


def _read_action(line: bytes, index: str | None) -> _Action | None:
    if len(line) > BULK_ACTION_BYTES_MAX:
        return None
    try:
        members = msgspec.structs.asdict(_decode_action(line)).items()
        ((name, metadata),) = [member for member in members if member[1] is not None]
    except ValueError, RecursionError:
        return None
    given_index, given_id = (None if value in (None, "") else str(value) for value in (metadata.index, metadata.id))
    index = given_index or index
    return _Action(name, index, given_id, _encode_item(name, index, given_id, {"status": 201, "result": "created"}))


def _encode_item(name: str, index: str | None, given_id: str | None, result: Mapping[str, object]) -> bytes:
    item = {"_index": index or "", **result}
    return _encode({name: item if given_id is None else {"_id": given_id, **item}})


def _explain_refusal(name: str) -> CrateError:
    if name in ("update", "delete"):
        return UnsupportedFeature(f"The action {name} of _bulk is not supported, only index and create. Use SQL.")
    return BadRequest(f"The action {name} has no document")
