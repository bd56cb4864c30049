"""An S3-compatible object store in memory that fails on request, and watches what is deleted from its bucket.

Just before a snapshot's head is deleted, the store keeps a read-only copy of the whole bucket. The snapshot can be
restored from there at leisure, as it was in its last moment, after all the cleanups that it has been through.

Source: the Amazon S3 API reference (PutObject, GetObject, ListObjectsV2, DeleteObjects and multipart uploads).
"""

from __future__ import annotations

import contextlib
import itertools
import random
import re
import socket
import struct
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.etree import ElementTree
from xml.sax.saxutils import escape

BUCKET: Final = "live"
#: The faults, and the share of the requests that each affects. ``lost_replies`` resets the connection after the request
#: has had its effect. ``missing_heads`` answers 404 for heads that the listing has. ``damaged`` changes a byte of a
#: cold partition's file on its way, and ``short_listings`` leaves half of the names out of a listing of their folders.
STORE_FAULTS: Final = {
    "unavailable": 1.0,
    "resets": 1.0,
    "lost_replies": 0.2,
    "truncated": 0.2,
    "missing_heads": 0.5,
    "slow": 0.5,
    "damaged": 0.5,
    "short_listings": 0.5,
}
#: The folders that hold the files of cold partitions, and the records of who uses them.
COLD_FOLDERS: Final = ("cold/", "holds/", "released/")
#: The error code of an outage.
UNAVAILABLE: Final = "SlowDown"
_PAGE: Final = 200
_SLOW_S: Final = 1.0
_LISTED: Final = re.compile(b"<Contents>.*?</Contents>")


class Stored(NamedTuple):
    data: bytes
    modified: float


class Reply(NamedTuple):
    status: int
    body: bytes = b""
    headers: Mapping[str, str] = {}


def is_head(key: str, data: bytes) -> bool:
    return key.startswith("snapshots/") and data.startswith(b"CRPYSNAP")


