"""Provides a small S3-compatible server on loopback that can be made to fail.

Objects are kept in memory, and listings come in pages of three. Source: the Amazon S3 API reference (PutObject,
GetObject, ListObjectsV2, DeleteObjects, CreateMultipartUpload, UploadPart, CompleteMultipartUpload,
AbortMultipartUpload).
"""

from __future__ import annotations

import contextlib
import hashlib
import threading
import time
import uuid
from collections import deque
from dataclasses import dataclass, field
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import TracebackType
from typing import Any, Self
from urllib.parse import parse_qs, quote, unquote, urlsplit
from xml.etree import ElementTree
from xml.sax.saxutils import escape

PAGE = 3
BUCKET = "backups"
ACCESS_KEY, SECRET_KEY = "AKIDEXAMPLE", "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY"
_SPACE = 'xmlns="http://s3.amazonaws.com/doc/2006-03-01/"'


@dataclass
class S3Server:
    """The server, as a context manager.

    ``troubles`` queues faults for the next requests: ``error``, ``slow down``, ``cut``, ``late`` or a status.
    """

    #: The text that the Authorization header must contain.
    credential: str = f"Credential={ACCESS_KEY}/"
    objects: dict[str, tuple[bytes, datetime]] = field(default_factory=dict)
    troubles: deque[str] = field(default_factory=deque)
    requests: list[str] = field(default_factory=list)
    #: False for a server that answers a range request with the whole object.
    has_ranges: bool = True
    #: False for a server without ``DeleteObjects``.
    has_bulk_deletes: bool = True
    #: The fault of every request for which none is queued, and the time that each request takes at least.
    lasting_trouble: str = ""
    latency_s: float = 0.0
    #: While it is cleared, requests hang.
    is_answering: threading.Event = field(default_factory=threading.Event)
    uploads: dict[str, dict[int, bytes]] = field(default_factory=dict)

    def __enter__(self) -> Self:
        server = self
        self.is_answering.set()

        class Handler(_Handler):
            state = server

        self._http = _Server(("127.0.0.1", 0), Handler)
        self._http.daemon_threads = True
        self._thread = threading.Thread(target=self._http.serve_forever, args=(0.01,))
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.is_answering.set()
        self._http.shutdown()
        self._http.server_close()
        self._thread.join()

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self._http.server_address[1]}"


