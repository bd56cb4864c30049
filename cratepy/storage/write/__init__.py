"""The write path of a shard copy.

Start with `writer.py`, which checks each row (`decisions.py`), appends it to the translog and adds it to the write
buffer.
"""
