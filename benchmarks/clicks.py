"""Times 43 queries of the kinds in ClickBench over generated hits.

The SQL is our own: every ordering is total, so results can be compared.
"""

from __future__ import annotations

import itertools
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet

from benchmarks import engines, hits
from benchmarks.common import Claim, cratepy_node
from harness.processes import Node

ROWS = 2_000_000
_SEARCHED, _SITE = "searchphrase <> ''", "counterid = 62 AND isrefresh = 0 AND dontcounthits = 0"
_USERS, _SCREENS = "count(DISTINCT userid)", "sum(isrefresh) AS s, avg(resolutionwidth) AS a"


def _top(keys: str, where: str = "true", by: str = "count(*)", more: str = "") -> str:
    """Return a query for the ten largest groups. ``keys`` are separated by semicolons."""
    parts = keys.split("; ")
    shown, names = (
        ", ".join(f"{key} AS k{n}" for n, key in enumerate(parts)),
        ", ".join(f"k{n}" for n in range(len(parts))),
    )
    return (
        f"SELECT {shown}, {by} AS n{more and ', ' + more} FROM hits WHERE {where} GROUP BY {names} "
        f"ORDER BY n DESC, {names} LIMIT 10"
    )


QUERIES = {
    "count": "SELECT count(*) FROM hits",
    "count with a filter": "SELECT count(*) FROM hits WHERE advengineid <> 0",
    "sums": f"SELECT {_SCREENS} FROM hits",
    "average of large numbers": "SELECT avg(userid) FROM hits",
    "distinct numbers": f"SELECT {_USERS} FROM hits",
    "distinct texts": "SELECT count(DISTINCT searchphrase) FROM hits",
    "least and greatest": "SELECT min(clientip) AS a, max(clientip) AS b FROM hits",
    "few groups": _top("advengineid", "advengineid <> 0"),
    "users by region": _top("regionid", by=_USERS),
    "users and sums by region": _top("regionid", by=_USERS, more=_SCREENS),
    "users by model": _top("mobilephonemodel", "mobilephonemodel <> ''", _USERS),
    "users by phone": _top("mobilephone; mobilephonemodel", "mobilephonemodel <> ''", _USERS),
    "phrases": _top("searchphrase", _SEARCHED),
    "users by phrase": _top("searchphrase", _SEARCHED, _USERS),
    "engines and phrases": _top("searchengineid; searchphrase", _SEARCHED),
    "users": _top("userid"),
    "users and phrases": _top("userid; searchphrase"),
    "users, minutes and phrases": _top("userid; extract(minute FROM eventtime); searchphrase"),
    "equality": "SELECT watchid FROM hits WHERE userid = 1234567890123456789",
    "pattern": "SELECT count(*) FROM hits WHERE url LIKE '%google%'",
    "pattern and groups": _top("searchphrase", f"url LIKE '%google%' AND {_SEARCHED}", more="min(url) AS u"),
    "two patterns and users": _top(
        "searchphrase",
        f"title LIKE '%ab%' AND url NOT LIKE '%.google.%' AND {_SEARCHED}",
        more=f"min(url) AS u, min(title) AS t, {_USERS} AS d",
    ),
    "whole rows by a pattern": "SELECT * FROM hits WHERE url LIKE '%google%' ORDER BY eventtime, watchid LIMIT 10",
    "whole rows": "SELECT * FROM hits ORDER BY watchid DESC LIMIT 20",
    "first by time": f"SELECT searchphrase FROM hits WHERE {_SEARCHED} ORDER BY eventtime, searchphrase LIMIT 10",
    "first by text": f"SELECT searchphrase FROM hits WHERE {_SEARCHED} ORDER BY searchphrase LIMIT 10",
    "lengths": _top("counterid", more="avg(length(url)) AS a"),
    "regexp_replace": _top("regexp_replace(referer, '/[^/]*$', '')", "referer <> ''"),
    "hosts of referers": _top(
        "split_part(referer, '/', 3)",
        "referer <> ''",
        more="avg(length(referer)) AS a, min(referer) AS r",
    ),
    "90 sums": f"SELECT {', '.join(f'sum(resolutionwidth + {n}) AS s{n}' for n in range(90))} FROM hits",
    "addresses that search": _top("searchengineid; clientip", _SEARCHED, more=_SCREENS),
    "a group for each search": _top("watchid; clientip", _SEARCHED, more=_SCREENS),
    "a group for each row": _top("watchid; clientip", more=_SCREENS),
    "long texts": _top("url"),
    "long texts and a constant": _top("1 + 0; url"),
    "keys that follow from one": _top(
        "clientip::bigint; clientip::bigint - 1; clientip::bigint - 2; clientip::bigint - 3"
    ),
    "pages of a site": _top("url", _SITE),
    "titles of a site": _top("title", _SITE),
    "sources of a site": _top("traficsourceid; CASE WHEN advengineid = 0 THEN referer ELSE '' END; url", _SITE),
    "links of a site": _top("url", f"{_SITE} AND islink <> 0 AND isdownload = 0") + " OFFSET 10",
    "days of a site's pages": _top("urlhash; extract(day FROM eventdate)", f"{_SITE} AND traficsourceid IN (-1, 1, 6)"),
    "windows of a site": _top("windowclientwidth; windowclientheight", _SITE),
    "minutes of a site": _top(
        "extract(epoch FROM date_trunc('minute', eventtime))",
        f"{_SITE} AND eventdate >= '2013-07-14' AND eventdate <= '2013-07-15'",
    ),
}


def run() -> list[Claim]:
    peers = [engines.duckdb, engines.chdb, engines.polars, engines.datafusion]
    with cratepy_node() as node:
        load(node, ROWS)
        times = engines.time_queries(engines.cratepy(node), peers, {"hits": file_of(ROWS)}, QUERIES)
    return engines.totals("clicks", times, aim=1, worst_aim=3)


def file_of(rows: int) -> Path:
    path = Path(f".demo/hits-{rows}.parquet").resolve()
    if not path.exists():
        path.parent.mkdir(exist_ok=True)
        chunks = (chunk.rename_columns([name.lower() for name in hits.COLUMNS]) for chunk in hits.chunks(rows))
        first = next(chunks)
        with pa.parquet.ParquetWriter(path.with_suffix(".part"), first.schema) as writer:
            for chunk in itertools.chain([first], chunks):
                writer.write_batch(chunk, row_group_size=131_072)
        path.with_suffix(".part").rename(path)
    return path


def load(node: Node, rows: int) -> None:
    node.sql(hits.create_table().lower())
    node.sql(f"COPY hits FROM '{file_of(rows)}'", timeout_s=3600)
    node.sql("OPTIMIZE TABLE hits", timeout_s=3600)
