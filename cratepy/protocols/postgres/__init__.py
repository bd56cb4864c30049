"""PostgreSQL's wire protocol 3.0.

``decoder.py`` turns client bytes into the messages of ``messages.py``, and ``encoder.py`` builds the server's messages.
``parameters.py`` decodes parameter values. ``rows.py`` and ``batches.py`` encode results, with the codecs of
``text.py`` and ``binary.py``. ``copy_input.py`` and ``copy_output.py`` handle COPY.
"""
