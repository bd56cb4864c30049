"""Tests that nodes which share an import or an export give the results of one node, also if some of them fail."""

import dataclasses
import gzip
import json
import os
from collections import Counter
from contextlib import closing

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import trio
from msgspec.structs import replace

from cratepy.execution.external.files import copy_from, shared_chunks
from cratepy.execution.external.files.copy_from import CopyFromExecutor
from cratepy.execution.external.files.copy_to import CopyToExecutor
from cratepy.execution.external.files.formats.parsed_block import Chunk
from cratepy.execution.external.files.shared_import import SharedImport
from cratepy.execution.external.files.turns import Turns
from cratepy.execution.writes.block_writer import BlockWriter
from tests.named_limits import limits
from tests.simulation.nodes.protocol_clients import HttpClient, Refused
from tests.simulation.test_repeated_requests import run

_COUNT = 1200
_ROWS = [{"id": n, "v": "bad" if n % 97 == 0 else str(n), "t": f"ä\n{n},0,{'x' * 120}"} for n in range(_COUNT)]
_CSV = "id;v;t\r\n" + "".join('{id};{v};"{t}"\r\n'.format(**row) for row in _ROWS)
_KEYED = "(id int PRIMARY KEY, v int, t text)"
_DYNAMIC = "(id int) WITH (column_policy = 'dynamic')"


def _json(rows):
    return "".join(json.dumps(row) + "\n" for row in rows).encode()


def _parquet(rows):
    pq.write_table(pa.Table.from_pylist(rows), sink := pa.BufferOutputStream(), row_group_size=130)
    return bytes(sink.getvalue())


_REPEATED = _json({**row, "id": row["id"] % (_COUNT - 40)} for row in _ROWS)
_LATE = {600: {"late": "a"}, 800: {"n": 1.5}, 1100: {"late": 7}}
_LOG = "".join(f"2026-01-01 00:00:00 ERROR {n}\n\tat {'x' * 150}\n" for n in range(_COUNT)).encode()
#: The content of each file, its table and its options.
_FILES = {
    "quoted.csv": (_CSV.encode(), _KEYED, ", ignore_errors = true"),
    "titled.csv.gz": (gzip.compress(f"a title\r\n{_CSV}".encode("utf-16")), _KEYED, ", skip = 1"),
    "cut.csv.gz": (gzip.compress(_CSV.encode())[:-200], _KEYED, ""),
    "headless.csv": (_CSV.partition("\n")[2].encode(), _KEYED, ", header = false, delimiter = ';'"),
    "misquoted.csv": (_CSV.replace("\n1;1;", '\n1;"1"x";').replace("\n900;", '\n"900;').encode(), _KEYED, ""),
    "pretty.json": (json.dumps(_ROWS, indent=2).encode(), _KEYED, ""),
    "first_wins.json": (_REPEATED, _KEYED, ""),
    "last_wins.json": (_REPEATED, _KEYED, ", overwrite_duplicates = true"),
    "late.json": (_json({**row, "n": 1, **_LATE.get(row["id"], {})} for row in _ROWS), _DYNAMIC, ", filename = true"),
    "parted.json": (_json(_ROWS), "(id int, v int, t text, p AS id / 700) PARTITIONED BY (p)", ""),
    "typed.json": (
        _json({**row, "o": {"k": row["v"]}, "a": [[1], None], "g": [1, 2], "f": [1, 2], "n": 1.25} for row in _ROWS),
        "(id int, v text, t text, o object AS (k int), a array(array(int)), g geo_point, f float_vector(2), "
        "n numeric(9, 2), i ip DEFAULT '::1', p AS id / 700, PRIMARY KEY (id, v, p)) "
        "CLUSTERED BY (v) INTO 2 SHARDS PARTITIONED BY (p)",
        "",
    ),
    "rows.parquet": (_parquet(_ROWS), _KEYED, ", bulk_size = 70"),
    "keyless.parquet": (_parquet(_ROWS[::-1]), "(id int, v int, t text)", ", bulk_size = 70, ignore_errors = true"),
    "nested.parquet": (_parquet([{**row, "o": {"k": [row["id"]]}} for row in _ROWS]), _DYNAMIC, ", bulk_size = 70"),
    "traces.log": (_LOG, "(line_number bigint, message text)", ", multiline = true"),
}


