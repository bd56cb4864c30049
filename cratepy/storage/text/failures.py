"""Defines the text index error, and converts tantivy's errors and panics to it."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from cratepy.errors import InternalError

_DISK_FULL: Final = ("No space left on device", "os error 28", "Disk quota exceeded")


class TextIndexFailed(InternalError):
    """An operation of the text index library failed. No rows are lost."""


def translate_error(what: str, error: BaseException) -> BaseException:
    """Convert an error from tantivy to TextIndexFailed, or to OSError if the disk is full. Return other errors
    unchanged.

    tantivy's panics are BaseExceptions that would end a thread, and their class cannot be imported.
    """
    made: Exception
    if isinstance(error, ValueError | TypeError | OverflowError | RuntimeError):
        if any(text in str(error) for text in _DISK_FULL):
            made = OSError(errno.ENOSPC, f"{what}: {error}")
        else:
            made = TextIndexFailed(f"{what}: {error}")
    elif type(error).__name__ == "PanicException":
        made = TextIndexFailed(f"{what}: the index library panicked: {error}")
    else:
        return error
    made.__cause__ = error
    return made


@contextmanager
def translating_errors(what: str) -> Iterator[None]:
    """Convert errors raised in the ``with`` block using :func:`translate_error`. ``what`` prefixes the message."""
    try:
        yield
    except BaseException as error:
        known = translate_error(what, error)
        if known is error:
            raise
        raise known  # noqa: B904 - it has its cause
