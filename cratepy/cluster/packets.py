"""Defines how coordination messages travel between nodes: a published state goes as a diff, and compressed if large.

What the master sends goes to every node, so it must not grow with the number of nodes. A diff names all voters twice,
and a compressed one leaves them out if they have not changed.
"""

from __future__ import annotations

from typing import Final

import msgspec
import pyarrow as pa

from cratepy.cluster.coordination.messages import Message, Publish, Settled
from cratepy.cluster.state.diff import StateDiff
from cratepy.limits import KIB
from cratepy.model.cluster.state import ClusterState
from cratepy.support.decoders import make_msgpack_decoder

#: A published state or diff of at least this size is compressed.
PUBLICATION_COMPRESSED_BYTES_MIN: Final = 2 * KIB

replace = msgspec.structs.replace


class PublishDiff(msgspec.Struct, frozen=True, tag_field="$", tag="publish_diff"):
    """A :class:`Publish` sent as a diff, for a node that has the previous state."""

    diff: StateDiff


class CompressedPublish(msgspec.Struct, frozen=True, tag_field="$", tag="publish_compressed"):
    """A :class:`Publish` or :class:`PublishDiff` whose encoding of ``size`` bytes is compressed with Zstandard.

    With ``has_same_voters`` it is a diff with empty voting configurations. Both equal the accepted one of its base.
    """

    data: bytes
    size: int
    has_same_voters: bool = False


class FullStateRequest(msgspec.Struct, frozen=True, tag_field="$", tag="send_whole"):
    """A request for the full state, from a node that cannot apply the published diff."""

    term: int
    version: int


Packet = Message | PublishDiff | CompressedPublish | FullStateRequest | Settled

_CODEC: Final = pa.Codec("zstd", compression_level=1)
_decode: Final = make_msgpack_decoder(Publish | PublishDiff).decode


def compress_publication(packet: Publish | PublishDiff, base: ClusterState) -> Packet:
    """Return the packet compressed, or unchanged if it is small. ``base`` is the state that a diff applies to."""
    encoded = msgspec.msgpack.encode(packet)
    if len(encoded) < PUBLICATION_COMPRESSED_BYTES_MIN:
        return packet
    has_same_voters = False
    if isinstance(packet, PublishDiff):
        coordination = packet.diff.coordination
        if coordination.committed_config == coordination.accepted_config == base.coordination.accepted_config:
            encoded, has_same_voters = msgspec.msgpack.encode(_replace_voters(packet, ())), True
    return CompressedPublish(_CODEC.compress(encoded, asbytes=True), len(encoded), has_same_voters)


def decompress_publication(packet: CompressedPublish, base: ClusterState) -> Publish | PublishDiff:
    """Return the packet that was compressed. A diff has the right voters if it applies to ``base``."""
    plain: Publish | PublishDiff = _decode(_CODEC.decompress(packet.data, packet.size, asbytes=True))
    if packet.has_same_voters and isinstance(plain, PublishDiff):
        return _replace_voters(plain, base.coordination.accepted_config)
    return plain


def _replace_voters(packet: PublishDiff, voters: tuple[str, ...]) -> PublishDiff:
    coordination = replace(packet.diff.coordination, committed_config=voters, accepted_config=voters)
    return PublishDiff(replace(packet.diff, coordination=coordination))