@pytest.fixture(autouse=True)
def helped(monkeypatch):
    """Make chunks small, and count the rows that each node has written or prepared for another."""
    monkeypatch.setattr(limits, "COPY_CHUNK_BYTES", 8192)
    counts, original = Counter(), CopyFromExecutor.import_chunk

    async def count(self, request):
        if (report := await original(self, request)) is not None:
            counts[self._cluster.node_id] += report.written
            for _, data in report.prepared or ():
                counts[self._cluster.node_id] += pa.ipc.open_stream(data).read_all().num_rows
        return report

    monkeypatch.setattr(CopyFromExecutor, "import_chunk", count)
    return counts


@pytest.fixture
def writing_helpers(monkeypatch):
    """Let helpers write as they do without replicas, into a table that can still be read after a crash."""
    monkeypatch.setattr(SharedImport, "_has_replicas", lambda _: False)


async def _ask(cluster, statement):
    """Send a statement to the first node."""
    with closing((client := HttpClient(cluster.processes[0], "crate")).connection):
        reply = await client.sql(statement)
    return reply["rowcount"], reply.get("rows"), reply.get("warnings")


async def _read(cluster):
    await cluster.sql("REFRESH TABLE t")
    return await cluster.sql("SELECT * FROM t ORDER BY 1")


async def _prepare(cluster, folder, columns="id int, v text, t text"):
    """Create a table without a key, in which a repeated chunk would show, and return the start of its COPY."""
    (folder / "rows.json").write_bytes(_json(_ROWS))
    await cluster.sql(f"CREATE TABLE t ({columns}) CLUSTERED INTO 6 SHARDS WITH (number_of_replicas = 1)")
    await trio.sleep(3)
    return f"COPY t FROM '{folder}/rows.json' WITH"


def test_every_field_of_a_chunk_is_sent():
    unsent = {field.name for field in dataclasses.fields(Chunk)} - set(shared_chunks._Description.__struct_fields__)
    assert unsent == {"data", "bytes_done"}


@pytest.mark.parametrize("name", _FILES)
@pytest.mark.parametrize("replicas", [0, 1])
def test_a_shared_file_gives_the_rows_the_summary_and_the_warnings_of_one_node(name, replicas, tmp_path, helped):
    content, table, options = _FILES[name]
    (tmp_path / name).write_bytes(content)

    async def script(cluster):
        outcomes = []
        for shared in ("false", "true"):
            assert not helped
            await cluster.sql(f"CREATE TABLE t {table}")
            await cluster.sql(f"ALTER TABLE t SET (number_of_replicas = {replicas})")
            copy = f"COPY t FROM '{tmp_path / name}' WITH (shared = {shared}{options}) RETURN SUMMARY"
            reply = await _ask(cluster, copy)
            await cluster.sql("REFRESH TABLE t")
            found = await cluster.ask("SELECT * FROM t ORDER BY 1")
            outcomes.append((reply, [dict(zip(found["cols"], row, strict=True)) for row in found["rows"]]))
            await cluster.sql("DROP TABLE t")
        assert outcomes[0] == outcomes[1]
        assert len(outcomes[0][1]) > 1000
        assert len(+helped) == (0 if replicas and name in ("rows.parquet", "keyless.parquet") else 2)

    run(script, nodes=3)


@pytest.mark.parametrize("case", ["repeated key", "unique", "missing", "other version"])
@pytest.mark.usefixtures("writing_helpers")
def test_one_node_reads_the_parts_of_a_parquet_file_that_may_conflict_or_differ(case, tmp_path, helped, monkeypatch):
    rows = [{"id": n, "v": n} for n in range(_COUNT)]
    extra = {"repeated key": [{"id": 300, "v": -1}], "unique": [{"id": _COUNT, "v": 300}]}.get(case, [])
    (tmp_path / "t.parquet").write_bytes(_parquet(rows + extra))
    (tmp_path / "other version").write_bytes(_parquet(rows[::-1]))
    original, calls = copy_from.find_files, []

    def find(uris, *others):
        calls.append(uris)
        if len(calls) == 1 or extra:
            return original(uris, *others)
        return [dataclasses.replace(file, path=uris[0]) for file in original([str(tmp_path / case)], *others)]

    async def script(cluster):
        await cluster.sql(f"CREATE TABLE t (id int PRIMARY KEY, v int {'UNIQUE' * (case == 'unique')})")
        await _ask(cluster, f"COPY t FROM '{tmp_path}/t.parquet' WITH (shared = true, bulk_size = 20)")
        assert await _read(cluster) == [[n, n] for n in range(_COUNT)]
        # The two row groups before the repeated key can still be divided from the rest.
        assert list(helped.values()) == ([_COUNT - 260] if case == "repeated key" else [])

    monkeypatch.setattr(copy_from, "find_files", find)
    run(script, nodes=3)


