"""Tests TLS from the cluster secret: weak secrets, and legacy nodes, which derive a different key."""

from __future__ import annotations

import ssl
from pathlib import Path

import pytest
import trio

from cratepy.cluster.service import ClusterService
from cratepy.cluster.transport import transport
from cratepy.cluster.transport.cluster_secret import LegacyNodeTracker, find_weakness, from_secret
from cratepy.cluster.transport.security import SecureChannel, SecurityError, TransportSecurity, tls_context
from tests.cluster.services import running_cluster
from tests.fake_clock import FakeClock
from tests.named_limits import limits

SECRET = "correct horse battery staple"
#: The certificate and key that an earlier version derived from SECRET.
EARLIER = Path(__file__).parent / "fixtures" / "earlier_secret.pem"


class _Silent(LegacyNodeTracker):
    """Behaves like a legacy node, which neither reports nor tracks other legacy nodes."""

    age_s = None  # type: ignore[assignment]
    are_expected = False

    def record_sighting(self, age_s: float | None) -> None:
        pass


def _earlier() -> TransportSecurity:
    server, client = (
        tls_context(side, certificate=EARLIER, key=EARLIER, trusted=EARLIER.read_text())
        for side in (ssl.PROTOCOL_TLS_SERVER, ssl.PROTOCOL_TLS_CLIENT)
    )
    return TransportSecurity(server, client, "TLS from the cluster secret")


def _shake_hands(client: ssl.SSLContext, server: ssl.SSLContext) -> bool:
    """Run a TLS handshake and return True if both sides trust each other."""
    ours, theirs = SecureChannel(client, is_server=False), SecureChannel(server, is_server=True)
    sent, is_done = b"", False
    try:
        while not is_done:
            sent, _ = ours.handshake(sent)
            sent, is_done = theirs.handshake(sent)
        ours.decrypt(sent)
    except ssl.SSLError:
        return False
    return True


def test_handshakes_succeed_only_between_compatible_keys_of_the_same_secret() -> None:
    new, earlier, other = from_secret(SECRET), _earlier(), from_secret(SECRET + "!")
    assert new.legacy_server is not None
    assert other.legacy_server is not None
    assert _shake_hands(new.client, new.server)
    assert _shake_hands(new.client, new.legacy_server)
    assert _shake_hands(new.client, earlier.server)
    assert _shake_hands(earlier.client, new.legacy_server)
    assert not _shake_hands(earlier.client, new.server), "without nodes of earlier versions nobody is shown their key"
    for server in (new.server, new.legacy_server, earlier.server):
        assert not _shake_hands(other.client, server)
    for client in (new.client, earlier.client):
        assert not _shake_hands(client, other.server)
        assert not _shake_hands(client, other.legacy_server)


def test_legacy_nodes_are_expected_for_a_limited_time() -> None:
    clock = FakeClock()
    nodes, others = LegacyNodeTracker(clock), LegacyNodeTracker(clock)
    assert not nodes.are_expected
    nodes.record_sighting(others.age_s)
    assert not nodes.are_expected
    nodes.record_sighting(None)
    assert nodes.are_expected
    clock.advance(limits.EARLIER_NODES_S - 1)
    others.record_sighting(nodes.age_s)
    nodes.record_sighting(float("inf"))
    assert nodes.are_expected
    assert others.are_expected
    clock.advance(1)
    others.record_sighting(nodes.age_s)
    nodes.record_sighting(others.age_s)
    assert not nodes.are_expected
    assert not others.are_expected, "nodes do not keep each other from forgetting"


def test_a_cluster_is_upgraded_node_by_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with running_cluster(tmp_path) as cluster:

            async def start_earlier(number: int) -> None:
                with monkeypatch.context() as patched:
                    patched.setattr(transport, "LegacyNodeTracker", _Silent)
                    await cluster.start(number, security=_earlier())

            for number in range(3):
                await start_earlier(number)
            await cluster.agree(3)
            for number in range(3):
                await cluster.stop(number)
                await cluster.agree(2)
                await cluster.start(number, security=from_secret(SECRET))
                await cluster.agree(3)
                if number == 1:  # the last legacy node may leave and come back
                    await cluster.stop(2)
                    await cluster.agree(2)
                    await start_earlier(2)
                    await cluster.agree(3)

    trio.run(main)


@pytest.mark.parametrize(
    ("secret", "why"),
    [
        ("abababababababababab", "different characters"),
        ("0123456789abcdef", "well-known words"),
        ("changeme-changeme-changeme", "well-known words"),
        ("MySecretPassword123!", "well-known words"),
        (SECRET, ""),
        ("8b6d799b30451f29", ""),
        ("x9" * 100_000 + "kYmSZTY59LiSqkyCoQrFILqjVtGRra/7", "well-known words"),
    ],
)
def test_weak_secrets_are_detected_with_the_reason(secret: str, why: str) -> None:
    found = find_weakness(secret)
    assert why in found
    assert bool(why) == bool(found)


def test_only_an_existing_cluster_may_use_a_weak_secret(tmp_path: Path) -> None:
    weak = from_secret("passwordpassword")

    async def main() -> None:
        async with running_cluster(tmp_path) as cluster:
            alone = {"seed_hosts": (), "initial_master_nodes": ()}
            service: ClusterService = await cluster.start(0, **alone)
            await service.wait_for(lambda state: state.version > 0, timeout_s=30)
            await cluster.stop(0)
            service = await cluster.start(0, security=weak, **alone)
            await service.wait_for(lambda state: state.master_id is not None, timeout_s=30)
            await cluster.start(1, security=weak, **alone)  # has never been in a cluster
            await trio.sleep_forever()

    with pytest.RaisesGroup(
        pytest.RaisesExc(SecurityError, match="can be guessed.*A new cluster needs a better one"),
        flatten_subgroups=True,
    ):
        trio.run(main)


def test_a_short_secret_is_refused() -> None:
    with pytest.raises(SecurityError, match=r"\[cluster\.secret\] must have at least 16"):
        from_secret("short")
