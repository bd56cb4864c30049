"""Words the errors of obstore, the library for buckets and web servers."""

from __future__ import annotations

import re
from typing import Final

#: rustls names the fault of a certificate only in the part of a message that is meant for debugging.
_CERTIFICATE_FAULT: Final = re.compile(r"InvalidCertificate\(\s*(?:Other(?:Error)?\(\s*)*(\w+)")


def describe_library_error(error: Exception) -> str:
    """Return an error's message without its part for debugging, but with the reason for refusing a certificate."""
    text, _, details = str(error).partition("\n\nDebug source:")
    fault = _CERTIFICATE_FAULT.search(details)
    return text if fault is None else f"{text}: the server's certificate is not valid ({fault[1]})"