@pytest.mark.usefixtures("writing_helpers")
def test_the_last_row_of_a_key_wins_although_one_node_is_slow(tmp_path, monkeypatch):
    (tmp_path / "rows.json").write_bytes(_json({**row, "id": row["id"] % 60, "v": row["id"]} for row in _ROWS))
    original = Turns.wait_turn

    async def delay(self, ticket):
        await original(self, ticket)
        await trio.sleep(1 / (1 + ticket.number))

    async def script(cluster):
        await cluster.sql(f"CREATE TABLE t {_KEYED}")
        await _ask(cluster, f"COPY t FROM '{tmp_path}/rows.json' WITH (shared = true, overwrite_duplicates = true)")
        assert [row[1] for row in await _read(cluster)] == list(range(_COUNT - 60, _COUNT))

    monkeypatch.setattr(Turns, "wait_turn", delay)
    run(script, nodes=3)


def test_options_sequences_and_sizes_limit_the_helpers(tmp_path, helped, monkeypatch):
    async def script(cluster):
        async def count_helpers(options):
            helped.clear()
            assert (await _ask(cluster, f"{copy} ({options})"))[0] == _COUNT
            return len(helped)

        copy, (_, second, third) = await _prepare(cluster, tmp_path), cluster.processes
        assert await count_helpers("format = 'json'") == await count_helpers("shared = true, num_readers = 1") == 0
        assert await count_helpers(f"shared = true, node_filters = {{name = '{second.name}|{third.name}'}}") == 1
        assert cluster.processes[0].cluster.node_id not in helped
        with monkeypatch.context() as patch:
            patch.setattr(limits, "SHARED_CHUNK_BYTES_MAX", 100)
            assert await count_helpers("shared = true") == 0
        await cluster.sql("DROP TABLE t")
        await _prepare(cluster, tmp_path, "n serial, id int, v text, t text")
        assert await count_helpers("shared = true") == 0

    run(script, nodes=3)


@pytest.mark.parametrize("bad", [600, 650, 700])
@pytest.mark.parametrize("replicas", [0, 1])
def test_fail_fast_names_the_line_and_keeps_the_rows_before_it(bad, replicas, tmp_path):
    async def script(cluster):
        copy = await _prepare(cluster, tmp_path, f"id int CHECK (id <> {bad}), v text, t text")
        await cluster.sql(f"ALTER TABLE t SET (number_of_replicas = {replicas})")
        with pytest.raises(Refused, match=rf"line {bad + 1}\b"):
            await _ask(cluster, f"{copy} (shared = true, fail_fast = true)")
        ids = [row[0] for row in await _read(cluster)]
        assert ids[:bad] == list(range(bad))
        assert ids[-1] < bad + 250

    run(script, nodes=3)


