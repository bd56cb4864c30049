"""Opens files on web servers and in buckets as file objects. Everything here blocks on the network, so use worker
threads.

URIs follow CrateDB: ``s3://[key:secret@][host:port/]bucket/path`` and ``az://account.suffix/container/path``.
Credentials come only from the statement, never from the node's environment.
"""

from __future__ import annotations

import contextlib
import http.client
import io
import re
import weakref
from collections.abc import Callable, Iterator, Mapping
from datetime import timedelta
from pathlib import Path
from typing import IO, Any, Final
from urllib.parse import unquote, urljoin

from cratepy import limits
from cratepy.errors import BadRequest, CrateError, RemoteFailed
from cratepy.model.masking import mask_error, mask_secrets, split_secrets
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.outbound.http_client import send_get
from cratepy.outbound.store_proxy import StoreProxy
from cratepy.storage.repository.environment import hide_cloud_variables
from cratepy.storage.repository.library_errors import describe_library_error
from cratepy.storage.repository.panics import convert_panics

#: The redirects that the request for a file follows.
REDIRECTS_MAX: Final = 5

BUCKET_SCHEMES: Final = ("s3", "az")
_WILDCARDS: Final = {"**/": "(?:.*/)?", "**": ".*", "*": "[^/]*"}


class RangeReader(io.RawIOBase):
    """A seekable file object that reads each byte range by calling ``fetch(start, end)``."""

    def __init__(self, size: int, fetch: Callable[[int, int], bytes]) -> None:
        self._size, self._fetch, self._position = size, fetch, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = 0) -> int:
        self._position = max(0, (0, self._position, self._size)[whence] + offset)
        return self._position

    def readinto(self, buffer: Any) -> int:
        """Read into the buffer by a range request and return the byte count, which is 0 at the end of the file.

        Raises RemoteFailed if the reply does not have the requested length.
        """
        start, end = self._position, min(self._position + len(buffer), self._size)
        if end <= start:
            return 0
        data = self._fetch(start, end)
        if len(data) != end - start:
            raise RemoteFailed("the file has changed while it was read, or its server has broken off")
        memoryview(buffer)[: len(data)] = data
        self._position = end
        return len(data)


class _Download(io.RawIOBase):
    """A sequential file object over the body of an HTTP response."""

    def __init__(self, response: http.client.HTTPResponse) -> None:
        self._response, self._position = response, 0

    def readable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._position

    def readinto(self, buffer: Any) -> int:
        with _translate_errors("the download"):
            count = self._response.readinto(buffer)
        if not count and self._response.length:
            raise RemoteFailed(f"the server has broken off {self._response.length} bytes before the end")
        self._position += count
        return count

    def close(self) -> None:
        self._response.close()
        super().close()


class WebFile:
    """A file at an http or https URL. It is read with range requests if the server supports them."""

    def __init__(self, url: str, outside: ExternalAccessPolicy) -> None:
        self._url, self._outside = url, outside
        with _translate_errors(url), self._get({"Range": "bytes=0-0"}) as first:
            size = first.getheader("Content-Range", "").rpartition("/")[2]
            self._has_ranges = first.status != http.client.OK and size.isdecimal()
            self._version = first.getheader("ETag")
            self.size = int(size) if self._has_ranges else first.length or 0

    def open(self) -> IO[bytes]:
        """Open the file for reading: seekable if the server supports range requests, otherwise sequential."""
        with _translate_errors(self._url):
            raw = RangeReader(self.size, self._range) if self._has_ranges else _Download(self._get({}))
        return io.BufferedReader(raw)

    def _range(self, start: int, end: int) -> bytes:
        """Fetch a byte range. Return b"" if the file has changed or the server ignored the range."""
        with _translate_errors(self._url), self._get({"Range": f"bytes={start}-{end - 1}"}) as response:
            is_same = response.status == http.client.PARTIAL_CONTENT and response.getheader("ETag") == self._version
            return response.read(end - start) if is_same else b""

    def _get(self, headers: dict[str, str]) -> http.client.HTTPResponse:
        """Send a GET request and follow redirects. Raises RemoteFailed on an error status."""
        url = self._url
        for _ in range(REDIRECTS_MAX + 1):
            response = send_get(url, headers, outside=self._outside, named_by="user", timeout_s=limits.REMOTE_TIMEOUT_S)
            if response.status in (200, 206, 416):  # 416 is the reply to a request for the first byte of an empty file.
                return response
            response.close()
            if response.status not in (301, 302, 303, 307, 308):
                raise RemoteFailed(f"{mask_secrets(self._url)}: the server answers {response.status} {response.reason}")
            url = urljoin(url, response.getheader("Location", ""))
        raise RemoteFailed(f"{mask_secrets(self._url)}: more than {REDIRECTS_MAX} redirects")


