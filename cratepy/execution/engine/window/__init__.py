"""Window functions that DataFusion cannot compute correctly, in linear time or within its memory limit.

Start with `batched_windows.py` and `window_stages.py`, which choose such windows, and `window_evaluators.py`, which
computes them.
`frame_sizes.py` computes the sizes from which `rendering/window_memory.py` limits the memory of windows.
"""
