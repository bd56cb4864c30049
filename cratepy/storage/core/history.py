"""Tracks the sequence numbers and primary terms of the operations that a shard copy has applied."""

from __future__ import annotations

from cratepy.storage.term_history import TermHistory, Terms, term_of, with_term


class OperationHistory:
    """The last applied operation of one shard copy and its primary terms. Change it only under the write lock."""

    __slots__ = ("max_seq_no", "primary_term", "terms")

    def __init__(self, *, max_seq_no: int, primary_term: int, terms: Terms) -> None:
        self.max_seq_no = max_seq_no
        #: The highest primary term that this copy knows. On a replica it may have no operation yet.
        self.primary_term = primary_term
        self.terms = terms

    def begin_term(self, primary_term: int) -> None:
        """Adopt a primary term on a primary, so that the next operation is the first of that term."""
        self.primary_term = primary_term
        self.terms = with_term(self.terms, self.max_seq_no + 1, primary_term)

    def record_logged(self, first_seq_no: int, primary_term: int) -> None:
        """Record the primary term of operations that come from the translog or from the primary."""
        self.primary_term = max(self.primary_term, primary_term)
        self.terms = with_term(self.terms, first_seq_no, primary_term)

    def term_of(self, seq_no: int) -> int | None:
        """Return the primary term of an operation, or None if it is older than the remembered terms."""
        return term_of(self.terms, seq_no)

    def snapshot(self) -> TermHistory:
        """Return an immutable copy of the history, to compare with that of another shard copy."""
        return TermHistory(self.terms, self.max_seq_no)

    def is_prefix_of(self, other: TermHistory) -> bool:
        """Return True if the other history contains every operation that was applied here."""
        return other.has(self.max_seq_no, self.term_of(self.max_seq_no))
