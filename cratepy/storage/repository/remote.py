"""Implements repositories that are accessed over HTTP: S3 and compatible stores, Azure Blob Storage, Google Cloud
Storage and web servers.

It uses ``obstore`` (https://developmentseed.org/obstore/latest/), which signs requests, retries with backoff and
uploads large objects in parts. The library is imported on first use. Errors are reported with credentials masked and
without the library's exception as their cause, since that may contain them.
"""

from __future__ import annotations

import json
import re
import urllib.parse
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

from cratepy import limits
from cratepy.errors import RepositoryFailed, StoreUnavailable
from cratepy.model.cluster.repositories import MASKED, Repository
from cratepy.storage.repository.environment import hide_cloud_variables
from cratepy.storage.repository.library_errors import describe_library_error
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectMissing, StoredObject
from cratepy.storage.repository.panics import convert_panics

if TYPE_CHECKING:
    from obstore.store import ObjectStore as Library

#: Parts of one multipart upload that are sent concurrently.
REPOSITORY_PARTS_IN_FLIGHT: Final = 4
#: S3 allows at most 10,000 parts per object, each of at least 5 MB except the last.
_PARTS_MAX: Final = 9_000
_PART_BYTES_MIN: Final = 5 * limits.MIB
_STORAGE_CLASS: Final = "Storage-Class"
#: The library has one error class for nearly all failures, so they can be told apart only by their text.
_STATUS: Final = re.compile(r"non-2xx status code: (\d{3})")
_TEMPORARY_STATUSES: Final = frozenset({408, 429, 500, 502, 503, 504, 509, *range(520, 525)})
#: The error codes that S3 sends with the status 200, 400 or 404. A server may forget its uploads when it restarts.
_TEMPORARY_CODES: Final = re.compile(r"\b(SlowDown|InternalError|RequestTimeout|IncompleteBody|NoSuchUpload)\b")
_BROKEN_REPLY: Final = re.compile(r"HTTP error: |Got invalid \w+ response|Requested \d+\.\.\d+, got ")
_WHOLE_REPLY: Final = "non-partial response"
_RANGE_NOT_SATISFIABLE: Final = 416
_NOT_IMPLEMENTED: Final = 501
#: What servers answer to a kind of request that they do not have.
_UNKNOWN_REQUEST_STATUSES: Final = frozenset({400, 405, _NOT_IMPLEMENTED})


