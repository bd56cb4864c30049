"""Forwards until the last importer has moved."""

from cratepy.loop_thread import LoopThread as LoopThread
