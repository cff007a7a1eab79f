"""The model of embed_texts.py as a task: `zlb peer --tasks embedding_model` (docs/guides/requests.md)."""

import embed_texts
import numpy as np

import zlb

FILES = embed_texts.find_model(embed_texts.MODEL)
embed_texts.load_model(*FILES)  # once in each worker, before the peer offers the task


@zlb.task
def embed(text: str) -> np.ndarray:
    return embed_texts.embed(*FILES, text)
