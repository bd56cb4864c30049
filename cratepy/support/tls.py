"""Builds the TLS context with which a node, a command or the Python interface connects to a server.

``ssl.create_default_context``, ``http.client`` and urllib3 all set ``VERIFY_X509_STRICT`` since Python 3.13. It refuses
certificates that lack extensions which RFC 5280 asks of issuers, such as an authority from a plain
``openssl req -x509``, although curl, libpq and Go accept them. Signatures, names, dates and the extensions that a
certificate does have are verified without that flag.
"""

from __future__ import annotations

import ssl


def create_client_context(*, trusts_system: bool = True, kind: type[ssl.SSLContext] = ssl.SSLContext) -> ssl.SSLContext:
    """Return a context that verifies the server's name and chain. The caller may add authorities to it.

    The system's authorities are those of ``SSL_CERT_FILE`` and ``SSL_CERT_DIR``, if these are set.
    """
    context = kind(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # An intermediate authority may be trusted without its root.
    if trusts_system:
        context.load_default_certs()
    return context
