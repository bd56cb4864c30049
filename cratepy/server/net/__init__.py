"""The networking that both client protocols share: ports, accepting connections, buffered sockets and graceful
shutdown.

Start with ``listening``, the base class of both listeners. ``sockets`` has the client socket.
"""
