"""Records which primary term produced each operation of a shard copy, to find the point where two copies diverge.

A primary numbers its operations consecutively, and a replica logs them in that order. Two copies therefore agree on all
operations up to the last one that has the same seq_no *and* the same primary term in both, and on none after it.
"""

from __future__ import annotations

from typing import Final

import msgspec

#: The (first seq_no, primary term) of each term, in ascending order.
Terms = tuple[tuple[int, int], ...]
#: The number of primary terms whose start is remembered. A copy that missed more needs file-based recovery.
TERMS_KEPT: Final = 64


def with_term(terms: Terms, first_seq_no: int, primary_term: int) -> Terms:
    """Return the history of primary terms extended by a term that starts at ``first_seq_no``.

    The history is unchanged if ``primary_term`` is already its last term. A preceding term without operations is
    dropped, and only the last ``TERMS_KEPT`` terms are kept.
    """
    if terms and terms[-1][1] == primary_term:
        return terms
    kept = terms[:-1] if terms and terms[-1][0] == first_seq_no else terms
    return (*kept, (first_seq_no, primary_term))[-TERMS_KEPT:]


def term_of(terms: Terms, seq_no: int) -> int | None:
    """Return the primary term of an operation, or None if it is older than the remembered terms."""
    for first_seq_no, primary_term in reversed(terms):
        if first_seq_no <= seq_no:
            return primary_term
    return None


class TermHistory(msgspec.Struct, frozen=True, array_like=True):
    """A primary's operation history: where each primary term starts, and the last seq_no."""

    terms: Terms
    last_seq_no: int

    def has(self, seq_no: int, primary_term: int | None) -> bool:
        """Return True if the primary has the operation with this seq_no and term. An unknown term counts as a match."""
        if seq_no > self.last_seq_no:
            return False
        known = term_of(self.terms, seq_no)
        return known is None or primary_term is None or known == primary_term

    def term_ends(self) -> frozenset[int]:
        """Return the last seq_no of each term. These are the only points where two copies can diverge."""
        return frozenset([self.last_seq_no, *(first_seq_no - 1 for first_seq_no, _ in self.terms)])
