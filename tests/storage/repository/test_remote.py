"""Tests repositories on an S3-compatible server: paged listings, multipart uploads, failures and masked secrets."""

from __future__ import annotations

from collections.abc import Iterator

import google_crc32c
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from cratepy.errors import RepositoryFailed, StoreUnavailable
from cratepy.model.cluster.repositories import Repository
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectMissing
from cratepy.storage.repository.remote import RemoteStore, _put_bucket_in_host
from cratepy.storage.repository.transfer import FileReader
from tests.named_limits import limits
from tests.outbound.stores import open_store
from tests.storage.repository.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server


def _repository(server: S3Server, **settings: str | int) -> Repository:
    given = {
        "bucket": BUCKET,
        "access_key": ACCESS_KEY,
        "secret_key": SECRET_KEY,
        "endpoint": server.endpoint,
        "base_path": "some/where",
        **settings,
    }
    return Repository(name="r", type="s3", settings=given)


def _pieces(count: int) -> Iterator[bytes]:
    for number in range(count):
        yield bytes([number]) * limits.MIB


def test_objects_are_written_read_listed_and_deleted() -> None:
    with S3Server() as server:
        store = open_store(_repository(server))
        for number in range(8):
            store.put(f"data/{number}", [b"a", b"b" * number], 1 + number)
        assert "some/where/data/7" in server.objects
        assert {found.name: found.size for found in store.names("data")} == {f"data/{n}": n + 1 for n in range(8)}
        assert sum("list-type=2" in request for request in server.requests) == 3
        assert store.get("data/2", bytes_max=3) == b"abb"
        with pytest.raises(RepositoryFailed, match="longer"):
            store.get("data/3", bytes_max=3)
        for read in (lambda: store.get("data/x", bytes_max=3), lambda: list(store.pieces("data/x", 3))):
            with pytest.raises(ObjectMissing):
                read()
        store.delete([f"data/{n}" for n in range(7)] + ["data/x"])
        assert [found.name for found in store.names("data")] == ["data/7"]
        assert list(store.names("nothing")) == []


def test_a_large_object_is_uploaded_in_parts_and_downloaded_in_chunks() -> None:
    with S3Server() as server:
        store = open_store(_repository(server))
        store.put("data/big", _pieces(12), 12 * limits.MIB)
        assert sum("partNumber" in request for request in server.requests) == 3
        assert b"".join(store.pieces("data/big", 12 * limits.MIB)) == b"".join(_pieces(12))


def test_an_error_while_reading_the_source_aborts_the_upload_and_leaves_nothing() -> None:
    def broken() -> Iterator[bytes]:
        yield from _pieces(11)
        raise OSError("the disk is gone")

    with S3Server() as server:
        with pytest.raises(OSError, match="the disk is gone"):
            open_store(_repository(server)).put("data/big", broken(), 12 * limits.MIB)
        assert server.objects == {}


def test_requests_that_fail_temporarily_are_retried() -> None:
    with S3Server() as server:
        store = open_store(_repository(server))
        server.troubles.extend(["error", "slow down"])
        store.put("data/a", [b"abc"], 3)
        server.troubles.extend(["cut", "late", "error"])
        assert store.get("data/a", bytes_max=3) == b"abc"
        server.troubles.extend(["slow down", "error"])
        assert [found.name for found in store.names("data")] == ["data/a"]


def test_errors_name_the_cause_and_contain_no_secrets() -> None:
    with S3Server() as server:
        server.troubles.extend(["error"] * 2)
        for settings, reason in (
            ({"max_retries": 1}, "500"),
            ({"bucket": "nothing"}, "NoSuchBucket"),
            ({"access_key": "WRONG+KEY/1"}, "InvalidAccessKeyId"),
            ({"endpoint": f"{server.endpoint}/{SECRET_KEY}"}, "NoSuchBucket"),
        ):
            with pytest.raises(RepositoryFailed, match=reason) as failed:
                open_store(_repository(server, **settings)).put("data/a", [b"abc"], 3)
            told = f"{failed.value.message} {failed.value!r} {failed.value.__cause__!r}"
            assert all(secret not in told for secret in (ACCESS_KEY, SECRET_KEY, "WRONG+KEY/1"))
        assert all(secret not in repr(_repository(server)) for secret in (ACCESS_KEY, SECRET_KEY))


