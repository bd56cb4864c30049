"""Measures the cost of monitoring against fixed limits: ``/metrics`` at 1,000 shards, and the console's first paint and
size.
"""

from __future__ import annotations

import shutil
import statistics
import urllib.request

from benchmarks.common import Claim, cratepy_node
from benchmarks.engines import milliseconds


def run() -> list[Claim]:
    from playwright.sync_api import sync_playwright

    with cratepy_node() as node:
        node.sql("CREATE TABLE t (a int) CLUSTERED INTO 1000 SHARDS", timeout_s=600)
        node.sql("INSERT INTO t SELECT * FROM generate_series(1, 20000)", timeout_s=600)
        node.sql("REFRESH TABLE t", timeout_s=600)
        scrape = milliseconds(lambda url: urllib.request.urlopen(url).read(), f"{node.url}/metrics", 200)
    claims = [Claim("/metrics at 1,000 shards", scrape, 5, "ms", "bound", 1, True)]
    if not (program := shutil.which("chromium")):
        print("the console is measured with chromium: apt-get install -y chromium")
        return claims
    with cratepy_node() as node, sync_playwright() as playwright:
        browser, paints = playwright.chromium.launch(executable_path=program), []
        for _ in range(5):
            with browser.new_context() as context:
                page = context.new_page()
                page.goto(node.url)
                page.get_by_role("status").wait_for()
                paints.append(page.evaluate("performance.getEntriesByName('first-contentful-paint')[0].startTime"))
                size = page.evaluate("performance.getEntries().reduce((sum, one) => sum + (one.transferSize ?? 0), 0)")
    claims.append(Claim("console, first paint", statistics.median(paints), 500, "ms", "bound", 1, True))
    return [*claims, Claim("console, transferred", size / 1000, 300, "kB", "bound", 1, True)]
