"""Real sentence embeddings for the vector benchmark: WordNet's definitions, encoded by sentence-transformers/all-MiniLM-L6-v2.

WordNet 3.0 is copyright 2006 Princeton University, and comes from Debian's wordnet-base. The model (Apache-2.0) is downloaded by
name, in its ONNX export, which needs no PyTorch. Results are cached in the data directory.
"""

import os
import random
import sys
from pathlib import Path

BUILD = Path(__file__).resolve().parents[2] / ".build"
sys.path.insert(0, str(BUILD / "embeddings"))
import numpy as np  # noqa: E402

MODEL = "Xenova/all-MiniLM-L6-v2"
DIMENSIONS = 384
BATCH_SIZE = 64
WORDNET = Path("/usr/share/wordnet")


def sentences(count: int) -> list[str]:
    """Distinct definitions in a fixed random order, so that a smaller sample is a prefix of a larger one."""
    lines = (line for path in WORDNET.glob("data.*") for line in path.read_text().splitlines())
    definitions = sorted({line.partition(" | ")[2].partition(";")[0].strip() for line in lines} - {""})
    if len(definitions) < count:
        sys.exit(f"{WORDNET} has {len(definitions)} definitions, but {count} are needed")
    random.Random(1).shuffle(definitions)
    return definitions[:count]


def encode(texts: list[str]) -> np.ndarray:
    """Mean pooling and normalisation, as the model's own configuration has them."""
    from huggingface_hub import hf_hub_download
    from onnxruntime import InferenceSession
    from tokenizers import Tokenizer

    tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
    tokenizer.padding = None
    model = InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))
    tokens = [encoding.ids for encoding in tokenizer.compile().encode_batch(texts)]
    lengths = np.array([len(ids) for ids in tokens])
    vectors = np.empty((len(texts), DIMENSIONS), np.float32)
    # Batches of one length need no padding.
    for length in np.unique(lengths):
        rows = np.flatnonzero(lengths == length)
        for batch in np.split(rows, range(BATCH_SIZE, len(rows), BATCH_SIZE)):
            ids = np.array([tokens[row] for row in batch])
            vectors[batch] = model.run(None, {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)})[0].mean(axis=1)
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


def load(count: int) -> np.ndarray:
    """`count` unit vectors of float32."""
    path = Path(os.environ.get("OROCHI_DATA_DIR") or BUILD / "data") / "embeddings.npy"
    if not path.exists() or len(np.load(path, mmap_mode="r")) < count:
        path.parent.mkdir(parents=True, exist_ok=True)
        partial = path.with_suffix(".partial.npy")
        np.save(partial, encode(sentences(count)))
        partial.rename(path)
    return np.load(path)[:count]
