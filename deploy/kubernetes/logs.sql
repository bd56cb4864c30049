-- Prepares the cluster for collector.yml; see docs/operations/kubernetes.md.

-- A table of 50gb and its replicas still fit when one of the three volumes of 100 GiB is lost.
SET GLOBAL PERSISTENT ingest.partition_interval = 'day', ingest.retention_max_size = '50gb';

CREATE USER collector;
GRANT INSERT ON SCHEMA otel TO collector;
CREATE TOKEN kubernetes FOR collector;
