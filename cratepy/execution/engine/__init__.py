"""The vectorized local query engine: renders a fragment as SQL over named inputs, runs it in DataFusion, and can cancel
it promptly.

Start with `engine.py`. It binds the inputs (`inputs.py`), rewrites the plan (`rewrite/`, `window/`), renders it as SQL
(`rendering/`), takes a DataFusion session (`sessions.py`) and streams the result (`stream.py`). `kernels.py` wraps our
own functions as DataFusion UDFs.
"""
