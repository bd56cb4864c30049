"""Tests searches for networks, for both spellings of a trace id, and for the attributes of a span's events."""

import json
import random
from ipaddress import IPv4Address, ip_network

from cratepy.model.catalog.sql_text import quote_literal
from cratepy.telemetry.decoders.otlp.tables import SPANS
from tests.search.test_dialects import ask, create_logs
from tests.simulation.nodes.scripts import run_local_script

SHORT_ID = "0f3c51d2e07ab648"


async def insert(node, columns, rows):
    """Insert rows whose first value is the letter by which ``ask`` names them."""
    values = ", ".join(f"({', '.join(map(quote_literal, row))})" for row in rows)
    await node.sql(f"INSERT INTO logs (span_id, {columns}) VALUES {values}")
    await node.sql("REFRESH TABLE logs")


def test_a_network_finds_its_addresses_in_texts(tmp_path):
    chance = random.Random(0)
    base = int(IPv4Address("10.129.2.3"))
    addresses = {f"{number:02} ": IPv4Address(base ^ chance.getrandbits(number % 33)) for number in range(99)}
    forms = ("{}", "{}:443", "::ffff:{}", "unknown, {}")
    clients = {name: chance.choice(forms).format(address) for name, address in addresses.items()}
    clients |= {"v": "2001:db8::1", "w": "2001:db9::1", "x": "1.10.129.2.3", "y": "172.16.0.0/30", "z": 5}

    async def script(node):
        await create_logs(node)
        rows = [(name, f"from {client}", json.dumps({"client": client})) for name, client in clients.items()]
        await insert(node, "body, attributes", rows)
        for bits in (0, 8, 9, 15, 22, 24, 29, 32):
            network = ip_network((base, bits), strict=False)
            wanted = "".join(name for name, address in addresses.items() if address in network)
            for text in (f"client:{network}", f"msg:{network}", f"client in ({network}, none)"):
                assert await ask(node, "search_record", text) == (wanted, ""), text
        assert await ask(node, "search_record", "-client:0.0.0.0/0") == ("abcvwxyz", "")
        assert (await ask(node, "search_record", "client:2001:db8::/32"))[0] == "v"
        assert await ask(node, "search_record", "client:172.16.0.0/30") == ("y", "")
        found, notice = await ask(node, "search_record", 'msg:"10.0.0.0/8"')
        assert (found, "quotes" in notice) == ("", True)
        found, notice = await ask(node, "search", "client:10.0.0.0/8")
        assert (found, "search_record" in notice) == ("", True)

    run_local_script(script, tmp_path)


def test_each_spelling_of_a_short_trace_id_finds_all(tmp_path):
    async def script(node):
        await create_logs(node)
        rows = [("p", SHORT_ID.zfill(32), "x"), ("s", SHORT_ID, "x"), ("t", "", SHORT_ID), ("u", SHORT_ID * 2, "x")]
        await insert(node, "trace_id, body", rows)
        for value in (SHORT_ID, SHORT_ID.upper(), SHORT_ID.zfill(32)):
            assert await ask(node, "search_record", value) == ("pst", "")
            for form in ("search", "search_record"):
                for text in (f"trace_id:{value}", f"traceId={value}", f"trace_id:{value[1:]}"):
                    assert (await ask(node, form, text))[0] == "ps", (form, text)
                assert await ask(node, form, f"-trace_id:{value}") == ("abctu", "")
                assert await ask(node, form, f"trace_id:0x{value}") == ("ps", "")
        assert await ask(node, "search", f"trace_id:{SHORT_ID[:8]}*") == ("psu", "")

    run_local_script(script, tmp_path)


def test_a_comma_between_the_words_of_a_message_makes_no_list(tmp_path):
    async def script(node):
        await create_logs(node)
        await insert(node, "body", [("d", "failed, retrying"), ("e", "retrying")])
        for form in ("search", "search_record"):
            for name in ("msg", "body"):
                assert (await ask(node, form, f"{name}:(failed, retrying)"))[0] == "d", (form, name)

    run_local_script(script, tmp_path)


def test_a_span_is_found_by_the_attributes_of_its_events(tmp_path):
    declined = "{attributes = {\"exception.type\" = 'shop.CardDeclined', attempt = 3}, name = 'exception'}"
    retry = "{attributes = {attempt = 1, peer = '10.1.2.3'}, name = 'retry'}"
    searches = {
        "a": (
            *("exception.type:CardDeclined", "exception.type:=shop.CardDeclined", "exception.type:*"),
            *("events.attempt:3", "event.attempt>2", "event.name:exception"),
            *("events.attributes.exception.type:shop.*", "events.exception.type:CardDeclined", "events.name:exception"),
            *("events['attributes']['exception.type']:CardDeclined", "exception.type in (shop.CardDeclined, x)"),
        ),
        "ab": ("peer:10.0.0.0/8", "events.attempt:1"),
        "c": ("attempt>2", "attempt:*"),
        "b": ("events.attempt:* -exception.type:CardDeclined",),
        "": ("exception.message:CardDeclined", "links.attempt:1"),
    }

    async def script(node):
        columns = SPANS.build_template().columns
        options = 'CLUSTERED INTO 1 SHARDS WITH ("mapping.keep_conflicts" = true)'
        await node.sql(f"CREATE TABLE logs (body TEXT, {columns}) {options}")
        await node.sql(f"INSERT INTO logs (span_id, events) VALUES ('a', [{retry}, {declined}]), ('b', [{retry}])")
        await insert(node, "attributes", [("c", '{"attempt": 9}')])
        for _ in ("few rows", "many rows"):
            for wanted, texts in searches.items():
                for text in texts:
                    assert (await ask(node, "search_record", text))[0] == wanted, text
            for form in ("search", "search_record"):
                assert await ask(node, form, "exception.type:shop.CardDeclined") == ("a", "")
            other = "CASE WHEN g % 2 = 0 THEN [{name = 'other', attributes = {n = g}}] END"
            await node.sql(f"INSERT INTO logs (span_id, events) SELECT 'z', {other} FROM generate_series(1, 3000) g")
            await node.sql("OPTIMIZE TABLE logs")
            await node.sql("REFRESH TABLE logs")

    run_local_script(script, tmp_path)