class _Server(ThreadingHTTPServer):
    #: A connection that finds the queue full waits for a second.
    request_queue_size = 128


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    #: Otherwise a small body waits 40 ms for the acknowledgement of its headers.
    disable_nagle_algorithm = True
    state: S3Server

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing; tests inspect ``requests`` instead."""

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # The node has stopped.
            super().handle()

    def _begin(self) -> tuple[str, dict[str, str], bytes] | None:
        """Parse the request and return its key, query and body, or None if a fault or refusal has
        already handled it.
        """
        parts = urlsplit(self.path)
        query = {name: values[0] for name, values in parse_qs(parts.query, keep_blank_values=True).items()}
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        bucket, _, key = unquote(parts.path).lstrip("/").partition("/")
        self.state.requests.append(f"{self.command} {key}?{parts.query}")
        trouble = self.state.troubles.popleft() if self.state.troubles else self.state.lasting_trouble
        self.state.is_answering.wait()
        time.sleep(self.state.latency_s)
        if trouble == "cut":
            self.close_connection = True
            self.connection.close()
            return None
        if trouble == "late":
            time.sleep(0.2)
        elif trouble.isdigit():
            self._refuse(int(trouble), "Refused")
            return None
        elif trouble:
            code = 503 if trouble == "slow down" else 500
            self._refuse(code, "SlowDown" if code == 503 else "InternalError")
            return None
        if self.state.credential not in self.headers.get("Authorization", ""):
            self._refuse(403, "InvalidAccessKeyId")
            return None
        if bucket != BUCKET:
            self._refuse(404, "NoSuchBucket")
            return None
        return key, query, body

    def _answer(self, code: int, body: bytes = b"", **headers: str) -> None:
        self.send_response(code)
        for name, value in headers.items():
            self.send_header(name.replace("_", "-"), value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def _refuse(self, code: int, name: str) -> None:
        self._answer(code, f"<Error><Code>{name}</Code><Message>{name}</Message></Error>".encode())

    def do_PUT(self) -> None:
        begun = self._begin()
        if begun is None:
            return
        key, query, body = begun
        etag = f'"{hashlib.md5(body).hexdigest()}"'
        if "uploadId" in query:
            self.state.uploads[query["uploadId"]][int(query["partNumber"])] = body
        else:
            self.state.objects[key] = body, datetime.now(UTC)
        self._answer(200, ETag=etag)

    def do_POST(self) -> None:
        begun = self._begin()
        if begun is None:
            return
        key, query, body = begun
        if "delete" in query and not self.state.has_bulk_deletes:
            self._refuse(501, "NotImplemented")
        elif "uploads" in query:
            upload = uuid.uuid4().hex
            self.state.uploads[upload] = {}
            told = f"<Bucket>{BUCKET}</Bucket><Key>{escape(key)}</Key><UploadId>{upload}</UploadId>"
            self._answer(
                200, f"<InitiateMultipartUploadResult {_SPACE}>{told}</InitiateMultipartUploadResult>".encode()
            )
        elif "uploadId" in query:
            parts = self.state.uploads.pop(query["uploadId"])
            self.state.objects[key] = b"".join(parts[number] for number in sorted(parts)), datetime.now(UTC)
            told = f"<Bucket>{BUCKET}</Bucket><Key>{escape(key)}</Key><ETag>x</ETag>"
            self._answer(
                200, f"<CompleteMultipartUploadResult {_SPACE}>{told}</CompleteMultipartUploadResult>".encode()
            )
        else:
            assert "delete" in query, query
            names = [node.text or "" for node in ElementTree.fromstring(body).iter() if node.tag.endswith("Key")]
            for name in names:
                self.state.objects.pop(name, None)
            told = "".join(f"<Deleted><Key>{escape(name)}</Key></Deleted>" for name in names)
            self._answer(200, f"<DeleteResult {_SPACE}>{told}</DeleteResult>".encode())

    def do_DELETE(self) -> None:
        begun = self._begin()
        if begun is None:
            return
        key, query, _ = begun
        if "uploadId" in query:
            self.state.uploads.pop(query["uploadId"], None)
        else:
            self.state.objects.pop(key, None)
        self._answer(204)

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_GET(self) -> None:
        begun = self._begin()
        if begun is None:
            return
        key, query, _ = begun
        if not key:
            self._answer(200, self._page(query))
            return
        found = self.state.objects.get(key)
        if found is None:
            self._refuse(404, "NoSuchKey")
            return
        data, modified = found
        facts = {"ETag": '"x"', "Last_Modified": modified.strftime("%a, %d %b %Y %H:%M:%S GMT")}
        wanted = self.headers.get("Range")
        if wanted is None or not self.state.has_ranges:
            self._answer(200, data, **facts)
            return
        first, last = wanted.removeprefix("bytes=").split("-")
        if int(first) >= len(data):
            self._refuse(416, "InvalidRange")
            return
        piece = data[int(first) : int(last) + 1]
        place = f"bytes {first}-{int(first) + len(piece) - 1}/{len(data)}"
        self._answer(206, piece, Content_Range=place, **facts)

    def _page(self, query: dict[str, str]) -> bytes:
        """Return the ListObjectsV2 page that follows the continuation token."""
        prefix, after = query.get("prefix", ""), query.get("continuation-token", "")
        keys = sorted(key for key in self.state.objects if key.startswith(prefix) and key > after)
        page = keys[:PAGE]
        told = "".join(
            f"<Contents><Key>{quote(key) if query.get('encoding-type') == 'url' else escape(key)}</Key>"
            f"<LastModified>{modified.isoformat()}</LastModified>"
            f"<ETag>x</ETag><Size>{len(data)}</Size></Contents>"
            for key in page
            for data, modified in (self.state.objects[key],)
        )
        more = f"<NextContinuationToken>{escape(page[-1])}</NextContinuationToken>" if len(keys) > PAGE else ""
        is_cut = str(len(keys) > PAGE).lower()
        return (
            "<ListBucketResult "
            f"{_SPACE}><Name>{BUCKET}</Name><IsTruncated>{is_cut}</IsTruncated>{more}{told}</ListBucketResult>"
        ).encode()
