"""Tests foreign tables against a mock that is as strict as CrateDB 6.4 is known to be. No real CrateDB runs here.

The mock accepts only the expected statements, so no type lookups, and no row limit in Execute. Its text format is
unusable, because CrateDB does not escape quotes in arrays.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import re
import socketserver
import ssl
import struct
import threading

import asyncpg
import pytest

from cratepy.outbound.database_client import DatabaseAddress, connect
from harness.processes import SqlError

pytestmark = pytest.mark.one_node


def _sized(data):
    return struct.pack(">i", len(data)) + data


def _message(kind, payload=b""):
    return kind + struct.pack(">i", len(payload) + 4) + payload


def _array(oid, *items):
    return struct.pack(">5i", 1, 0, oid, len(items), 1) + b"".join(map(_sized, items))


#: Name, declared type, oid, whether it is readable in binary only, the bytes that are sent, and our value.
COLUMNS = [
    ("id", "int", 23, True, struct.pack(">i", 7), 7),
    ("tags", "text[]", 1015, True, _array(1043, b'"q"', b"b c"), ['"q"', "b c"]),
    ("sizes", "real[]", 1021, True, _array(700, struct.pack(">f", 1.5)), [1.5]),
    ("parts", "array(object)", 199, True, _array(114, b'{"a":1}'), [{"a": 1}]),
    ("grid", "array(array(int))", 114, False, b"[[1],[2,3]]", [[1], [2, 3]]),
    ("doc", "object", 114, False, b'{"a":1}', {"a": 1}),
    ("tiny", "byte", 18, False, b"-1", -1),
    ("address", "ip", 1043, True, b"10.0.0.1", "10.0.0.1"),
    ("at", "timestamptz", 1184, True, struct.pack(">q", 1_000_000), 946_684_801_000),
]
_STATEMENTS = re.compile(
    r'(DECLARE \w+ NO SCROLL CURSOR FOR )?SELECT .* FROM "doc"\."things"|FETCH FORWARD \d+ FROM \w+'
)


class _Handler(socketserver.BaseRequestHandler):
    def handle(self):
        with contextlib.suppress(OSError, struct.error):
            self.connection = self.request
            if self._payload() != struct.pack(">i", 80877103):
                return  # A cancel request.
            self.connection.sendall(b"S")
            with self.server.tls.wrap_socket(self.request, server_side=True) as self.connection:
                self._log_in()
                self._answer()

    def _take(self, size):
        data = b""
        while len(data) < size and (more := self.connection.recv(size - len(data))):
            data += more
        return data

    def _payload(self):
        return self._take(struct.unpack(">i", self._take(4))[0] - 4)

    def _require(self, is_right, reason):
        if not is_right:
            self.connection.sendall(_message(b"E", b"SERROR\0CXX000\0M" + reason.encode() + b"\0\0"))
            raise ConnectionError(reason)

    def _log_in(self):
        self._payload()
        stored = hashlib.md5(b"hushreader").hexdigest().encode()
        request, expected = {
            "clear": (struct.pack(">i", 3), b"hush"),
            "md5": (struct.pack(">i", 5) + b"salt", b"md5" + hashlib.md5(stored + b"salt").hexdigest().encode()),
        }[self.server.method]
        self.connection.sendall(_message(b"R", request))
        self._require((self._take(1), self._payload()) == (b"p", expected + b"\0"), "password authentication failed")
        ready = (
            _message(b"R", bytes(4))
            + _message(b"S", b"crate_version\x006.4.3\0")
            + _message(b"S", b"server_version\x0014.0\0")
            + _message(b"Z", b"I")
        )
        self.connection.sendall(ready)

    def _answer(self):
        send, columns, sql, fetched = self.connection.sendall, [], "", 0
        while (kind := self._take(1)) not in (b"", b"X"):
            payload = self._payload()
            if kind == b"Q":
                self._require(payload == b"BEGIN\0", f"unexpected statement {payload}")
                send(_message(b"C", payload) + _message(b"Z", b"T"))
            elif kind == b"P":
                sql = payload.split(b"\0")[1].decode()
                self._require(_STATEMENTS.fullmatch(sql), f"unexpected statement {sql}")
                names = re.findall(r'"(\w+)"(?:,| AS| FROM)', sql)
                columns = [next(column for column in COLUMNS if column[0] == name) for name in names] or columns
                send(_message(b"1"))
            elif kind == b"D":
                fields = (b"x\0" + struct.pack(">IhIhih", 0, 0, column[2], -1, -1, 0) for column in columns)
                described = _message(b"T", struct.pack(">h", len(columns)) + b"".join(fields))
                send(_message(b"t", bytes(2)) + (_message(b"n") if sql.startswith("DECLARE") else described))
            elif kind == b"B":
                formats = b"".join(struct.pack(">h", column[3]) for column in columns)
                self._require(sql.startswith("DECLARE") or payload.endswith(formats), "other formats")
                send(_message(b"2"))
            elif kind == b"E":
                self._require(payload.endswith(bytes(4)), "a suspended portal does not survive Sync")
                if sql.startswith("FETCH"):
                    row = struct.pack(">h", len(columns)) + b"".join(_sized(column[4]) for column in columns)
                    send(_message(b"D", row) * (int(sql.split()[2]) if self.server.is_endless else fetched == 0))
                    fetched += 1
                send(_message(b"C", sql.split()[0].encode() + b" 0\0"))
            elif kind == b"C":
                send(_message(b"3"))
            elif kind == b"S":
                send(_message(b"Z", b"T"))
            else:
                self._require(kind == b"H", f"unexpected message {kind}")


@pytest.fixture
def cratedb(cluster, pki):
    node = cluster.nodes[0]
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), _Handler) as server:
        server.method, server.is_endless, server.tls = "clear", False, ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.tls.load_cert_chain(pki / "server.pem", pki / "server.key")
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            address = f"host '127.0.0.1', port '{server.server_address[1]}', sslmode 'require'"
            node.sql(f"CREATE SERVER strict FOREIGN DATA WRAPPER postgres_fdw OPTIONS ({address})")
            node.sql("""CREATE USER MAPPING FOR crate SERVER strict OPTIONS ("user" 'reader', password 'hush')""")
            node.sql(f"CREATE FOREIGN TABLE things ({', '.join(f'{c[0]} {c[1]}' for c in COLUMNS)}) SERVER strict")
            yield server
        finally:
            server.shutdown()
            thread.join()
            node.sql("DROP SERVER IF EXISTS strict CASCADE")


@pytest.mark.parametrize("method", ["clear", "md5"])
def test_cratedb_types_are_read_without_a_transaction_or_a_type_lookup(cluster, cratedb, method):
    cratedb.method = method
    assert cluster.nodes[0].sql("SELECT * FROM things")["rows"] == [[column[5] for column in COLUMNS]]


def test_rows_are_streamed(cluster, cratedb):
    cratedb.is_endless = True
    assert cluster.nodes[0].sql("SELECT id FROM things WHERE abs(id) = 7 LIMIT 2")["rows"] == [[7], [7]]


def test_an_untrusted_certificate_is_refused(cluster, cratedb):
    cluster.nodes[0].sql("ALTER SERVER strict OPTIONS (SET sslmode 'verify-full')")
    with pytest.raises(SqlError, match="CERTIFICATE_VERIFY_FAILED"):
        cluster.nodes[0].sql("SELECT id FROM things")


def test_the_host_name_is_verified_and_no_client_certificate_is_sent(cratedb, pki, monkeypatch):
    async def log_in(host):
        port = cratedb.server_address[1]
        address = DatabaseAddress(
            host=host, port=port, database="doc", user="reader", password="hush", sslmode="verify-full"
        )
        (await connect(address, lambda _: ["127.0.0.1"], timeout_s=30)).terminate()

    for name, file in {"PGSSLROOTCERT": "ca.pem", "PGSSLCERT": "ann.pem", "PGSSLKEY": "ann.key"}.items():
        monkeypatch.setenv(name, str(pki / file))
    asyncio.run(log_in("127.0.0.1"))
    with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
        asyncio.run(log_in("other.invalid"))
    cratedb.tls.load_verify_locations(pki / "ca.pem")
    cratedb.tls.verify_mode = ssl.CERT_REQUIRED
    with pytest.raises((OSError, asyncpg.ConnectionDoesNotExistError)):
        asyncio.run(log_in("127.0.0.1"))
