"""The node-to-node protocol, without I/O.

``frames.py`` splits a byte stream into checksummed frames. ``messages.py`` defines the handshake and the other messages
that the transport itself reads. ``capabilities.py`` names what nodes of earlier versions do not understand.
"""
