"""Lists PostgreSQL's functions for advisory locks."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple


class AdvisoryCall(NamedTuple):
    """What one of the functions does."""

    action: Literal["lock", "try", "unlock", "unlock_all"]
    is_shared: bool = False
    ends_with_transaction: bool = False

    @property
    def is_void(self) -> bool:
        """True if PostgreSQL's result is a ``void``, for which an empty text stands here. The others are booleans."""
        return self.action in ("lock", "unlock_all")


ADVISORY_CALLS: Final = {
    "pg_advisory_lock": AdvisoryCall("lock"),
    "pg_advisory_lock_shared": AdvisoryCall("lock", is_shared=True),
    "pg_advisory_xact_lock": AdvisoryCall("lock", ends_with_transaction=True),
    "pg_advisory_xact_lock_shared": AdvisoryCall("lock", is_shared=True, ends_with_transaction=True),
    "pg_try_advisory_lock": AdvisoryCall("try"),
    "pg_try_advisory_lock_shared": AdvisoryCall("try", is_shared=True),
    "pg_try_advisory_xact_lock": AdvisoryCall("try", ends_with_transaction=True),
    "pg_try_advisory_xact_lock_shared": AdvisoryCall("try", is_shared=True, ends_with_transaction=True),
    "pg_advisory_unlock": AdvisoryCall("unlock"),
    "pg_advisory_unlock_shared": AdvisoryCall("unlock", is_shared=True),
    "pg_advisory_unlock_all": AdvisoryCall("unlock_all"),
}
#: The compiler accepts these functions if transactions are on, or if its settings have this key. A session adds the key
#: once it has used an advisory lock, so that it can still unlock after RESET ALL has turned transactions off.
USES_ADVISORY_LOCKS: Final = "uses_advisory_locks"
