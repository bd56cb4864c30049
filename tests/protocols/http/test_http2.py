"""Tests the server's side of HTTP/2 against h2's client, against floods, and against damaged frames."""

import random
import struct

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from cratepy.protocols.http.http2 import (
    BodyEnded,
    BodyPiece,
    ConnectionEnded,
    Http2Server,
    StreamCancelled,
    StreamOpened,
)
from harness.grpc_client import encode_frame
from tests import effort
from tests.named_limits import limits

HEAD = [(":method", "POST"), (":scheme", "http"), (":path", "/a/b?c"), (":authority", "host")]
#: A head that uses only HPACK's static table: POST, http, / and an empty authority.
RAW_HEAD = b"\x83\x86\x84\x01\x01h"
DATA, HEADERS, PRIORITY, RESET, SETTINGS, PING, WINDOW_UPDATE, CONTINUATION = 0, 1, 2, 3, 4, 6, 8, 9
END_HEADERS = 4


def connect():
    client = H2Connection(H2Configuration(header_encoding="latin-1"))
    client.initiate_connection()
    return client, Http2Server()


def feed(server, data, now=0.0):
    return [event for batch in server.feed(data, now=now) for event in batch]


def split(chance, data):
    cuts = sorted(chance.randrange(len(data) + 1) for _ in range(chance.randrange(6)))
    return [data[start:end] for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True)]


@pytest.mark.parametrize("seed", effort.seeds(short=20, long=500))
def test_interleaved_requests_and_replies_arrive_whole_within_any_windows(seed):
    chance = random.Random(seed)
    client, server = connect()
    client.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: chance.choice([100, 5000, 65_535])})
    client.receive_data(server.take_output())
    bodies = {2 * n + 1: chance.randbytes(chance.choice([0, 1, 900, 70_000])) for n in range(chance.randint(1, 5))}
    for stream_id in bodies:
        client.send_headers(stream_id, HEAD)
    unsent, received, echoed, ended = dict(bodies), {}, dict.fromkeys(bodies, b""), set()
    for _ in range(2000):
        for stream_id, rest in list(unsent.items()):
            padding = chance.choice([None, 200])
            size = min(chance.randint(1, 16_000), client.local_flow_control_window(stream_id) - 201)
            if size > 0:
                client.send_data(stream_id, rest[:size], end_stream=size >= len(rest), pad_length=padding)
                unsent[stream_id] = rest[size:]
                if size >= len(rest):
                    del unsent[stream_id]
        for event in (event for piece in split(chance, client.data_to_send()) for event in feed(server, piece)):
            match event:
                case StreamOpened(stream_id, request):
                    assert (request.path, request.query, request.headers["host"]) == ("/a/b", "c", "host")
                    received[stream_id] = b""
                    server.allow(stream_id, len(bodies[stream_id]))
                case BodyPiece(stream_id, data):
                    received[stream_id] += data
                case BodyEnded(stream_id):
                    server.reply(stream_id, [(":status", "200")], received[stream_id][:20_000], [("end", "yes")])
        for event in client.receive_data(server.take_output()):
            if isinstance(event, events.DataReceived):
                echoed[event.stream_id] += event.data
                client.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            elif isinstance(event, events.TrailersReceived):
                ended.add(event.stream_id)
        if len(ended) == len(bodies):
            break
    assert (received, ended) == (bodies, set(bodies))
    assert echoed == {stream_id: body[:20_000] for stream_id, body in bodies.items()}


def test_a_stream_beyond_the_limit_is_refused_and_the_others_go_on():
    client, server = connect()
    for number in range(limits.HTTP2_STREAMS_MAX + 1):
        client.send_headers(2 * number + 1, HEAD)
    client.reset_stream(1)
    *opened, cancelled = feed(server, client.data_to_send())
    assert (len(opened), cancelled) == (limits.HTTP2_STREAMS_MAX, StreamCancelled(1))
    resets = [one for one in client.receive_data(server.take_output()) if isinstance(one, events.StreamReset)]
    assert [(one.stream_id, one.error_code) for one in resets] == [(2 * len(opened) + 1, ErrorCodes.REFUSED_STREAM)]


def _open(stream_id):
    return encode_frame(HEADERS, stream_id, RAW_HEAD, flags=END_HEADERS)


FLOODS = {
    "resets": lambda n: _open(2 * n + 3) + encode_frame(RESET, 2 * n + 3, bytes(4)),
    "streams": lambda n: _open(2 * n + 3),
    "pings": lambda _: encode_frame(PING, 0, bytes(8)),
    "settings": lambda _: encode_frame(SETTINGS, 0),
    "priorities": lambda _: encode_frame(PRIORITY, 1, bytes(5)),
    "empty data": lambda _: encode_frame(DATA, 1),
    "single bytes": lambda _: encode_frame(DATA, 1, b"x"),
    "windows": lambda _: encode_frame(WINDOW_UPDATE, 0, (1).to_bytes(4)),
    "unknown frames": lambda _: encode_frame(0x55, 0, bytes(1000)),
}


def read_goaway(server):
    """Return the error code of the last frame, which must be GOAWAY."""
    output = server.take_output()
    while len(output) > (size := 9 + int.from_bytes(output[:3])):
        output = output[size:]
    assert output[3] == 7
    return int.from_bytes(output[13:17])


