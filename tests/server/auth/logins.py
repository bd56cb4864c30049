"""Users, TLS settings and a token issuer for the tests of logins."""

from __future__ import annotations

import json
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa

from cratepy.model.catalog.passwords import make_verifier
from cratepy.model.catalog.roles import Role
from cratepy.model.settings.node_settings import NodeConfig, load_config

PASSWORD = "pä ss\u00a0wörd"
ROLES = {
    "ann": Role(name="ann", is_user=True, password=str(make_verifier(PASSWORD)), settings={"search_path": "hers"}),
    "bare": Role(name="bare", is_user=True),
    "readers": Role(name="readers", is_user=False),
}


def tls_config(pki: Path, **changed: Any) -> NodeConfig:
    given = {
        "ssl.psql.enabled": "true",
        "ssl.certificate_filepath": pki / "server.pem",
        "ssl.key_filepath": pki / "server.key",
        "ssl.authority_filepath": pki / "ca.pem",
    } | {name.replace("__", "."): value for name, value in changed.items()}
    return load_config([f"{name}={value}" for name, value in given.items() if value is not None])


KEYS = {name: rsa.generate_private_key(public_exponent=65537, key_size=2048) for name in ("a", "b")}


def sign_token(claims: dict[str, Any], key: Any, *, algorithm: str = "RS256", key_id: str = "a") -> str:
    """Return a token that is signed with a private key or a secret. PyJWT deprecates passing those directly."""
    as_jwk = jwt.PyJWK(jwt.get_algorithm_by_name(algorithm).to_jwk(key, as_dict=True), algorithm)
    return jwt.encode(claims, as_jwk, algorithm=algorithm, headers={"kid": key_id})


class Issuer:
    """A web server that publishes public keys."""

    def __init__(self) -> None:
        self.shown = ["a"]
        self.headers = {"Cache-Control": "max-age=60"}
        self.asked = 0
        self.added: list[Any] = []
        issuer = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                issuer.asked += 1
                algorithm = jwt.algorithms.RSAAlgorithm
                keys = [json.loads(algorithm.to_jwk(KEYS[n].public_key())) | {"kid": n} for n in issuer.shown]
                self.send_response(200)
                for name, value in issuer.headers.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(json.dumps({"keys": keys + issuer.added}).encode())

            def log_message(self, *_: Any) -> None:
                return

        self.server = HTTPServer(("127.0.0.1", 0), Handler)
        self.address = f"http://127.0.0.1:{self.server.server_port}/keys"
