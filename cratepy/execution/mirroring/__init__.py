"""Tables that copy the changes of others: resizes and logical replication. The front door is ``mirror_service``."""