class Store:
    """The buckets and the current fault. ``on_dropped`` gets the name of a copy and the key of the deleted head."""

    def __init__(self, *, seed: int, failures: list[str], on_dropped: Callable[[str, str], None]) -> None:
        self.endpoint = ""
        #: The keys of all heads that were ever written.
        self.heads: set[str] = set()
        #: The number of requests that each fault has hit.
        self.hits: Counter[str] = Counter()
        #: The keys that have been read, by copy.
        self._read_keys: dict[str, set[str]] = defaultdict(set)
        self._buckets: dict[str, dict[str, Stored]] = {BUCKET: {}}
        self._uploads: dict[str, dict[int, bytes]] = {}
        self._foreign: set[str] = set()
        self._fault = ("", 0.0)
        self._numbers = itertools.count()
        self._lock = threading.RLock()
        self._chance, self._failures, self._on_dropped = random.Random(seed), failures, on_dropped

    @contextlib.contextmanager
    def serving(self, host: str) -> Iterator[None]:
        """Listen on a free port of this address during the block."""

        class Handler(_Handler):
            store = self

        with _Server((host, 0), Handler) as server:
            self.endpoint = f"http://{host}:{server.server_address[1]}"
            threading.Thread(target=server.serve_forever, daemon=True).start()
            try:
                yield
            finally:
                server.shutdown()

    def describe_repository(self, bucket: str, *, is_read_only: bool) -> str:
        """Return the part of CREATE REPOSITORY that follows the name."""
        return (
            f"TYPE s3 WITH (bucket = '{bucket}', endpoint = '{self.endpoint}', access_key = 'any', secret_key = 'any', "
            f"readonly = {is_read_only})"
        )

    def fail(self, kind: str, seconds: float) -> None:
        """Replace the current fault with one that ends by itself."""
        self._fault = (kind, time.monotonic() + seconds)

    def plant(self, key: str, data: bytes) -> None:
        """Add somebody else's file. Deleting or replacing it is a failure."""
        with self._lock:
            self._foreign.add(key)
            self._buckets[BUCKET][key] = Stored(data, time.time())

    def list_own(self) -> dict[str, bytes]:
        """Return the objects that the cluster has written and not deleted."""
        with self._lock:
            return {key: found.data for key, found in self._buckets[BUCKET].items() if key not in self._foreign}

    def copy_heads(self) -> dict[str, str]:
        """Copy the bucket once for each head in it, and return the names of the copies by the keys of the heads."""
        with self._lock:
            return {key: self._copy_bucket() for key in sorted(self._buckets[BUCKET].keys() & self.heads)}

    def _copy_bucket(self) -> str:
        """Keep the bucket as it is now, and return the name of the copy."""
        name = f"copy-{next(self._numbers)}"
        self._buckets[name] = dict(self._buckets[BUCKET])
        return name

    def remove_copy(self, name: str) -> set[str]:
        """Remove a copy of the bucket, and return the keys that were read from it."""
        with self._lock:
            del self._buckets[name]
            return self._read_keys.pop(name, set())

    # --- requests ----------------------------------------------------------------------------------------------------

    def choose_fault(self, method: str, bucket: str, key: str, query: Mapping[str, str]) -> str:
        """Return the fault that hits a request, or an empty string."""
        kind, until = self._fault
        if time.monotonic() >= until or self._chance.random() >= STORE_FAULTS[kind]:
            return ""
        if kind == "missing_heads" and not (method in ("GET", "HEAD") and bucket == BUCKET and key in self.heads):
            return ""
        if kind == "damaged" and not (method == "GET" and bucket == BUCKET and key.startswith(COLD_FOLDERS)):
            return ""
        if kind == "short_listings" and not (bucket == BUCKET and query.get("prefix", "").startswith(COLD_FOLDERS)):
            return ""
        self.hits[kind] += 1
        return kind

    def spoil(self, fault: str, reply: Reply) -> Reply:
        """Return a reply as it is after a fault that changes its body."""
        if reply.status >= 300 or not reply.body:
            return reply
        if fault == "damaged":
            body = bytearray(reply.body)
            body[self._chance.randrange(len(body))] ^= 1
            return reply._replace(body=bytes(body))
        if fault == "short_listings":
            return reply._replace(body=_LISTED.sub(lambda one: self._chance.choice((one[0], b"")), reply.body))
        return reply

    def answer(self, method: str, bucket: str, key: str, query: Mapping[str, str], body: bytes) -> Reply:
        with self._lock:
            objects = self._buckets.get(bucket)
            if objects is None:
                return _error(404, "NoSuchBucket")
            if method in ("GET", "HEAD"):
                if not key:
                    return _list(objects, query)
                if key not in objects:
                    return _error(404, "NoSuchKey")
                if bucket != BUCKET:
                    self._read_keys[bucket].add(key)
                return Reply(200, objects[key].data, {"Last-Modified": formatdate(objects[key].modified, usegmt=True)})
            if bucket != BUCKET:
                self._failures.append(f"a read-only repository was sent {method} {key}")
                return _error(403, "AccessDenied")
            if "uploads" in query or "uploadId" in query:
                return self._answer_upload(method, key, query, body)
            if method == "PUT":
                self._change(key, body)
                return Reply(200)
            if method == "DELETE":
                self._change(key, None)
                return Reply(204)
            keys = [node.text or "" for node in ElementTree.fromstring(body).iter() if node.tag.endswith("Key")]
            for one in keys:
                self._change(one, None)
            return _xml("DeleteResult", "".join(f"<Deleted><Key>{escape(one)}</Key></Deleted>" for one in keys))

    def _answer_upload(self, method: str, key: str, query: Mapping[str, str], body: bytes) -> Reply:
        if "uploads" in query:
            upload = str(next(self._numbers))
            self._uploads[upload] = {}
            return _xml("InitiateMultipartUploadResult", f"<UploadId>{upload}</UploadId>")
        if query["uploadId"] not in self._uploads:
            return _error(404, "NoSuchUpload")
        if method == "PUT":
            self._uploads[query["uploadId"]][int(query["partNumber"])] = body
            return Reply(200)
        parts = self._uploads.pop(query["uploadId"])
        if method == "DELETE":
            return Reply(204)
        self._change(key, b"".join(parts[number] for number in sorted(parts)))
        return _xml("CompleteMultipartUploadResult", "<ETag>x</ETag>")

    def _change(self, key: str, data: bytes | None) -> None:
        """Write an object, or delete it if there is no data."""
        objects = self._buckets[BUCKET]
        if key in self._foreign:
            self._failures.append(f"the foreign file {key} was {'deleted' if data is None else 'replaced'}")
        if data is not None:
            objects[key] = Stored(data, time.time())
            if is_head(key, data):
                self.heads.add(key)
        elif key in objects:
            if key in self.heads:
                self._on_dropped(self._copy_bucket(), key)
            del objects[key]


