"""Embeds 20,000 real sentences with the model all-MiniLM-L6-v2, and saves them as a NumPy array.

Run it as ``python embeddings.py FILE.npy`` in an environment with ``PACKAGES``. The sentences are from the comments and
docstrings of Python's standard library, in the order of its files, so rows that are close often share a subject. The
vectors are not normalized, because the three measures would then give the same order.
"""

from __future__ import annotations

import re
import sys
import sysconfig
from pathlib import Path

import numpy as np

PACKAGES = ("huggingface_hub", "numpy", "onnxruntime", "tokenizers<1")
MODEL = "Xenova/all-MiniLM-L6-v2"
SENTENCES = 20_000
_BATCH_SENTENCES = 32
_PROSE = re.compile(r"""^[ #"]*((?:[A-Za-z][a-z']*[,.]? ){5,14}[a-z]+)""", re.MULTILINE)


def read_sentences() -> list[str]:
    files = sorted(Path(sysconfig.get_path("stdlib")).rglob("*.py"))
    texts = (file.read_text(errors="replace") for file in files if "site-packages" not in file.parts)
    return list(dict.fromkeys(line for text in texts for line in _PROSE.findall(text)))[:SENTENCES]


def embed(sentences: list[str]) -> np.ndarray:
    import onnxruntime
    from huggingface_hub import hf_hub_download
    from tokenizers import Tokenizer

    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)
    encodings = map(tokenizer.encode, sentences)
    tokens = [list(encoding.ids)[: sum(encoding.attention_mask)] for encoding in encodings]
    lengths = np.array([len(ids) for ids in tokens])
    vectors = np.empty((len(sentences), 384), np.float32)
    for length in np.unique(lengths):  # Sentences of one length need no padding.
        rows = np.flatnonzero(lengths == length)
        for batch in np.array_split(rows, len(rows) // _BATCH_SENTENCES + 1):
            ids = np.array([tokens[row] for row in batch])
            inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
            vectors[batch] = model.run(None, inputs)[0].mean(axis=1)
    return vectors


if __name__ == "__main__":
    np.save(sys.argv[1], embed(read_sentences()))
