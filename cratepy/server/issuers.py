"""Downloads the public keys of an issuer of tokens."""

import http.client
import re
import urllib.request
from typing import Any, Final

from cratepy import limits

_MAX_AGE: Final = re.compile(r"max-age=(\d{1,9})")


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """The administrator has named one address, and no other is asked."""

    def redirect_request(self, *_: Any, **__: Any) -> None:
        return None


def fetch_keys(issuer: str) -> tuple[bytes, float]:
    """The reply, and for how many seconds it may be kept. Blocks. Raises OSError, ValueError."""
    if not issuer.startswith(("https://", "http://")):
        raise ValueError(f"{issuer} is no address of a web server")
    try:
        with urllib.request.build_opener(_NoRedirects).open(issuer, timeout=limits.ISSUER_WAIT_S) as reply:
            body: bytes = reply.read(limits.ISSUER_BYTES_MAX + 1)
            found = _MAX_AGE.search(reply.headers.get("Cache-Control", ""))
    except http.client.HTTPException as error:
        raise ValueError(f"the reply is no HTTP: {error!r}") from error
    if len(body) > limits.ISSUER_BYTES_MAX:
        raise ValueError(f"the reply has more than {limits.ISSUER_BYTES_MAX} bytes")
    return body, float(found[1]) if found else limits.ISSUER_PAUSE_S
