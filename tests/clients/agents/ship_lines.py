"""Follows the file that is its first argument, and sends the lines with OpenTelemetry's SDK over gRPC.

With a second argument, it passes them to the function ``ship`` of that Python file instead.
"""

import logging
import runpy
import sys
import time
from pathlib import Path


def make_sdk_sender():
    from opentelemetry.exporter.otlp.proto.grpc.log_exporter import OTLPLogExporter
    from opentelemetry.sdk.logs import LoggerProvider
    from opentelemetry.sdk.logs.export import BatchLogRecordProcessor

    provider = LoggerProvider()
    provider.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter()))
    logger = provider.get_logger("shop")

    def ship(lines):
        for line in lines:
            logger.emit(body=line)

    return ship


def main(path, example=None):
    logging.basicConfig(level=logging.INFO)
    ship = make_sdk_sender() if example is None else runpy.run_path(example)["ship"]
    with Path(path).open("rb") as file:
        rest = b""
        while True:
            *lines, rest = (rest + file.read()).split(b"\n")
            if lines:
                ship([line.decode() for line in lines])
            time.sleep(0.1)


if __name__ == "__main__":
    main(*sys.argv[1:])