@pytest.mark.parametrize("event", ["loss before the turn", "loss in the turn", "kill", "loss of the reader"])
@pytest.mark.parametrize("encode", [_json, _parquet])
@pytest.mark.usefixtures("writing_helpers")
def test_an_interrupted_import_repeats_no_row_and_leaves_no_work(event, encode, tmp_path, monkeypatch):
    async def script(cluster):
        copy, (first, _, last) = await _prepare(cluster, tmp_path), cluster.processes
        (tmp_path / "rows.json").write_bytes(encode(_ROWS))
        monkeypatch.setattr(limits, "COPY_BULK_ROWS", 70)
        original, is_held, held = Turns.wait_turn, trio.Event(), set()

        async def hold(self, ticket):
            if self._cluster is not last.cluster or event == "loss in the turn":
                await original(self, ticket)
            if self._cluster is last.cluster:
                held.add(ticket)
                is_held.set()
                try:
                    await trio.sleep_forever()
                finally:
                    held.remove(ticket)

        async def interrupt():
            await is_held.wait()
            await trio.sleep(1)
            if event == "kill":
                await cluster.sql(f"KILL '{next(iter(held)).job_id}'")
            else:
                cluster.world.crash((first if "reader" in event else last).name, is_power_cut=False)

        monkeypatch.setattr(Turns, "wait_turn", hold)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(interrupt)
            if event == "loss before the turn":
                assert (await _ask(cluster, f"{copy} (shared = true)"))[0] == _COUNT
            elif event == "loss of the reader":
                await _ask(cluster, f"{copy} (shared = true, wait_for_completion = false)")
            else:
                with pytest.raises(Refused, match="KILL invoked" if event == "kill" else "has lost node"):
                    await _ask(cluster, f"{copy} (shared = true)")
        await trio.sleep(10)
        ids = [row[0] for row in await _read(cluster)]
        assert (len(ids), held) == (len(set(ids)), set())
        assert (len(ids) == _COUNT) == (event == "loss before the turn")

    run(script, nodes=3)


@pytest.mark.usefixtures("writing_helpers")
def test_a_damaged_row_group_of_a_helper_fails_the_statement(tmp_path):
    content = bytearray(_parquet(_ROWS))
    start = pq.read_metadata(pa.BufferReader(bytes(content))).row_group(8).column(0).data_page_offset
    content[start : start + 20] = b"\xff" * 20
    (tmp_path / "t.parquet").write_bytes(content)

    async def script(cluster):
        await cluster.sql(f"CREATE TABLE t {_KEYED}")
        with pytest.raises(Refused) as raised:
            await _ask(cluster, f"COPY t FROM '{tmp_path}/t.parquet' WITH (shared = true, bulk_size = 70)")
        raised.match(f"; {len(await _read(cluster))} rows were written")

    run(script, nodes=3)


@pytest.mark.parametrize("key", ["", "PRIMARY KEY"])
@pytest.mark.parametrize("encode", [_json, _parquet])
@pytest.mark.parametrize("writes", [7, 10])
def test_an_import_with_replicas_outlives_a_helper(key, encode, writes, tmp_path, monkeypatch):
    async def script(cluster):
        copy, last = await _prepare(cluster, tmp_path, f"id int {key}, v text, t text"), cluster.processes[-1]
        (tmp_path / "rows.json").write_bytes(encode(_ROWS))
        original, begun, is_due = BlockWriter.write, [], trio.Event()

        async def write(self, *arguments):
            begun.append(self)
            if len(begun) == writes:
                is_due.set()
            return await original(self, *arguments)

        async def crash():
            await is_due.wait()
            cluster.world.crash(last.name, is_power_cut=False)

        monkeypatch.setattr(BlockWriter, "write", write)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(crash)
            count, _, warnings = await _ask(cluster, f"{copy} (shared = true, bulk_size = 70)")
        assert (count, warnings) == (_COUNT, None)
        assert [row[0] for row in await _read(cluster)] == list(range(_COUNT))

    run(script, nodes=3)


def test_rows_that_were_prepared_before_a_resize_reach_their_new_shards(tmp_path, monkeypatch):
    async def script(cluster):
        copy = await _prepare(cluster, tmp_path, "id int PRIMARY KEY, v text, t text")
        original, is_due, is_resized = SharedImport.prepare_chunk, trio.Event(), trio.Event()

        async def prepare(*arguments):
            report = await original(*arguments)
            is_due.set()
            await is_resized.wait()
            return report

        async def resize():
            await is_due.wait()
            await cluster.sql("ALTER TABLE t SET (number_of_shards = 12)")
            is_resized.set()

        monkeypatch.setattr(SharedImport, "prepare_chunk", prepare)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(resize)
            assert (await _ask(cluster, f"{copy} (shared = true)"))[0] == _COUNT
        assert len(await _read(cluster)) == _COUNT
        with pytest.raises(Refused, match=f"no row could be written, {_COUNT} failed"):
            await _ask(cluster, f"{copy} (shared = false)")

    run(script, nodes=3)


