"""Implements parse_uri and parse_url, which return the components of an address as an object.

A missing component is NULL, and an invalid address is an error. Sources: CrateDB's ParseURIFunction (java.net.URI) and
ParseURLFunction (java.net.URL, plus the query parameters); RFC 3986.
"""

from __future__ import annotations

import re
import urllib.parse
from collections.abc import Callable
from typing import Any, Final

from cratepy.errors import SQLParseError
from cratepy.functions.signatures import Declaration, signatures

#: RFC 3986, appendix B.
_ADDRESS: Final = re.compile(
    r"(?:([A-Za-z][A-Za-z0-9+.-]*):)?(?://([^/?#]*))?([^?#]*)(?:\?([^#]*))?(?:#(.*))?", re.DOTALL
)
_AUTHORITY: Final = re.compile(r"(?:([^@]*)@)?(\[[^\]]*\]|[^:]*)(?::(\d*))?")
_FORBIDDEN: Final = re.compile(r'[\s<>"{}|\\^`]')


def _split_uri(text: str, name: str) -> tuple[dict[str, Any], bool]:
    """Split a URI into its components, and return them with whether it is hierarchical.

    It is hierarchical if it has no scheme, has an authority, or its path starts with a slash.
    """
    match = _ADDRESS.fullmatch(text)
    if match is None or _FORBIDDEN.search(text):
        raise SQLParseError(f"unable to parse {name} {text}")
    scheme, authority, path, query, fragment = match.groups()
    found = _AUTHORITY.fullmatch(authority) if authority else None
    userinfo, host, port = found.groups() if found is not None else (None, None, None)
    parts = {
        "scheme": scheme,
        "userinfo": userinfo,
        "hostname": host or None,
        "port": int(port) if port else None,
        "path": path,
        "query": query,
        "fragment": fragment,
    }
    return parts, scheme is None or authority is not None or path.startswith("/")


def _parse_uri(text: str) -> dict[str, Any]:
    """Return the components of a URI by name. An opaque URI has no path or query."""
    parts, is_hierarchical = _split_uri(text, "uri")
    if not is_hierarchical:
        parts |= {"path": None, "query": None}
    if parts["hostname"] is not None and not parts["hostname"].isascii():
        parts["hostname"] = None
    return _decode_components(parts, urllib.parse.unquote)


def _decode_components(parts: dict[str, Any], decode: Callable[[str], str]) -> dict[str, Any]:
    """Return the components with the escapes such as ``%20`` decoded in those that may have them."""
    return parts | {name: decode(parts[name]) for name in ("userinfo", "path", "query", "fragment") if parts[name]}


def _parse_url(text: str) -> dict[str, Any]:
    """Return the components and query parameters of a URL. Raises SQLParseError if it has no scheme."""
    parts, _ = _split_uri(text, "url")
    if parts["scheme"] is None:
        raise SQLParseError("URI is not absolute")
    query = parts["query"]
    parameters = urllib.parse.parse_qs(query, keep_blank_values=True) if query else None
    parts = _decode_components(parts, urllib.parse.unquote_plus)
    return {**parts, "hostname": parts["hostname"] or "", "parameters": parameters}


def _parse_url_with_nulls(text: str) -> dict[str, Any]:
    """Parse a URL as CrateDB does, for which the parameter in ``?e=`` is NULL. Earlier definitions keep ``''``."""
    parts = _parse_url(text)
    for values in (parts["parameters"] or {}).values():
        values[:] = [value or None for value in values]
    return parts


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(name="parse_uri", signatures=signatures("text -> object"), row=_parse_uri),
    Declaration(name="parse_url", signatures=signatures("text -> object"), row=_parse_url),
    Declaration(
        name="_parse_url_with_nulls",
        signatures=signatures("text -> object", protocol_level=25),
        row=_parse_url_with_nulls,
    ),
)
