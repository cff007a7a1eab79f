"""Embed the *.txt files of a folder with a pretrained model, and write the vectors to a Parquet file.

    pip install huggingface-hub onnxruntime pyarrow 'tokenizers>=1'
    python embed_texts.py texts vectors.parquet

The working directory, the texts, the model and your packages follow to the peers, which need no internet access.
A second run computes only what the checkpoint, vectors.parquet.db, lacks.
"""

import argparse
import os
from functools import cache, partial
from pathlib import Path

import numpy as np
import onnxruntime
from tokenizers import CompiledTokenizer, Tokenizer, Truncation

import zlb

MODEL = "Xenova/all-MiniLM-L6-v2"
MODEL_FILES = "onnx/model.onnx", "tokenizer.json"
TOKENS_MAX = 256  # the rest of a longer text is ignored


def find_model(model: str) -> list[Path]:
    """Return the model's files on this machine. In the hub's cache they are links, which peers could not follow."""
    from huggingface_hub import hf_hub_download

    if os.path.isdir(model):
        return [Path(model, name).resolve(strict=True) for name in MODEL_FILES]
    return [Path(hf_hub_download(model, name)).resolve() for name in MODEL_FILES]


@cache  # once for each worker
def load_model(weights: Path, vocabulary: Path) -> tuple[onnxruntime.InferenceSession, CompiledTokenizer]:
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = int(os.environ.get("ZLB_CORES", "1"))  # or each slot would take all cores
    tokenizer = Tokenizer.from_file(vocabulary)
    tokenizer.padding = None
    tokenizer.truncation = Truncation(TOKENS_MAX)
    return onnxruntime.InferenceSession(weights, options), tokenizer.compile()


def embed(weights: Path, vocabulary: Path, file: Path) -> np.ndarray:
    """Return the mean of the tokens' vectors, scaled to length 1."""
    session, tokenizer = load_model(weights, vocabulary)
    ids = np.array([tokenizer.encode(file.read_text("utf-8-sig")).ids], np.int64)
    inputs = {"input_ids": ids, "attention_mask": np.ones_like(ids), "token_type_ids": np.zeros_like(ids)}
    (tokens,) = session.run(["last_hidden_state"], inputs)
    mean = tokens[0].mean(axis=0)
    return mean / np.linalg.norm(mean)


def main() -> None:
    import pyarrow.parquet

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("texts", type=Path)
    parser.add_argument("output")
    parser.add_argument("--model", default=MODEL, help=f"a name on the hub, or a folder (default: {MODEL})")
    given = parser.parse_args()
    files = sorted(given.texts.rglob("*.txt"))
    if not files:
        parser.error(f"there is no *.txt file in {given.texts}")

    model = find_model(given.model)
    checkpoint = f"{given.output}.db"
    with zlb.Grid(project=zlb.Project(include=[given.texts, *model])) as grid:
        results = grid.options(cores=1).map(
            partial(embed, *model), files, checkpoint=checkpoint, progress="embed"
        )
        vectors = list(results)
    names = [str(file.relative_to(given.texts)) for file in files]
    pyarrow.parquet.write_table(pyarrow.table({"file": names, "vector": vectors}), given.output)


if __name__ == "__main__":
    main()
