"""The step that repeats a request of log records, at once or after any other steps."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any, Final

from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.layouts import RowKey
from tests.simulation.database.model import SENT_BY, Database, Table
from tests.simulation.database.routes import check_otlp_reply
from tests.simulation.database.steps.writes import ShipLogs, Write

_KINDS: Final = {str: "stringValue", bool: "boolValue", int: "intValue", float: "doubleValue"}


class RepeatLogs(ShipLogs):
    """A request of OTLP that is often an earlier one. It stores only those of its rows that the table lacks."""

    weight = 5.0

    @classmethod
    def draw(cls, choices: Choices) -> Write:
        if choices.database.log_requests and choices.happens(0.7):
            return choices.pick(choices.database.log_requests)
        # The ids of a large request depend on the number of shards, which the model does not know.
        return replace(super().draw(choices), copies=1)

    def apply(self, database: Database) -> None:
        super().apply(database)
        database.log_requests += (self,)

    def _store(self, table: Table, key: RowKey, values: dict[str, Any]) -> None:
        if key not in table.rows:
            super()._store(table, key, values)
            table.rows[key] = {**table.rows[key], SENT_BY: repr(self)}
        elif table.rows[key].get(SENT_BY) != repr(self):
            super()._store(table, key, values)

    async def run(self, cluster: Cluster, database: Database) -> None:
        batch = self.make_batch(database)
        groups = [_describe_record(key, values) for key, values in batch.rows]
        body, headers = json.dumps({"resourceLogs": groups}).encode(), {"Content-Type": "application/json"}
        for _ in range(cluster.chance.choice((1, 2))):
            check_otlp_reply(await cluster.post("/v1/logs?schema=doc", body, headers, user=self.user), batch)


def _describe_record(key: RowKey, values: dict[str, Any]) -> dict[str, Any]:
    """Return a resource with one record, whose observed time is precise enough to recognize the request by."""
    record = {
        "timeUnixNano": str(key[1] * 1_000_000),
        "observedTimeUnixNano": str(key[1] * 1_000_000 + 456_789),
        "attributes": [{"key": name[1:], "value": {_KINDS[type(one)]: one}} for name, one in values.items()],
    }
    resource = {"attributes": [{"key": "service.name", "value": {"stringValue": key[0]}}]}
    return {"resource": resource, "scopeLogs": [{"logRecords": [record]}]}