def _list(objects: Mapping[str, Stored], query: Mapping[str, str]) -> Reply:
    prefix, after = query.get("prefix", ""), query.get("continuation-token", query.get("start-after", ""))
    keys = sorted(key for key in objects if key.startswith(prefix) and key > after)
    page = "".join(
        f"<Contents><Key>{escape(key)}</Key><Size>{len(objects[key].data)}</Size>"
        f"<LastModified>{datetime.fromtimestamp(objects[key].modified, UTC).isoformat()}</LastModified></Contents>"
        for key in keys[:_PAGE]
    )
    more = f"<NextContinuationToken>{escape(keys[_PAGE - 1])}</NextContinuationToken>" if keys[_PAGE:] else ""
    return _xml("ListBucketResult", f"<IsTruncated>{str(bool(more)).lower()}</IsTruncated>{more}{page}")


def _xml(tag: str, content: str) -> Reply:
    return Reply(200, f"<{tag}>{content}</{tag}>".encode())


def _error(status: int, code: str) -> Reply:
    return Reply(status, f"<Error><Code>{code}</Code></Error>".encode())


class _Server(ThreadingHTTPServer):
    request_queue_size = 128


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    store: Store

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing."""

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # The node was killed.
            super().handle()

    def _serve(self) -> None:
        parts = urlsplit(self.path)
        bucket, _, key = unquote(parts.path).lstrip("/").partition("/")
        size = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(size)
        query = dict(parse_qsl(parts.query, keep_blank_values=True))
        fault = self.store.choose_fault(self.command, bucket, key, query)
        if fault == "slow":
            time.sleep(_SLOW_S)
        if len(body) < size or fault == "resets":
            self._reset()
        elif fault == "unavailable":
            self._send(_error(503, UNAVAILABLE))
        elif fault == "missing_heads":
            self._send(_error(404, "NoSuchKey"))
        else:
            reply = self.store.answer(self.command, bucket, key, query, body)
            if fault == "lost_replies":
                self._reset()
            else:
                self._send(self.store.spoil(fault, self._select_range(reply)), is_truncated=fault == "truncated")

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = _serve  # noqa: N815

    def _select_range(self, reply: Reply) -> Reply:
        if reply.status != 200 or "Range" not in self.headers:
            return reply
        first, last = self.headers["Range"].removeprefix("bytes=").split("-")
        piece = reply.body[int(first) : int(last) + 1 if last else None]
        if not piece:
            return _error(416, "InvalidRange")
        place = f"bytes {first}-{int(first) + len(piece) - 1}/{len(reply.body)}"
        return Reply(206, piece, {**reply.headers, "Content-Range": place})

    def _send(self, reply: Reply, *, is_truncated: bool = False) -> None:
        self.send_response(reply.status)
        for name, value in {**reply.headers, "ETag": '"x"', "Content-Length": str(len(reply.body))}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(reply.body[: len(reply.body) // 2] if is_truncated else reply.body)
        self.close_connection |= is_truncated

    def _reset(self) -> None:
        # Closing a socket that does not linger sends a reset.
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close_connection = True
        self.rfile.close()
        self.connection.close()