@pytest.mark.parametrize("flood", FLOODS)
def test_a_flood_ends_the_connection(flood, monkeypatch):
    monkeypatch.setattr(limits, "HTTP2_CREDIT_MAX", effort.choose(short=200, long=limits.HTTP2_CREDIT_MAX))
    client, server = connect()
    feed(server, client.data_to_send() + _open(1))
    with pytest.raises(ConnectionEnded):
        feed(server, b"".join(map(FLOODS[flood], range(limits.HTTP2_CREDIT_MAX))))
    assert read_goaway(server) == ErrorCodes.ENHANCE_YOUR_CALM


def test_time_and_served_requests_earn_credit(monkeypatch):
    monkeypatch.setattr(limits, "HTTP2_CREDIT_MAX", 100)
    client, server = connect()
    feed(server, client.data_to_send())
    for second in range(5):
        feed(server, FLOODS["pings"](0) * 90, now=second)
    for _ in range(5):
        server.reward()
        feed(server, FLOODS["pings"](0) * 70, now=4)


@pytest.mark.parametrize(
    "frames",
    [
        (2**24 - 1).to_bytes(3) + bytes(6),
        encode_frame(HEADERS, 3, RAW_HEAD) + encode_frame(CONTINUATION, 3, bytes(9000)) * 2,
        encode_frame(HEADERS, 3, RAW_HEAD) + encode_frame(CONTINUATION, 3) * 100,
        encode_frame(HEADERS, 3, RAW_HEAD + b"\x40\x01a\x7e" + b"x" * 126 + b"\xbe" * 200, flags=END_HEADERS),
        encode_frame(HEADERS, 3, RAW_HEAD + b"\x0f\x08\x01a" * 2, flags=END_HEADERS),
        encode_frame(DATA, 1, bytes(16_384)) * 4,
        encode_frame(SETTINGS, 0, b"".join(struct.pack(">HI", 100 + n, 1) for n in range(100))) * 2,
    ],
    ids=["frame", "head", "continuations", "compressed head", "two logins", "beyond the window", "settings"],
)
def test_what_is_too_large_ends_the_connection_without_being_buffered(frames):
    client, server = connect()
    feed(server, client.data_to_send() + _open(1))
    with pytest.raises(ConnectionEnded):
        feed(server, frames)
    assert read_goaway(server) != ErrorCodes.NO_ERROR


@pytest.mark.parametrize("stream_id", [0, 1])
@pytest.mark.parametrize("payload", [b"", b"\0\0\0\1u=1"])
def test_the_frames_of_extensions_are_ignored_except_inside_a_head(stream_id, payload):
    for kind in range(CONTINUATION + 1, 256):
        client, server = connect()
        frame = encode_frame(kind, stream_id, payload)
        assert [event.stream_id for event in feed(server, client.data_to_send() + frame + _open(1) + frame)] == [1]
        with pytest.raises(ConnectionEnded, match="header block"):
            feed(server, encode_frame(HEADERS, 3, RAW_HEAD) + frame)


def _draw_frame(chance):
    """Return a frame that is plausible for its type, on one of a few streams."""
    number = chance.choice([0, 1, 5, 16_384, 2**31 - 1]).to_bytes(4)
    header = chance.choice([b"", b"\x0f\x0d\x011", b"\x0f\x0d\x01x", b"\x00\x01a\x01\xff", b"\x88", b"\x20"])
    kind, payload = chance.choice(
        [
            *[(HEADERS, RAW_HEAD)] * 3,
            *[(DATA, bytes(chance.randrange(20)))] * 3,
            (HEADERS, RAW_HEAD + header),
            (HEADERS, header),
            (RESET, number),
            (WINDOW_UPDATE, number),
            (SETTINGS, chance.randint(1, 9).to_bytes(2) + number),
            (chance.randrange(20), chance.randbytes(chance.choice([0, 4, 5, 8, 12]))),
        ]
    )
    flags = chance.choice([END_HEADERS] * 6 + [END_HEADERS | 1] * 3 + [chance.randrange(64)])
    stream_id = 0 if kind == SETTINGS else chance.choice([1, 1, 3, 3, 5, 7, 0, 2][: chance.choice([6, 6, 8])])
    frame = bytearray(encode_frame(kind, stream_id, payload, flags=flags))
    if chance.random() < 0.05:
        frame[chance.randrange(len(frame))] = chance.randrange(256)
    return bytes(frame)


def test_random_frames_and_replies_at_most_end_the_connection():
    for seed in effort.seeds(short=400, long=100_000):
        chance = random.Random(seed)
        client, server = connect()
        feed(server, client.data_to_send() + _open(1) + _open(3))
        opened = {1, 3}
        try:
            for _ in range(30):
                for event in feed(server, _draw_frame(chance)):
                    assert isinstance(event, StreamOpened) != (event.stream_id in opened), seed
                    opened.add(event.stream_id)
                stream_id, action = chance.choice([1, 3, 5]), chance.randrange(12)
                if action == 0:
                    server.reply(stream_id, [(":status", "200")], chance.choice([b"", b"abc"]), [("a", "b")])
                elif action == 1:
                    server.reply(stream_id, [(":status", "200")])
                elif action == 2:
                    server.refuse(stream_id)
                elif action == 3:
                    server.allow(stream_id, 1000)
        except ConnectionEnded:
            server.reply(1, [(":status", "200")], b"late")
            server.allow(3, 1)
            server.refuse(5)
        server.close()
