"""Tests the framing of gRPC's messages, its timeouts and its statuses."""

import base64
import random
from urllib.parse import unquote

import pytest

from cratepy.errors import BadRequest
from cratepy.protocols.http.requests import Request
from cratepy.telemetry.decoders.otlp.grpc import Code, MessageReader, encode_status_headers, read_timeout_s
from harness.grpc_client import frame_message
from harness.prometheus import encode_fields
from tests import effort
from tests.named_limits import limits


def head(**headers):
    named = {"content-type": "application/grpc"} | {name.replace("_", "-"): one for name, one in headers.items()}
    return Request(method="POST", path="/", query="", headers=named, body=b"", is_kept_alive=True, is_http_1_0=False)


def test_a_body_in_any_pieces_is_read_if_and_only_if_it_is_one_whole_message():
    for seed in effort.seeds(short=2000, long=100_000):
        chance = random.Random(seed)
        body = bytearray(frame_message(chance.randbytes(chance.randrange(12)), is_compressed=chance.random() < 0.5))
        match chance.randrange(5):
            case 0:
                body[chance.randrange(5)] = chance.randrange(256)
            case 1:
                del body[chance.randrange(len(body)) :]
            case 2:
                body += chance.randbytes(chance.randint(1, 9))
        reader, start = MessageReader(), 0
        while start < len(body):
            reader.feed(bytes(body[start : (start := start + chance.randrange(8))]))
        if len(body) >= 5 and body[0] <= 1 and int.from_bytes(body[1:5]) == len(body) - 5:
            request = reader.to_request(head(grpc_encoding="gzip"))
            assert (request.body, request.headers["content-encoding"]) == (body[5:], ["", "gzip"][body[0]])
        else:
            with pytest.raises(BadRequest):
                reader.to_request(head(grpc_encoding="gzip"))


def test_timeouts_have_units():
    texts = ["2H", "3M", "10S", "250m", "5000000u", "0n"]
    assert [read_timeout_s(head(grpc_timeout=text)) for text in texts] == pytest.approx([7200, 180, 10, 0.25, 5, 0])
    assert read_timeout_s(head()) == float("inf")
    for text in ("", "10", "S", "-1S", "1.5S", "1s", "²S", "9" * 5000 + "S"):
        with pytest.raises(BadRequest):
            read_timeout_s(head(grpc_timeout=text))


def test_a_status_is_escaped_and_bounded_and_may_ask_for_a_retry():
    message = "100% \r\nwrong: é"
    lines = encode_status_headers(Code.UNAVAILABLE, message, retry_after_s=1).splitlines()
    code, text, details = (line.partition(": ")[2] for line in lines)
    assert (code, unquote(text), text.isascii()) == ("14", message, True)
    retry = encode_fields((1, "type.googleapis.com/google.rpc.RetryInfo"), (2, b"\x0a\x02\x08\x01"))
    assert base64.b64decode(details + "==") == encode_fields((1, 14), (2, message), (3, retry))
    assert len(encode_status_headers(Code.UNAVAILABLE, "€" * 9999, retry_after_s=1)) < 5 * limits.GRPC_STATUS_BYTES_MAX