def test_failed_rows_keep_their_lines_in_a_prepared_chunk_of_several_blocks(tmp_path, helped, monkeypatch):
    async def script(cluster):
        copy = await _prepare(cluster, tmp_path, "id int, v int, t text")
        monkeypatch.setattr(limits, "WRITE_BATCH_ROWS", 3)
        _, ((*_, errors),), _ = await _ask(cluster, f"{copy} (shared = true) RETURN SUMMARY")
        assert [error["line_numbers"] for error in errors.values()] == [list(range(1, _COUNT, 97))]
        assert len(+helped) == 2

    run(script, nodes=3)


def _list_lines(folder):
    return {path.name: sorted(path.read_bytes().splitlines()) for path in folder.iterdir()}


@pytest.mark.parametrize("layout", ["", "CLUSTERED BY (v) INTO 5 SHARDS", "CLUSTERED INTO 3 SHARDS PARTITIONED BY (p)"])
def test_a_shared_export_has_the_files_of_one_node(layout, tmp_path, monkeypatch):
    original, parts = CopyToExecutor._export_part, []
    monkeypatch.setattr(CopyToExecutor, "_export_part", lambda *args: parts.append(args) or original(*args))

    async def script(cluster):
        await cluster.sql(f"CREATE TABLE t (id int, v text, p int) {layout} WITH (number_of_replicas = 0)")
        sources = ("t", "t (id + 1, v) WHERE id > 9", "t WHERE p = 1", "t WHERE v = '7'", "t WHERE id > (SELECT 5)")
        for number, source in enumerate(sources):
            await cluster.sql("INSERT INTO t SELECT g, g::text, g % 2 FROM generate_series(1, 300) g")
            parts.clear()
            shared = await _ask(cluster, f"COPY {source} TO DIRECTORY '{tmp_path}/a{number}' WITH (shared = true)")
            await cluster.sql("REFRESH TABLE t")
            assert shared == await _ask(cluster, f"COPY {source} TO DIRECTORY '{tmp_path}/b{number}'")
            assert _list_lines(tmp_path / f"a{number}") == _list_lines(tmp_path / f"b{number}")
            assert len(parts) == 3 or number > 2
        before = _list_lines(tmp_path / "a0")
        with pytest.raises(Refused, match="by zero"):
            await _ask(cluster, f"COPY t (1 / (id - 7)) TO DIRECTORY '{tmp_path}/a0' WITH (shared = true)")
        with pytest.raises(Refused, match="is a single file"):
            await _ask(cluster, f"COPY t TO DIRECTORY '{tmp_path}/a0' WITH (shared = true, format = 'csv')")
        assert _list_lines(tmp_path / "a0") == before

    run(script, nodes=3)


@pytest.mark.parametrize("event", ["other directory", "loss", "kill"])
def test_an_export_whose_helper_fails_has_all_files_or_none(event, tmp_path, monkeypatch):
    async def script(cluster):
        await _ask(cluster, f"{await _prepare(cluster, tmp_path)} (shared = false)")
        original, first, chosen = CopyToExecutor._export_part, cluster.processes[0], []

        async def interrupt():
            if event == "loss":
                cluster.world.crash(chosen[0].name, is_power_cut=False)
            else:
                await cluster.sql("KILL ALL")

        async def disturb(self, job, request):
            if self._cluster is first.cluster or chosen:
                return await original(self, job, request)
            chosen.extend(process for process in cluster.processes if process.cluster is self._cluster)
            if event == "other directory":
                return await original(self, job, replace(request, directory=str(tmp_path)))
            await original(self, job, request)
            nursery.start_soon(interrupt)
            return await trio.sleep_forever()

        monkeypatch.setattr(CopyToExecutor, "_export_part", disturb)
        export = f"COPY t TO DIRECTORY '{tmp_path}/out' WITH (shared = true)"
        async with trio.open_nursery() as nursery:
            if event == "kill":
                with pytest.raises(Refused, match="KILL ALL"):
                    await _ask(cluster, export)
            elif event == "loss":  # The statement is planned again, and shared by the remaining nodes.
                assert (await _ask(cluster, export))[0] == _COUNT
            else:
                assert "One node has written all files" in str(await _ask(cluster, export))
        files = _list_lines(tmp_path / "out")
        ids = sorted(json.loads(line)["id"] for lines in files.values() for line in lines)
        assert (len(files), ids) == ((0, []) if event == "kill" else (6, list(range(_COUNT))))
        assert sorted(os.listdir(tmp_path)) == ["out", "rows.json"]

    run(script, nodes=3)