@pytest.mark.parametrize(
    ("trouble", "is_temporary"),
    [
        ("slow down", True),
        ("error", True),
        ("cut", True),
        ("429", True),
        ("403", False),
        ("400", False),
        ("501", False),
    ],
)
def test_only_failures_that_may_pass_count_as_an_outage(trouble: str, is_temporary: bool) -> None:
    with S3Server() as server:
        store = open_store(_repository(server, max_retries=1))
        server.troubles.extend([trouble] * 20)
        for request in (
            lambda: store.put("data/a", [b"abc"], 3),
            lambda: list(store.pieces("data/a", 3)),
            lambda: list(store.names("data")),
        ):
            with pytest.raises(RepositoryFailed) as failed:
                request()
            assert isinstance(failed.value, StoreUnavailable) == is_temporary


def test_a_download_continues_at_its_offset_and_a_short_object_is_damaged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REPOSITORY_PIECE_BYTES", 4)
    with S3Server() as server:
        store = open_store(_repository(server, max_retries=1))
        store.put("data/a", [b"abcdefghij"], 10)
        reader = FileReader(store, "data/a", size=10, checksum=google_crc32c.value(b"abcdefghij"))
        assert reader.read() == b"abcd"
        server.troubles.extend(["slow down"] * 2)
        with pytest.raises(StoreUnavailable):
            reader.read()
        assert (reader.read(), reader.read(), reader.is_done) == (b"efgh", b"ij", True)
        reader = FileReader(store, "data/a", size=20, checksum=0)
        assert b"".join(reader.read() for _ in range(3)) == b"abcdefghij"
        with pytest.raises(ObjectDamaged, match="should have 20 bytes, but has 10"):
            reader.read()


def test_a_server_without_range_requests_is_read_from_any_offset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "REPOSITORY_PIECE_BYTES", 1000)
    data = bytes(range(251)) * 8000
    with S3Server(has_ranges=False) as server:
        store = open_store(_repository(server, max_retries=1))
        store.put("data/a", [data], len(data))
        for start in (0, 1, 1_500_000, len(data) - 1):
            assert b"".join(store.pieces("data/a", len(data), start=start)) == data[start:]


def _google_key() -> str:
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
    encoding, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return key.private_bytes(encoding, form, serialization.NoEncryption()).decode()


def test_google_cloud_storage_requests_carry_a_token_signed_with_the_key() -> None:
    """Its protocol is S3's except for the signature. The key is given on one line, as in Google's JSON file."""
    with S3Server(credential="Bearer ey") as server:
        key = _google_key()
        settings = {
            "bucket": BUCKET,
            "private_key_id": "id-1",
            "private_key": key.replace("\n", "\\n"),
            "client_id": "5",
            "client_email": "a@b.example",
            "endpoint": server.endpoint,
            "base_path": "some/where",
        }
        store = open_store(Repository(name="r", type="gcs", settings=settings))
        store.put("data/a", [b"abc"], 3)
        assert list(server.objects) == ["some/where/data/a"]
        assert store.get("data/a", bytes_max=3) == b"abc"
        assert [found.name for found in store.names("data")] == ["data/a"]
        store.delete(["data/a", "data/b"])
        assert server.objects == {}


def test_azure_requests_are_signed_with_the_account_key() -> None:
    with S3Server(credential="SharedKey someone:") as server:
        settings = {
            "account": "someone",
            "key": "c2VjcmV0",
            "container": BUCKET,
            "endpoint": server.endpoint,
            "base_path": "some/where",
        }
        store = open_store(Repository(name="r", type="azure", settings=settings))
        store.put("data/a", [b"abc"], 3)
        assert list(server.objects) == ["some/where/data/a"]
        assert store.get("data/a", bytes_max=3) == b"abc"
        assert b"".join(store.pieces("data/a", 3)) == b"abc"


@pytest.mark.parametrize(
    ("endpoint", "expected"),
    [
        ("https://store.test:9000", "https://backups.store.test:9000"),
        ("https://backups.store.test", "https://backups.store.test"),
        ("http://127.0.0.1:9000", None),
    ],
)
def test_virtual_hosted_endpoint_names_the_bucket_once(endpoint: str, expected: str | None) -> None:
    assert _put_bucket_in_host(endpoint, "backups") == expected


def test_a_setting_at_which_the_library_panics_is_an_error_of_the_repository() -> None:
    with S3Server() as server:
        settings = {"endpoint": f"{server.endpoint}/a b", "bucket": "b", "access_key": "key", "secret_key": "secret"}
        store = RemoteStore(Repository(name="odd", type="s3", settings=settings), proxy_url=server.endpoint)
        with pytest.raises(RepositoryFailed, match="no request can be made with these settings"):
            store.get("name", bytes_max=1)
