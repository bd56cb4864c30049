"""Defines the record of dropped tokens and denials, which keeps a restore from letting anybody back in."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import replace

from cratepy.model.catalog.named_tokens import NamedToken
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Privilege

#: The dropped tokens that the cluster state lists. Beyond that, no older token is restored from another cluster.
DROPPED_TOKENS_KEPT: Final = 2_000
#: The denials on dropped relations that the cluster state keeps for a restore.
DROPPED_DENIALS_KEPT: Final = 2_000
#: The beginning of a digest is enough to recognize a token.
_DIGEST_CHARS: Final = 16


class DroppedToken(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The beginning of a dropped token's digest, and the time of its creation."""

    digest: str
    created_ms: int


class DroppedDenial(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A DENY that the named role had on a relation when that was dropped."""

    role: str
    privilege: Privilege

    @property
    def relation(self) -> RelationName:
        """The name of the dropped relation."""
        return RelationName(self.privilege.on.schema, self.privilege.on.relation)


class Revocations(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The most recently dropped tokens and denials, the newest last."""

    tokens: tuple[DroppedToken, ...] = ()
    #: The latest creation of a dropped token that ``tokens`` no longer has room for.
    forgotten_until_ms: int = -1
    denials: tuple[DroppedDenial, ...] = ()

    def add_tokens(self, dropped: Iterable[NamedToken]) -> Revocations:
        """Return the record with these tokens. Those that no longer fit move ``forgotten_until_ms`` instead."""
        tokens = (*self.tokens, *(DroppedToken(token.digest[:_DIGEST_CHARS], token.created_ms) for token in dropped))
        forgotten = (token.created_ms for token in tokens[:-DROPPED_TOKENS_KEPT])
        until_ms = max((self.forgotten_until_ms, *forgotten))
        return replace(self, tokens=tokens[-DROPPED_TOKENS_KEPT:], forgotten_until_ms=until_ms)

    def add_denials(self, dropped: Iterable[DroppedDenial]) -> Revocations:
        """Return the record with these denials, and without the oldest ones if they do not all fit."""
        denials = tuple(dict.fromkeys((*self.denials, *dropped)))
        return replace(self, denials=denials[-DROPPED_DENIALS_KEPT:])

    def exclude_dropped(self, tokens: Iterable[NamedToken]) -> list[NamedToken]:
        """Return those of the tokens that have certainly not been dropped."""
        dropped = {token.digest for token in self.tokens}
        young = (token for token in tokens if token.created_ms > self.forgotten_until_ms)
        return [token for token in young if token.digest[:_DIGEST_CHARS] not in dropped]