class RemoteStore:
    """An object store accessed over HTTP through the proxy at ``proxy_url``.

    ``proxy_failure`` returns why the proxy could not connect, and ``is_denied`` whether it was not allowed to.
    """

    def __init__(
        self,
        repository: Repository,
        *,
        proxy_url: str,
        proxy_failure: Callable[[], str] = str,
        is_denied: Callable[[], bool] = bool,
    ) -> None:
        self._is_denied = is_denied
        self._proxy_failure = proxy_failure
        self._secrets = repository.secrets
        self._name = repository.name
        settings = repository.settings
        self._part_bytes = max(int(settings.get("buffer_size") or 0), _PART_BYTES_MIN)
        storage_class = settings.get("storage_class")
        self._attributes: dict[Any, str] = {} if storage_class is None else {_STORAGE_CLASS: str(storage_class).upper()}
        #: For S3, the same store without ``DeleteObjects``, which not every server has, and whether it is needed.
        self._single_deletes: Library | None = None
        self._lacks_bulk_deletes = False
        try:
            with convert_panics():
                self._library = _create_store(repository, proxy_url)
                if repository.type == "s3":
                    self._single_deletes = _create_store(repository, proxy_url, has_bulk_deletes=False)
        except Exception as error:  # the library's errors for bad settings have no common base class
            raise self._repository_error(error) from None

    def put(self, name: str, pieces: Iterable[bytes], size: int) -> None:
        """Upload an object of ``size`` bytes, as a multipart upload if it is large."""
        import obstore

        raised: list[Exception] = []

        def watched() -> Iterator[bytes]:
            try:
                yield from pieces
            except Exception as error:
                raised.append(error)
                raise

        part_bytes = max(self._part_bytes, -(-size // _PARTS_MAX))
        is_whole = size <= part_bytes
        try:
            with convert_panics():
                obstore.put(
                    self._library,
                    name,
                    b"".join(watched()) if is_whole else watched(),
                    attributes=self._attributes or None,
                    use_multipart=not is_whole,
                    chunk_size=part_bytes,
                    max_concurrency=REPOSITORY_PARTS_IN_FLIGHT,
                )
        except Exception as error:
            if raised:
                raise raised[0] from None
            raise self._repository_error(error) from None

    def get(self, name: str, *, bytes_max: int) -> bytes:
        """Return a whole object. Raise ObjectMissing if absent, or ObjectDamaged if it exceeds ``bytes_max``."""
        import obstore

        try:
            with convert_panics():
                found = obstore.get(self._library, name)
                size = found.meta["size"]
                if size <= bytes_max:
                    return bytes(found.bytes())
        except FileNotFoundError:
            raise ObjectMissing(name) from None
        except Exception as error:
            raise self._repository_error(error) from None
        raise ObjectDamaged(f"[{self._name}] {name} is longer than {bytes_max} bytes")

    def pieces(self, name: str, size: int, *, start: int = 0) -> Iterator[bytes]:
        """Yield an object of ``size`` bytes in chunks. Raise ObjectMissing if it is absent.

        Each chunk is a range request, unless the server does not support them.
        """
        import obstore

        while start < size:
            length = min(limits.REPOSITORY_PIECE_BYTES, size - start)
            try:
                with convert_panics():
                    piece = bytes(obstore.get_range(self._library, name, start=start, length=length))
            except FileNotFoundError:
                raise ObjectMissing(name) from None
            except Exception as error:
                if _status_of(error) == _RANGE_NOT_SATISFIABLE:
                    return
                if _WHOLE_REPLY in str(error) or _status_of(error) == _NOT_IMPLEMENTED:
                    yield from self._download(name, start=start)
                    return
                raise self._repository_error(error) from None
            if not piece:
                return
            start += len(piece)
            yield piece

    def read_range(self, name: str, start: int, size: int) -> bytes:
        """Return a part of an object. Raise ObjectMissing if it is absent."""
        found = b""
        for piece in self.pieces(name, start + size, start=start):
            if len(found := found + piece) >= size:
                break
        return found[:size]

    def _download(self, name: str, *, start: int) -> Iterator[bytes]:
        """Request a whole object, and yield its bytes from ``start`` on in chunks."""
        import obstore

        try:
            with convert_panics():
                for chunk in obstore.get(self._library, name).stream(min_chunk_size=limits.REPOSITORY_PIECE_BYTES):
                    if start < len(chunk):
                        yield bytes(chunk)[start:]
                    start = max(start - len(chunk), 0)
        except FileNotFoundError:
            raise ObjectMissing(name) from None
        except Exception as error:
            raise self._repository_error(error) from None

    def names(self, folder: str) -> Iterator[StoredObject]:
        """Yield the name, size and modification time of every object below a folder, recursively."""
        has_begun = False
        try:
            with convert_panics():
                for page in self._library.list(folder):
                    has_begun = True
                    for found in page:
                        yield StoredObject(found["path"], found["size"], found["last_modified"].timestamp())
        except FileNotFoundError:
            if has_begun:  # Otherwise it is how some servers report an empty bucket.
                raise StoreUnavailable(f"[{self._name}] the listing of {folder} broke off") from None
        except Exception as error:
            raise self._repository_error(error) from None

    def delete(self, names: Sequence[str]) -> None:
        """Delete the objects, ignoring missing ones."""
        import obstore

        if self._single_deletes is not None and self._lacks_bulk_deletes:
            self._delete_each(self._single_deletes, names)
            return
        try:
            with convert_panics():
                obstore.delete(self._library, list(names))
        except FileNotFoundError:
            if self._single_deletes is not None or len(names) > 1:
                self._delete_each(self._single_deletes or self._library, names)
        except Exception as error:
            if self._single_deletes is None or _status_of(error) not in _UNKNOWN_REQUEST_STATUSES:
                raise self._repository_error(error) from None
            self._delete_each(self._single_deletes, names)
            self._lacks_bulk_deletes = True

    def _delete_each(self, library: Library, names: Sequence[str]) -> None:
        import obstore

        for name in names:
            try:
                with convert_panics():
                    obstore.delete(library, [name])
            except FileNotFoundError:
                continue
            except Exception as error:
                raise self._repository_error(error) from None

    def _repository_error(self, error: Exception) -> RepositoryFailed:
        """Convert a library error to RepositoryFailed or StoreUnavailable, masking the repository's secrets."""
        text = self._proxy_failure() or describe_library_error(error)
        for secret in self._secrets:
            for written in {secret, secret.replace("\\n", "\n"), quote(secret, safe=""), quote(secret)}:
                text = text.replace(written, MASKED)
        kind = StoreUnavailable if _is_temporary(error) and not self._is_denied() else RepositoryFailed
        return kind(f"[{self._name}] {text[: limits.REPOSITORY_ERROR_CHARACTERS]}")


def _status_of(error: Exception) -> int | None:
    """Return the HTTP status with which the server refused a request, or None if it failed in another way."""
    found = _STATUS.search(str(error))
    return None if found is None else int(found[1])


def _is_temporary(error: Exception) -> bool:
    """Return True if a request that failed with this error of the library may succeed later without a change."""
    text = str(error)
    if _TEMPORARY_CODES.search(text):
        return True
    if (status := _status_of(error)) is not None:
        return status in _TEMPORARY_STATUSES
    return _BROKEN_REPLY.search(text) is not None and "InvalidCertificate" not in text


def _create_store(repository: Repository, proxy_url: str, *, has_bulk_deletes: bool = True) -> Library:
    """Create the obstore store for a repository, with all requests going through the proxy."""
    hide_cloud_variables()
    settings = repository.settings
    prefix = str(settings.get("base_path") or "").strip("/") or None
    retries = int(settings.get("max_retries") or limits.REPOSITORY_RETRIES)
    options: dict[str, Any] = {
        "client_options": _client_options(repository, proxy_url),
        "retry_config": {
            "max_retries": retries,
            "retry_timeout": timedelta(seconds=limits.REPOSITORY_RETRY_S),
            "backoff": {"max_backoff": timedelta(seconds=limits.REPOSITORY_PAUSE_S)},
        },
    }
    match repository.type:
        case "s3":
            return _create_s3_store(repository, prefix, options, has_bulk_deletes=has_bulk_deletes)
        case "azure":
            return _create_azure_store(repository, prefix, options)
        case "gcs":
            return _create_gcs_store(repository, prefix, options)
        case _:
            from obstore.store import HTTPStore

            assert repository.type == "url", repository.type
            return HTTPStore.from_url(str(settings["url"]), **options)


def _client_options(repository: Repository, proxy_url: str) -> dict[str, Any]:
    """Return obstore's HTTP client options for the repository: timeouts, proxy and whether HTTP is allowed."""
    settings = repository.settings
    timeout_ms = settings.get("timeout") or settings.get("read_timeout")
    connect_ms = settings.get("connect_timeout")
    address = str(settings.get("endpoint") or settings.get("url") or "")
    options: dict[str, Any] = {
        "timeout": timedelta(seconds=float(timeout_ms) / 1000 if timeout_ms else limits.REPOSITORY_REQUEST_S),
        "connect_timeout": timedelta(seconds=float(connect_ms) / 1000 if connect_ms else limits.REPOSITORY_CONNECT_S),
        "allow_http": settings.get("protocol") == "http" or address.startswith("http://"),
        "proxy_url": proxy_url,
    }
    return options


def _create_s3_store(
    repository: Repository, prefix: str | None, options: dict[str, Any], *, has_bulk_deletes: bool
) -> Library:
    from obstore.store import S3Store

    settings = repository.settings
    config: dict[str, Any] = {
        "access_key_id": settings["access_key"],
        "secret_access_key": settings["secret_key"],
        "region": settings.get("region") or "us-east-1",
        "virtual_hosted_style_request": settings.get("use_path_style_access") is False,
    }
    if not has_bulk_deletes:
        config["disable_bulk_delete"] = True
    endpoint = settings.get("endpoint")
    if endpoint:
        has_scheme = "://" in str(endpoint)
        config["endpoint"] = str(endpoint) if has_scheme else f"{settings.get('protocol') or 'https'}://{endpoint}"
        if config["virtual_hosted_style_request"]:
            hosted = _put_bucket_in_host(config["endpoint"], str(settings["bucket"]))
            config |= {"endpoint": hosted} if hosted else {"virtual_hosted_style_request": False}
    if settings.get("server_side_encryption") is True:
        config["server_side_encryption"] = "AES256"
    return S3Store(str(settings["bucket"]), prefix=prefix, config=config, **options)  # type: ignore[arg-type]


def _put_bucket_in_host(endpoint: str, bucket: str) -> str | None:
    """Return the endpoint with the bucket at the start of its host name, where obstore expects to find it.

    Return None if the host is an IP address. As with Amazon's libraries, the bucket then has to go into the path.
    """
    parts = urllib.parse.urlsplit(endpoint)
    host = parts.hostname or ""
    if ":" in host or host.replace(".", "").isdigit():
        return None
    return endpoint if host.startswith(f"{bucket}.") else parts._replace(netloc=f"{bucket}.{parts.netloc}").geturl()


def _create_azure_store(repository: Repository, prefix: str | None, options: dict[str, Any]) -> Library:
    from obstore.store import AzureStore

    settings = repository.settings
    config: dict[str, Any] = {"account_name": settings["account"]}
    if settings.get("key"):
        config["account_key"] = settings["key"]
    else:
        config["sas_key"] = str(settings["sas_token"]).removeprefix("?")
    if settings.get("endpoint"):
        config["endpoint"] = settings["endpoint"]
    elif settings.get("endpoint_suffix"):
        config["endpoint"] = f"https://{settings['account']}.blob.{settings['endpoint_suffix']}"
    container = str(settings.get("container") or "crate-snapshots")
    return AzureStore(container, prefix=prefix, config=config, **options)  # type: ignore[arg-type]


def _create_gcs_store(repository: Repository, prefix: str | None, options: dict[str, Any]) -> Library:
    from obstore.store import GCSStore

    settings = repository.settings
    account = {
        "type": "service_account",
        **{name: settings[name] for name in ("private_key_id", "client_id", "client_email")},
        # Statements often contain the key as it appears in Google's JSON file, with \n for line breaks.
        "private_key": str(settings["private_key"]).replace("\\n", "\n"),
    }
    config: dict[str, Any] = {"service_account_key": json.dumps(account)}
    if settings.get("endpoint"):
        config["base_url"] = str(settings["endpoint"]).rstrip("/")
    return GCSStore(str(settings["bucket"]), prefix=prefix, config=config, **options)  # type: ignore[arg-type]
