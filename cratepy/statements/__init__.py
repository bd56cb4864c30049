"""Runs statements for a user, whichever protocol or schedule they come from. This is where ``sql`` meets ``execution``.

Start with ``session.session``. ``session.admission`` applies the rules that every statement must pass, and ``audit``
records what was done.
"""
