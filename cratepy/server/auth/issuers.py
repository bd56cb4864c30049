"""Downloads the public keys of a JSON Web Token issuer."""

import http.client
import re
from typing import Final

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.outbound.http_client import send_get

#: The largest reply from a token issuer.
ISSUER_BYTES_MAX: Final = limits.MIB

_MAX_AGE: Final = re.compile(r"max-age=(\d{1,9})")


def fetch_keys(issuer: str, outside: ExternalAccessPolicy) -> tuple[bytes, float]:
    """Download the issuer's key set. Return the response body and the number of seconds for which it may be cached.

    Blocks, and raises OSError or ValueError. The issuer may be on the node's own network, since only an administrator
    can configure one. Redirects are not followed.
    """
    try:
        with send_get(issuer, {}, outside=outside, named_by="superuser", timeout_s=limits.ISSUER_WAIT_S) as reply:
            if reply.status != http.client.OK:
                raise ValueError(f"the server answers {reply.status} {reply.reason}")
            body: bytes = reply.read(ISSUER_BYTES_MAX + 1)
            found = _MAX_AGE.search(reply.headers.get("Cache-Control", ""))
    except CrateError as error:
        raise ValueError(error.message) from error
    except http.client.HTTPException as error:
        raise ValueError(f"the reply is not valid HTTP: {error!r}") from error
    if len(body) > ISSUER_BYTES_MAX:
        raise ValueError(f"the reply has more than {ISSUER_BYTES_MAX} bytes")
    return body, float(found[1]) if found else limits.ISSUER_PAUSE_S