class Bucket:
    """A client for the S3 bucket or Azure container in a URI. ``path`` is the rest of that URI."""

    def __init__(self, uri: str, settings: Mapping[str, str], outside: ExternalAccessPolicy) -> None:
        from obstore.store import AzureStore, S3Store

        scheme, _, rest = uri.partition("://")
        first, _, self.path = rest.partition("/")
        login, _, name = first.rpartition("@")
        endpoint = settings.get("endpoint", "")
        if ":" in name or scheme == "az":
            endpoint, (name, _, self.path) = name, self.path.partition("/")
        self.uri = mask_secrets(uri.removesuffix(self.path))
        region = settings.get("region", "us-east-1")
        endpoint = endpoint or f"s3.{region}.amazonaws.com"
        endpoint = endpoint if "://" in endpoint else f"{settings.get('protocol', 'https')}://{endpoint}"
        address = re.fullmatch(r"https?://([\w.-]+)(?::\d{1,5})?(?:/[\w./-]*)?", endpoint, re.ASCII)
        if address is None or not re.fullmatch(r"[\w.-]+", name + region, re.ASCII):
            raise BadRequest(
                f"Invalid endpoint, region or bucket of an {scheme}:// address; a / in a secret is written %2F"
            )
        outside.resolve(address[1], protocol="http", named_by="user")
        self._proxy = StoreProxy(outside, "user")
        weakref.finalize(self, self._proxy.close)
        wait = timedelta(seconds=limits.REMOTE_TIMEOUT_S)
        options: dict[str, Any] = {
            "endpoint": endpoint,
            "client_options": {
                "allow_http": True,
                "proxy_url": self._proxy.url,
                "connect_timeout": wait,
                "timeout": timedelta(seconds=limits.REPOSITORY_REQUEST_S),
            },
            "retry_config": {"max_retries": limits.REPOSITORY_RETRIES, "retry_timeout": wait},
        }
        key, _, secret = map(unquote, login.partition(":"))
        if scheme == "s3":
            given = {
                "access_key_id": settings.get("access_key", key),
                "secret_access_key": settings.get("secret_key", secret),
            }
            options |= given if all(given.values()) else {"skip_signature": True}
        else:
            given = {"account_key": settings.get("key", ""), "sas_key": settings.get("sas_token", "")}
            options |= {setting: value for setting, value in given.items() if value}
            options["skip_signature"] = not any(given.values())
        hide_cloud_variables()
        with _translate_errors(self.uri):
            self._store: Any = (
                S3Store(name, region=region, **options)
                if scheme == "s3"
                else AzureStore(name, account_name=address[1].partition(".")[0], **options)
            )

    def list_matches(self) -> Iterator[Mapping[str, Any]]:
        """Yield the metadata (``path``, ``size``) of the objects that match the URI's path, which may contain
        wildcards.
        """
        pattern = "".join(_WILDCARDS.get(part) or re.escape(part) for part in re.split(r"(\*\*/?|\*)", self.path))
        with _translate_errors(self.uri + self.path, self._proxy):
            if "*" not in self.path:
                yield self._store.head(self.path)
                return
            for page in self._store.list(self.path.partition("*")[0].rpartition("/")[0]):
                yield from (found for found in page if re.fullmatch(pattern, found["path"]))

    def open(self, found: Mapping[str, Any]) -> IO[bytes]:
        """Open a listed object as a seekable file, whose reads fail if the object's ETag has changed."""
        unchanged = {"if_match": found["e_tag"]} if found["e_tag"] else {}

        def fetch(start: int, end: int) -> bytes:
            with _translate_errors(self.uri + found["path"], self._proxy):
                return bytes(self._store.get(found["path"], options={"range": (start, end), **unchanged}).bytes())

        return io.BufferedReader(RangeReader(found["size"], fetch))

    def put(self, file: Path) -> None:
        """Upload a local file into the URI's path, keeping its file name."""
        with _translate_errors(self.uri + self.path, self._proxy):
            self._store.put(f"{self.path.rstrip('/')}/{file.name}".lstrip("/"), file)


@contextlib.contextmanager
def _translate_errors(what: str, proxy: StoreProxy | None = None) -> Iterator[None]:
    """Convert exceptions in the block to RemoteFailed, with ``what`` as its subject and credentials masked.

    A CrateError passes unchanged. The client libraries have no common error class.
    """
    try:
        with convert_panics():
            yield
    except CrateError:
        raise
    except Exception as error:
        reason = (proxy and proxy.last_failure()) or describe_library_error(error) or type(error).__name__
        shown, secrets = split_secrets(what)
        raise RemoteFailed(
            f"{shown}: {mask_secrets(mask_error(reason, secrets))[: limits.REPOSITORY_ERROR_CHARACTERS]}"
        ) from None
